package mailbox

import (
	"context"
	"fmt"
	"slices"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
)

// This file has the commands that read and change messages.

// Query selects messages: see doveadm-search-query(7).
type Query struct{ terms []string }

// InFolders selects the messages of the folders that match a pattern.
func InFolders(pattern string) Query { return Query{terms: []string{"mailbox", pattern}} }

// InFolder selects the messages of one folder. Without the name, doveadm would open all folders, and fail at a deleted parent.
// Without the GUID, it could find a later folder of that name.
func InFolder(name, guid string) Query { return InFolders(name).and("mailbox-guid", guid) }

// FirstOfEachFolder selects the first message of each folder in all personal namespaces.
func FirstOfEachFolder() Query { return Query{terms: []string{"1"}} }

// WithUIDs narrows a query to a set such as "1,5:*".
func (q Query) WithUIDs(set string) Query { return q.and("uid", set) }

// ReceivedSince narrows a query to the mail of a day, and later mail.
func (q Query) ReceivedSince(day time.Time) Query { return q.and("since", day.Format(time.DateOnly)) }

// SavedBefore narrows a query to the messages that have been in their folder for longer than an age, in whole hours.
func (q Query) SavedBefore(age time.Duration) Query {
	return q.and("savedbefore", fmt.Sprintf("%.0fh", age.Hours()))
}

// All completes a query for the commands that refuse a mere folder.
func (q Query) All() Query { return q.and("all") }

func (q Query) and(terms ...string) Query { return Query{terms: slices.Concat(q.terms, terms)} }

// after returns the arguments of a command that end with the query. None is read as an option, because users choose the
// names of folders and keywords.
func (q Query) after(args ...string) []string { return slices.Concat([]string{"--"}, args, q.terms) }

// Listing says how much output a fetch may have.
type Listing bool

// The doveadm server sends each row by itself, which for a long listing costs more than the start of a program.
const (
	ShortListing Listing = true
	LongListing  Listing = false
)

// Fetch returns some fields of messages. fields has their names with spaces between them, and Row has these as its names in JSON.
func Fetch[Row any](ctx context.Context, c Client, fields string, q Query, size Listing) ([]Row, error) {
	command := doveadm.Command{Name: "fetch", Args: q.after(fields), Columns: fields, IsFrequent: size == ShortListing}
	rows, err := readTable[Row](ctx, c, command)
	if err != nil {
		return nil, err
	}
	return rows, nil
}

// HasStamp reports whether a query finds a message whose topmost stamp has a queue id. The answer can be true beside an error about
// another folder. A deduplicated message does not count, because the delivery that replaces it may not have arrived yet.
func (c Client) HasStamp(ctx context.Context, q Query, id mail.ID) (bool, error) {
	// The query does not name the field, because a search index would answer it, and may leave that field out.
	const field = "hdr.x-mailraft-id"
	q = q.ReceivedSince(id.Time().Std().AddDate(0, 0, -1)).and("not", "keyword", mail.DuplicateKeyword)

	out, err := c.execute(ctx, doveadm.Command{Name: "fetch", Args: q.after(field), Columns: field, FindsPrefix: id.String() + ";"})
	return len(out) > 0, err
}

// OpenMessages makes Dovecot look for the file of each message.
func (c Client) OpenMessages(ctx context.Context, q Query) error {
	_, err := c.execute(ctx, doveadm.Command{Name: "fetch", Args: q.after("hdr"), DropsOutput: true})
	return err
}

// AddFlags adds flags and keywords, which are separated by spaces.
func (c Client) AddFlags(ctx context.Context, q Query, flags string) error {
	return c.run(ctx, "flags add", q.after(flags)...)
}

// These options of doveadm name a setting for Dovecot 2.3, and then for 2.4. Each version ignores the name of the other. So the
// client needs no version, which can differ between the servers, and changes in an upgrade while the service runs.
const (
	keepNothing = "-o plugin/lazy_expunge= -o */lazy_expunge_mailbox= "
	ignoreQuota = "-o plugin/quota= -o quota_ignore=yes "
)

// Expunge removes messages. They go to the folder for mail that doveadm has removed.
func (c Client) Expunge(ctx context.Context, q Query) error {
	return c.run(ctx, "expunge", q.after()...)
}

// Destroy removes messages without keeping a tombstone.
func (c Client) Destroy(ctx context.Context, q Query) error {
	return c.run(ctx, keepNothing+"expunge", q.after()...)
}

// Purge frees the disk space of the removed messages of an mdbox.
func (c Client) Purge(ctx context.Context) error { return c.run(ctx, "purge") }

// Transfer says how messages get into another folder. The zero value copies them.
type Transfer struct {
	IsMove       bool
	IgnoresQuota bool
	KeepsNothing bool // a move leaves no tombstone
}

// Transfer copies or moves messages into a folder, and creates that folder if necessary.
func (c Client) Transfer(ctx context.Context, how Transfer, q Query, folder string) error {
	command := "copy"
	if how.IsMove {
		command = "move"
	}
	if how.KeepsNothing {
		command = keepNothing + command
	}
	if how.IgnoresQuota {
		command = ignoreQuota + command
	}

	if c.run(ctx, command, q.after(folder)...) == nil {
		return nil
	}
	_ = c.Create(ctx, folder) // if this fails, the command reports why
	return c.run(ctx, command, q.after(folder)...)
}
