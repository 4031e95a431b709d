package mailbox

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"

	"mailraft/mailhost/doveadm"
)

// This file defines Client and its folder commands. Folder names are always
// passed after "--", because users can choose names that start with a dash.

// Server runs a command on one Dovecot server and returns its output.
// doveadm.Server.Execute and remote.Peer.Execute both have this signature.
type Server func(context.Context, doveadm.Command) ([]byte, error)

// Client accesses one user's mailbox on one server.
type Client struct {
	Server Server
	User   string
}

func (c Client) execute(ctx context.Context, command doveadm.Command) ([]byte, error) {
	command.User = c.User
	return c.Server(ctx, command)
}

// run runs a per-user doveadm command and discards its output.
func (c Client) run(ctx context.Context, name string, args ...string) error {
	_, err := c.execute(ctx, doveadm.Command{Name: name, Args: args})
	return err
}

// readTable runs command and decodes the rows of its JSON output.
// command.Columns must list the columns in the order that doveadm prints them.
// If the command fails, any rows it printed are returned along with the error.
func readTable[Row any](ctx context.Context, c Client, command doveadm.Command) (rows []Row, err error) {
	out, err := c.execute(ctx, command)

	// Preallocate by counting the row separators. Growing the slice would leave
	// four times its final size as garbage.
	rows = make([]Row, 0, bytes.Count(out, []byte(`},{"`))+1)
	if parseErr := json.Unmarshal(out, &rows); parseErr != nil && err == nil {
		return nil, fmt.Errorf("cannot parse the output of doveadm %s: %w", command.Name, parseErr)
	}
	return rows, err
}

// Number is a counter or a Unix time in seconds. It decodes from a JSON number
// or string, since doveadm prints both.
type Number int64

// UnmarshalJSON implements json.Unmarshaler.
func (n *Number) UnmarshalJSON(text []byte) error {
	value, err := strconv.ParseInt(strings.Trim(string(text), `"`), 10, 64)
	*n = Number(value)
	return err
}

// Folder holds a folder's identity and its IMAP counters.
type Folder struct {
	Name          string `json:"mailbox"`
	GUID          string `json:"GUID"`
	UIDValidity   Number `json:"UIDValidity"`
	UIDNext       Number `json:"UIDNext"`
	Messages      Number `json:"Messages"`
	HighestModSeq Number `json:"HighestModSeq"` // increases with every change to the folder (RFC 7162)
}

// Status returns the folders that match patterns. It skips names that are
// listed but aren't real folders, such as a deleted folder that still has
// subfolders. If some folders fail, it returns the rest along with the error.
func (c Client) Status(ctx context.Context, patterns ...string) ([]Folder, error) {
	// The fields must be in doveadm's fixed output order.
	const fields = "messages uidnext uidvalidity highestmodseq guid"
	command := statusCommand(fields, patterns)
	command.IsFrequent = true
	return readTable[Folder](ctx, c, command)
}

// MeasureSize returns the total size, in bytes, of the messages in the folders
// that match patterns. This is Dovecot's "virtual size", as IMAP clients see
// it, rather than the space used on disk.
func (c Client) MeasureSize(ctx context.Context, patterns ...string) (size int64, err error) {
	type row struct {
		VSize Number `json:"vsize"`
	}
	rows, err := readTable[row](ctx, c, statusCommand("vsize", patterns))
	for _, r := range rows {
		size += int64(r.VSize)
	}
	return size, err
}

func statusCommand(fields string, patterns []string) doveadm.Command {
	args := append([]string{"--", fields}, patterns...)
	return doveadm.Command{Name: "mailbox status", Args: args, Columns: "mailbox " + fields, SkipsNonFolders: true}
}

// ListSubscriptions returns the names of the subscribed folders, one per line.
func (c Client) ListSubscriptions(ctx context.Context) (string, error) {
	out, err := c.execute(ctx, doveadm.Command{Name: "mailbox list", Args: []string{"-s"}, IsFrequent: true})
	return strings.Trim(string(out), "\n"), err // a name can start or end with a space
}

// Subscribe subscribes the user to folders, which don't have to exist.
func (c Client) Subscribe(ctx context.Context, names []string) error {
	return c.runOnFolders(ctx, "mailbox subscribe", names)
}

// Unsubscribe removes the user's subscriptions to folders.
func (c Client) Unsubscribe(ctx context.Context, names []string) error {
	return c.runOnFolders(ctx, "mailbox unsubscribe", names)
}

func (c Client) runOnFolders(ctx context.Context, command string, names []string) error {
	if len(names) == 0 {
		return nil
	}
	return c.run(ctx, command, append([]string{"--"}, names...)...)
}

// HasFolderKey reports whether a folder has its own mail_crypt key. It returns
// false if doveadm doesn't load the mail_crypt plugin.
func (c Client) HasFolderKey(ctx context.Context, name string) (bool, error) {
	command := doveadm.Command{Name: "mailbox cryptokey list", Args: []string{"--", name}, Columns: "box active pubid"}
	out, err := c.execute(ctx, command)

	// Sites with a global key usually don't enable mailbox attributes, where
	// folder keys are stored. In that case doveadm logs an error, which sets
	// err, but still prints an empty table and exits with status 0. ExitUsage
	// means that the plugin isn't loaded.
	var keys []struct{}
	completed := json.Unmarshal(out, &keys) == nil && doveadm.HasExitCode(err, 0)
	if completed || doveadm.HasExitCode(err, doveadm.ExitUsage) {
		err = nil
	}
	return len(keys) > 0, err
}

// Create creates a folder. It fails if the folder already exists.
func (c Client) Create(ctx context.Context, name string) error {
	return c.run(ctx, "mailbox create", "--", name)
}

// Delete deletes a folder. As with Expunge, Dovecot keeps a copy of each
// message in a hidden folder.
func (c Client) Delete(ctx context.Context, name string) error {
	return c.run(ctx, "mailbox delete", "--", name)
}

// DeleteIfEmpty deletes a folder, but fails if it contains any messages.
func (c Client) DeleteIfEmpty(ctx context.Context, name string) error {
	return c.run(ctx, "mailbox delete", "-e", "--", name)
}

// Rename renames a folder. If the new name is taken, it fails with exit code
// doveadm.ExitNameTaken.
func (c Client) Rename(ctx context.Context, from, to string) error {
	return c.run(ctx, "mailbox rename", "--", from, to)
}

// Change specifies a new identity or minimum counter values for a folder. Zero
// fields are left unchanged.
type Change struct {
	GUID                         string
	UIDValidity                  Number
	MinUIDNext, MinHighestModSeq Number
}

// ignoreACLs turns off ACLs in both Dovecot 2.3 and 2.4 (see noTombstones).
const ignoreACLs = "-o plugin/acl= -o acl_driver= "

// Update applies change to the named folder. That requires the "a" (administer)
// right, which a site may withhold from the owner, so it ignores ACLs unless
// change is a UID bump.
func (c Client) Update(ctx context.Context, name string, change Change) error {
	var args []string
	add := func(option string, value any, isSet bool) {
		if isSet {
			args = append(args, option, fmt.Sprint(value))
		}
	}
	add("-g", change.GUID, change.GUID != "")
	add("--uid-validity", change.UIDValidity, change.UIDValidity != 0)
	add("--min-next-uid", change.MinUIDNext, change.MinUIDNext != 0)
	add("--min-highest-modseq", change.MinHighestModSeq, change.MinHighestModSeq != 0)

	// A UID bump updates every folder and is safe to repeat, so it can use a
	// pooled connection, which doesn't accept overrides.
	isUIDBump := change.MinUIDNext != 0
	command := doveadm.Command{Name: "mailbox update", Args: append(args, "--", name), IsFrequent: isUIDBump}
	if !isUIDBump {
		command.Name = ignoreACLs + command.Name
	}
	_, err := c.execute(ctx, command)
	return err
}

// Unlimited is the quota that ReadQuota returns for a user with no limit.
const Unlimited = math.MaxInt64

// ReadQuota returns the user's storage limit in bytes, or Unlimited. If there
// are several quota roots, it returns the lowest limit. It requires Dovecot's
// quota plugin.
func (c Client) ReadQuota(ctx context.Context) (limit Number, err error) {
	type row struct {
		Type  string `json:"type"`
		Limit string `json:"limit"`
	}
	rows, err := readTable[row](ctx, c, doveadm.Command{Name: "quota get", Columns: "root type value limit percent"})
	if doveadm.HasExitCode(err, doveadm.ExitNotFound) { // the user has no quota root
		return Unlimited, nil
	}

	limit = Unlimited
	for _, r := range rows {
		kib, _ := strconv.Atoi(r.Limit) // "-" means no limit
		if size := Number(kib) << 10; r.Type == "STORAGE" && size > 0 {
			limit = min(limit, size)
		}
	}
	return limit, err
}

// RecalculateQuota sets the user's recorded quota usage to that of the mail
// that's there. It does nothing if the user has no quota root, or doveadm
// doesn't load the plugin. skippedRoots names the Dovecot 2.3 quota roots to
// leave alone, such as "quota2".
func (c Client) RecalculateQuota(ctx context.Context, skippedRoots []string) error {
	// An empty setting would also disable all later roots, so substitute a
	// backend that stores nothing.
	var options string
	for _, root := range skippedRoots {
		options += "-o plugin/" + root + "=dirsize:" + root + " "
	}

	err := c.run(ctx, options+"quota recalc")
	if doveadm.HasExitCode(err, doveadm.ExitNotFound) || doveadm.HasExitCode(err, doveadm.ExitUsage) {
		return nil
	}
	if err != nil {
		return err
	}

	// A recalculation doesn't report an unreachable dict, but a lookup does.
	_, err = c.ReadQuota(ctx)
	return err
}

// PathKind selects one of a folder's directories.
type PathKind string

// Path kinds, as accepted by "doveadm mailbox path -t". Most refer to the same
// directory unless the site configures them separately.
const (
	MailPath    PathKind = "mailbox" // the messages
	FolderPath  PathKind = "dir"     // the messages and everything else in the folder
	AltPath     PathKind = "alt-dir" // dbox alternate storage
	ControlPath PathKind = "control"
	IndexPath   PathKind = "index"
)

// LookupPath returns one of a folder's directories, which may not exist yet. It
// returns "" if the mailbox format has no directory of that kind.
func (c Client) LookupPath(ctx context.Context, kind PathKind, name string) (string, error) {
	out, err := c.execute(ctx, doveadm.Command{Name: "mailbox path", Args: []string{"-t", string(kind), "--", name}, IsFrequent: true})
	return strings.TrimSuffix(string(out), "\n"), err
}

// ListPaths returns INBOX's folder, alternate, control and index directories,
// in that order, for use in userfiles.Storage.
func (c Client) ListPaths(ctx context.Context) (paths []string, err error) {
	for _, kind := range []PathKind{FolderPath, AltPath, ControlPath, IndexPath} {
		path, err := c.LookupPath(ctx, kind, "INBOX")
		if err != nil {
			return nil, err
		}
		paths = append(paths, path)
	}
	return paths, nil
}
