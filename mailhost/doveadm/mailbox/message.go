package mailbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
)

// Query selects messages, as described in doveadm-search-query(7). Its methods
// return a new Query and leave the receiver unchanged.
type Query struct{ terms []string }

// InFolders selects the messages in all folders that match pattern.
func InFolders(pattern string) Query { return Query{terms: []string{"mailbox", pattern}} }

// InFolder selects the messages in one folder. It needs both identifiers.
// Without the name, doveadm would open every folder, and fail on a deleted one
// that is still listed because it has subfolders. Without the GUID, it could
// match a newer folder with the same name.
func InFolder(name, guid string) Query { return InFolders(name).and("mailbox-guid", guid) }

// FirstOfEachFolder selects the first message (sequence number 1) in each
// folder, across all personal namespaces.
func FirstOfEachFolder() Query { return Query{terms: []string{"1"}} }

// WithUIDs restricts q to a UID set, such as "1,5:*".
func (q Query) WithUIDs(set string) Query { return q.and("uid", set) }

// ReceivedSince restricts q to messages received on or after the given day.
func (q Query) ReceivedSince(day time.Time) Query { return q.and("since", day.Format(time.DateOnly)) }

// SavedBefore restricts q to messages that have been in their folder for longer
// than age, rounded to the nearest hour.
func (q Query) SavedBefore(age time.Duration) Query {
	return q.and("savedbefore", fmt.Sprintf("%.0fh", age.Hours()))
}

// All adds the "all" search key, for commands that reject a query consisting of
// just a folder.
func (q Query) All() Query { return q.and("all") }

func (q Query) and(terms ...string) Query { return Query{terms: slices.Concat(q.terms, terms)} }

// commandArgs returns args followed by the query terms. It starts with "--" so
// that user-chosen folder names and keywords can't be parsed as options.
func (q Query) commandArgs(args ...string) []string {
	return slices.Concat([]string{"--"}, args, q.terms)
}

// Listing is a hint about how many rows Fetch will return.
type Listing bool

// Only short listings use a pooled connection (Command.IsFrequent). The doveadm
// server sends each row separately, so for a long listing it's cheaper to start
// the doveadm program.
const (
	ShortListing Listing = true
	LongListing  Listing = false
)

// Fetch returns one Row for each message that matches q. fields is a
// space-separated list of doveadm fetch fields, which must match Row's JSON
// field names. Long header fields are truncated. It returns no rows on error.
func Fetch[Row any](ctx context.Context, c Client, fields string, q Query, size Listing) ([]Row, error) {
	command := doveadm.Command{Name: "fetch", Args: q.commandArgs(fields), Columns: fields, IsFrequent: size == ShortListing}
	rows, err := readTable[Row](ctx, c, command)
	if err != nil {
		return nil, err
	}
	return rows, nil
}

// HashContent returns a hash of the sender, subject and body of the message
// that matches q.
func (c Client) HashContent(ctx context.Context, q Query) (string, error) {
	// Don't use JSON, in which doveadm garbles any character that straddles its
	// read buffer.
	out, err := c.execute(ctx, doveadm.Command{Name: "fetch", Args: q.commandArgs("hdr.from hdr.subject body"), HashesOutput: true})
	return string(out), err
}

// ReadText returns the start of the message that matches q, up to about limit
// bytes, or nothing if there's no match. Unlike a header field, the text always
// comes from the message's file, never from Dovecot's cache.
func (c Client) ReadText(ctx context.Context, q Query, limit int) ([]byte, error) {
	out, err := c.execute(ctx, doveadm.Command{Name: "fetch", Args: q.commandArgs("text"), MaxOutput: limit})
	return bytes.TrimPrefix(out, []byte("text:\n")), err
}

// HasStamp reports whether q matches a readable message with the mailraft
// queue ID id. Each delivery adds an X-Mailraft-Id header, called a stamp, and
// only a message's topmost stamp counts. HasStamp can return true along with an
// error, if it found the message in one folder but couldn't read another.
//
// Copies that mailraft has discarded as duplicates (see mail.DuplicateKeyword)
// don't count, because the copy that it meant to keep may not have arrived yet.
func (c Client) HasStamp(ctx context.Context, q Query, id mail.ID) (bool, error) {
	// Fetch the header and match it ourselves. A header search could be served
	// from a full-text index, which may not include this header.
	const fields = "uid hdr.x-mailraft-id"
	// A queue ID includes the time it was assigned, so we can skip older mail,
	// with a day's margin.
	q = q.ReceivedSince(id.Time().Std().AddDate(0, 0, -1)).and("not", "keyword", mail.DuplicateKeyword)

	// A stamp looks like "QUEUE-ID; activation=3". FindsPrefix only looks at
	// the start of a value, so only a message's first stamp can match.
	stamp := id.String() + ";"
	uid, err := c.execute(ctx, doveadm.Command{Name: "fetch", Args: q.commandArgs(fields), Columns: fields, FindsPrefix: stamp})
	if len(uid) == 0 {
		return false, err
	}

	// The stamp may have come from Dovecot's cache, which outlives a lost file.
	// The whole header never does. Go by the output, because an error may only
	// concern another of q's folders.
	found, err := c.execute(ctx, doveadm.Command{Name: "fetch", Args: q.WithUIDs(string(uid)).commandArgs("hdr"), FindsText: stamp})
	return len(found) > 0, err
}

// OpenMessages makes Dovecot open the file of each message that matches q, so
// that it notices any that are missing.
func (c Client) OpenMessages(ctx context.Context, q Query) error {
	_, err := c.execute(ctx, doveadm.Command{Name: "fetch", Args: q.commandArgs("hdr"), DropsOutput: true})
	return err
}

// AddFlags adds a space-separated list of flags and keywords to the messages
// that match q.
func (c Client) AddFlags(ctx context.Context, q Query, flags string) error {
	return c.run(ctx, "flags add", q.commandArgs(flags)...)
}

// These doveadm options are prepended to a command's name. noTombstones turns
// off the lazy_expunge plugin, which keeps copies of expunged messages, and
// ignoreQuota turns off quota enforcement.
//
// Each overrides a setting under both its Dovecot 2.3 and 2.4 names. Each
// version ignores the other's name, so we don't need to know which is running.
// The version can differ between the servers, and can change in an upgrade
// while the service is running.
//
// Without a quota root, Dovecot 2.3 only initializes the quota plugin if there's
// a limit on message size. The trash plugin logs an error unless it does.
const (
	noTombstones = "-o plugin/lazy_expunge= -o */lazy_expunge_mailbox= "
	ignoreQuota  = "-o plugin/quota= -o plugin/quota_max_mail_size=1T -o quota_ignore=yes "
)

// Expunge removes the messages that match q. Dovecot keeps a copy of each,
// called a tombstone, in a folder that only doveadm can see
// (dovecot.RemovedFolder).
func (c Client) Expunge(ctx context.Context, q Query) error {
	return c.run(ctx, "expunge", q.commandArgs()...)
}

// Destroy is like Expunge, but doesn't leave tombstones.
func (c Client) Destroy(ctx context.Context, q Query) error {
	return c.run(ctx, noTombstones+"expunge", q.commandArgs()...)
}

// Purge reclaims the disk space used by expunged messages in an mdbox.
func (c Client) Purge(ctx context.Context) error { return c.run(ctx, "purge") }

// Transfer holds the options for Client.Transfer. The zero value copies the messages.
type Transfer struct {
	IsMove          bool
	IgnoresQuota    bool // neither enforce the quota nor update its usage
	SkipsTombstones bool // don't leave tombstones when moving
}

// Transfer copies or moves the messages that match q to folder, which it creates
// if necessary. Dovecot keeps the copies that it made before an error, so the
// caller must check which are missing before it tries again.
func (c Client) Transfer(ctx context.Context, opts Transfer, q Query, folder string) error {
	command := "copy"
	if opts.IsMove {
		command = "move"
	}
	if opts.SkipsTombstones {
		command = noTombstones + command
	}
	if opts.IgnoresQuota {
		command = ignoreQuota + command
	}

	err := c.run(ctx, command, q.commandArgs(folder)...)
	if err == nil {
		return nil
	}

	// If the folder can be created, it didn't exist, so nothing was copied.
	if createErr := c.Create(ctx, folder); doveadm.HasExitCode(createErr, doveadm.ExitNameTaken) {
		return err
	} else if createErr != nil {
		return errors.Join(createErr, err)
	}
	return c.run(ctx, command, q.commandArgs(folder)...)
}
