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

// This file has the client, and its commands about folders. Each name follows "--", because users can choose names with a dash.

// Server runs a command on one Dovecot, and returns its output. doveadm.Server.Execute is one.
type Server func(context.Context, doveadm.Command) ([]byte, error)

// Client is the mailbox of one user on one server.
type Client struct {
	Server Server
	User   string
}

func (c Client) execute(ctx context.Context, command doveadm.Command) ([]byte, error) {
	command.User = c.User
	return c.Server(ctx, command)
}

// run runs a mail command, and ignores its output.
func (c Client) run(ctx context.Context, name string, args ...string) error {
	_, err := c.execute(ctx, doveadm.Command{Name: name, Args: args})
	return err
}

// readTable runs a command with Columns, and parses its rows. After a failure, it also returns the rows that were printed.
func readTable[Row any](ctx context.Context, c Client, command doveadm.Command) (rows []Row, err error) {
	out, err := c.execute(ctx, command)

	rows = make([]Row, 0, bytes.Count(out, []byte(`},{"`))+1) // a growing slice would leave four times its size as garbage
	if failure := json.Unmarshal(out, &rows); failure != nil && err == nil {
		return nil, fmt.Errorf("cannot parse the output of doveadm %s: %w", command.Name, failure)
	}
	return rows, err
}

// Number is a counter, or a time in seconds, which doveadm prints with or without quotes.
type Number int64

// UnmarshalJSON implements json.Unmarshaler.
func (n *Number) UnmarshalJSON(text []byte) error {
	value, err := strconv.ParseInt(strings.Trim(string(text), `"`), 10, 64)
	*n = Number(value)
	return err
}

// Folder has the counters of a folder.
type Folder struct {
	Name          string `json:"mailbox"`
	GUID          string `json:"GUID"`
	UIDValidity   Number `json:"UIDValidity"`
	UIDNext       Number `json:"UIDNext"`
	Messages      Number `json:"Messages"`
	HighestModSeq Number `json:"HighestModSeq"` // rises with each change of the folder (RFC 7162)
}

// Status returns the folders that match some patterns. It skips a listed name that is no folder, such as a deleted parent.
// If single folders fail, it returns the others beside the error.
func (c Client) Status(ctx context.Context, patterns ...string) ([]Folder, error) {
	const fields = "messages uidnext uidvalidity highestmodseq guid" // in the order in which doveadm always prints them
	command := buildStatus(fields, patterns)
	command.IsFrequent = true
	return readTable[Folder](ctx, c, command)
}

// MeasureSize returns the size of the mail in the folders that match some patterns, in bytes.
func (c Client) MeasureSize(ctx context.Context, patterns ...string) (size int64, err error) {
	type row struct {
		VSize Number `json:"vsize"`
	}
	rows, err := readTable[row](ctx, c, buildStatus("vsize", patterns))
	for _, r := range rows {
		size += int64(r.VSize)
	}
	return size, err
}

func buildStatus(fields string, patterns []string) doveadm.Command {
	args := append([]string{"--", fields}, patterns...)
	return doveadm.Command{Name: "mailbox status", Args: args, Columns: "mailbox " + fields, SkipsNonFolders: true}
}

// ListSubscriptions returns the names of the subscribed folders, one in each line.
func (c Client) ListSubscriptions(ctx context.Context) (string, error) {
	out, err := c.execute(ctx, doveadm.Command{Name: "mailbox list", Args: []string{"-s"}, IsFrequent: true})
	return strings.TrimSpace(string(out)), err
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
// false if doveadm doesn't load that plugin.
func (c Client) HasFolderKey(ctx context.Context, name string) (bool, error) {
	command := doveadm.Command{Name: "mailbox cryptokey list", Args: []string{"--", name}, Columns: "box active pubid"}
	out, err := c.execute(ctx, command)

	// A site with a global key usually has no mailbox attributes. doveadm then
	// logs an error, but still prints an empty table and exits with status 0.
	var keys []struct{}
	isAnswered := json.Unmarshal(out, &keys) == nil && doveadm.HasExitCode(err, 0)
	if isAnswered || doveadm.HasExitCode(err, doveadm.ExitUsage) {
		err = nil
	}
	return len(keys) > 0, err
}

// Create creates a folder. It fails if the folder exists.
func (c Client) Create(ctx context.Context, name string) error {
	return c.run(ctx, "mailbox create", "--", name)
}

// Delete deletes a folder. Its mail goes to the folder for mail that doveadm has removed.
func (c Client) Delete(ctx context.Context, name string) error {
	return c.run(ctx, "mailbox delete", "--", name)
}

// DeleteIfEmpty deletes a folder. It fails if the folder has mail.
func (c Client) DeleteIfEmpty(ctx context.Context, name string) error {
	return c.run(ctx, "mailbox delete", "-e", "--", name)
}

// Rename renames a folder. If the new name is taken, the error has the exit code doveadm.ExitNameTaken.
func (c Client) Rename(ctx context.Context, from, to string) error {
	return c.run(ctx, "mailbox rename", "--", from, to)
}

// Change is a change of the identity or the counters of a folder. A zero field changes nothing.
type Change struct {
	GUID                         string
	UIDValidity                  Number
	MinUIDNext, MinHighestModSeq Number
}

// Update applies a change to a folder.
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

	isRaise := change.MinUIDNext != 0 // it comes for each folder in turn, and repeating it changes nothing
	_, err := c.execute(ctx, doveadm.Command{Name: "mailbox update", Args: append(args, "--", name), IsFrequent: isRaise})
	return err
}

// IsShared reports whether a folder has an ACL of its own, besides the rules of the global file.
func (c Client) IsShared(ctx context.Context, name string) (bool, error) {
	acl, err := c.ReadACL(ctx, name)
	return err == nil && len(acl) > 0, err
}

// ReadACL returns a folder's own ACL entries as "IDENTIFIER RIGHTS", omitting
// global rules. It returns none if doveadm doesn't load the acl plugin.
func (c Client) ReadACL(ctx context.Context, name string) (entries []string, err error) {
	type row struct {
		ID     string `json:"id"`
		Global string `json:"global"`
		Rights string `json:"rights"`
	}
	rows, err := readTable[row](ctx, c, doveadm.Command{Name: "acl get", Args: []string{"--", name}, Columns: "id global rights"})
	if doveadm.HasExitCode(err, doveadm.ExitUsage) {
		return nil, nil
	}

	for _, r := range rows {
		if r.Global == "" {
			entries = append(entries, r.ID+" "+r.Rights)
		}
	}
	return entries, err
}

// Unlimited is the quota of a user without a limit.
const Unlimited = math.MaxInt64

// ReadQuota returns the lowest limit for the size of the user's mail in bytes, or Unlimited. It needs Dovecot's plugin quota.
func (c Client) ReadQuota(ctx context.Context) (limit Number, err error) {
	type row struct {
		Type  string `json:"type"`
		Limit string `json:"limit"`
	}
	rows, err := readTable[row](ctx, c, doveadm.Command{Name: "quota get", Columns: "root type value limit percent"})

	limit = Unlimited
	for _, r := range rows {
		kib, _ := strconv.Atoi(r.Limit) // "-" means no limit
		if size := Number(kib) << 10; r.Type == "STORAGE" && size > 0 {
			limit = min(limit, size)
		}
	}
	return limit, err
}

// PathKind is one of the directories of a folder.
type PathKind string

// The directories of a folder. Most of them are the same one, unless the site has settings for them.
const (
	MailPath    PathKind = "mailbox" // has the messages
	FolderPath  PathKind = "dir"     // has those, and all else that belongs to the folder
	AltPath     PathKind = "alt-dir" // on the alternative storage of a dbox
	ControlPath PathKind = "control"
	IndexPath   PathKind = "index"
)

// FindPath returns a directory of a folder, which need not exist. It returns "" if the format has no such directory.
func (c Client) FindPath(ctx context.Context, kind PathKind, name string) (string, error) {
	out, err := c.execute(ctx, doveadm.Command{Name: "mailbox path", Args: []string{"-t", string(kind), "--", name}, IsFrequent: true})
	return strings.TrimSuffix(string(out), "\n"), err
}

// ListPaths returns the directories of INBOX for userfiles.Storage.
func (c Client) ListPaths(ctx context.Context) (paths []string, err error) {
	for _, kind := range []PathKind{FolderPath, AltPath, ControlPath, IndexPath} {
		path, err := c.FindPath(ctx, kind, "INBOX")
		if err != nil {
			return nil, err
		}
		paths = append(paths, path)
	}
	return paths, nil
}
