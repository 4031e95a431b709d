package replication

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
)

// account is the mail of one user on both servers, for the length of one job. It has the questions and the changes that need no
// checkpoint, and reaches each server through the client of package mailbox.
type account struct {
	*Site
	user            string
	activation      uint64
	active, passive Side
	meter           *Meter

	isLarge   bool // at the last reading of its counters; see large.go
	isListing bool // it has a place in Site.listings
}

// readStatus returns the folders that match some patterns.
func (a *account) readStatus(ctx context.Context, s Side, patterns ...string) (status, error) {
	rows, err := a.on(s).Status(ctx, patterns...) // if a skipped name was a folder with mail, it is judged like any folder that is gone
	found := status{}
	if err != nil {
		return found, err
	}

	for _, f := range rows {
		found[f.Name] = folder{
			Name: f.Name, GUID: f.GUID, UIDValidity: f.UIDValidity,
			UIDNext: f.UIDNext, Messages: f.Messages, HighestModSeq: f.HighestModSeq,
			IsExpunged: f.Name == a.Expunged,
		}
	}
	return found, nil
}

// How far back duplicates are looked for. mergeLookBack limits how long a server can have been away.
const (
	lookBack      = 7 * 24 * time.Hour
	mergeLookBack = 60 * 24 * time.Hour
)

// fetchRecent returns the messages of the user's own folders that were received within the given time.
func (a *account) fetchRecent(ctx context.Context, sides []Side, age time.Duration) (copies, error) {
	since := time.Now().Add(-age)
	return a.fetchFromOwn(ctx, sides, messageFields, func(q mailbox.Query) mailbox.Query { return q.ReceivedSince(since) })
}

// fetchOwn returns the messages of the user's own folders. No other message may be evidence. A shared folder can have a message with
// the same stamp, because it was sent to both the user and a colleague.
func (a *account) fetchOwn(ctx context.Context, sides []Side, fields string) (copies, error) {
	return a.fetchFromOwn(ctx, sides, fields, func(all mailbox.Query) mailbox.Query { return all })
}

// fetchFromOwn is like fetchOwn, but lets narrow change the query for each pattern of folders.
func (a *account) fetchFromOwn(ctx context.Context, sides []Side, fields string, narrow func(mailbox.Query) mailbox.Query) (copies, error) {
	if err := a.beginListing(ctx); err != nil {
		return nil, err
	}

	var own copies
	for _, pattern := range a.Patterns {
		some, err := a.fetch(ctx, sides, fields, narrow(mailbox.InFolders(pattern)))
		if err != nil {
			return nil, err
		}
		own = own.join(some)
	}
	return own, nil
}

// fetchFolders returns the messages of the folders that match a pattern.
func (a *account) fetchFolders(ctx context.Context, sides []Side, fields, pattern string) (copies, error) {
	return a.fetch(ctx, sides, fields, mailbox.InFolders(pattern))
}

// fetch returns the messages that match a query.
func (a *account) fetch(ctx context.Context, sides []Side, fields string, q mailbox.Query) (messages copies, err error) {
	size := mailbox.ShortListing
	if a.isListing {
		size = mailbox.LongListing
	}

	for _, s := range sides {
		rows, err := mailbox.Fetch[message](ctx, a.on(s), fields, q, size)
		if err != nil {
			return nil, err
		}
		for i := range rows {
			m := &rows[i]
			if topmost, _, _ := strings.Cut(m.Stamps, "\n"); topmost != "" {
				m.stamp, _ = mail.ParseStamp(topmost)
			}
			m.side = s
			m.isExpunged, m.isRemoved = m.Folder == a.Expunged, m.Folder == dovecot.RemovedFolder
		}
		messages = messages.join(rows)
	}
	return messages, nil
}

// fetchEverything lists all messages of some servers, with those in RemovedFolder first.
func (a *account) fetchEverything(ctx context.Context, sides []Side, fields string) (copies, error) {
	all, err := a.fetchOwn(ctx, sides, fields)
	removed, failure := a.fetchFolders(ctx, sides, fields, removedPattern)
	return removed.join(all), errors.Join(err, failure)
}

// query selects messages on one server.
type query struct {
	mailbox.Query
	side Side
}

// uidsMax limits the messages in one query, and so the length of a command.
const uidsMax = 1000

// buildQueries returns queries that select the messages. Each is about one folder.
func buildQueries(messages []message) (queries []query) {
	type key struct {
		side       Side
		name, guid string
	}
	var keys []key
	uids := map[key][]string{}
	for _, m := range messages {
		k := key{side: m.side, name: m.Folder, guid: m.FolderGUID}
		if uids[k] == nil {
			keys = append(keys, k)
		}
		uids[k] = append(uids[k], fmt.Sprint(m.UID))
	}

	for _, k := range keys {
		for some := range slices.Chunk(uids[k], uidsMax) {
			queries = append(queries, query{Query: mailbox.InFolder(k.name, k.guid).WithUIDs(strings.Join(some, ",")), side: k.side})
		}
	}
	return queries
}

// addFlags adds flags and keywords, which are separated by spaces.
func (a *account) addFlags(ctx context.Context, messages []message, flags string) error {
	for _, q := range buildQueries(messages) {
		if err := a.on(q.side).AddFlags(ctx, q.Query, flags); err != nil {
			return err
		}
	}
	return nil
}

// The usual ways to bring messages into another folder.
var (
	byMove = mailbox.Transfer{IsMove: true}
	// The user had this mail, so no quota may refuse it.
	byCopyAboveQuota = mailbox.Transfer{IgnoresQuota: true}
	bySilentCopy     = mailbox.Transfer{IgnoresQuota: true, KeepsNothing: true}
	bySilentMove     = mailbox.Transfer{IgnoresQuota: true, KeepsNothing: true, IsMove: true}
)

// transfer moves or copies the messages of each query into a folder on its side.
func (a *account) transfer(ctx context.Context, how mailbox.Transfer, folder string, queries ...query) error {
	for _, q := range queries {
		if err := a.on(q.side).Transfer(ctx, how, q.Query, folder); err != nil {
			return err
		}
	}
	return nil
}

// on returns the user's mailbox on one side. Its commands count as the progress of the job, and their errors name a bad file.
func (a *account) on(s Side) mailbox.Client {
	execute := func(ctx context.Context, c doveadm.Command) ([]byte, error) {
		defer a.meter.noteProgress()
		c.Meter = a.meter.CountTraffic
		out, err := a.Servers.Execute(ctx, s, c)

		// Only the caller of a run knows which server has read the files.
		if isMailCommand := c.Name != ""; isMailCommand && !c.UsesTunnel {
			err = a.explainBadFile(s, err)
		}
		return out, err
	}
	return mailbox.Client{Server: execute, User: a.user}
}

// confirmRoles returns an error unless the boundary still has the roles with which the work has begun.
func (a *account) confirmRoles(ctx context.Context) error {
	now, err := a.ReadActivation(ctx)
	if err != nil {
		return fmt.Errorf("cannot query the cluster for the active copy: %w", err)
	}
	if now != a.activation {
		return errors.New("another copy was activated")
	}
	return nil
}

// runSync runs "doveadm sync" on one server, towards the other, and returns its state. The caller compares the mailboxes in any case.
func (a *account) runSync(ctx context.Context, from Side, run mailbox.Run) (state string, err error) {
	a.endListing() // a run may take hours

	// doveadm's own idle timeout would end a run while the other server copies a large folder within its disk.
	if !run.IsShort {
		run.IdleTimeout = StallTimeout*2/3 + a.meter.allowSilence()
	}

	source := from
	if run.IsReverse {
		source = from.Other()
	}
	state, err = a.on(from).Sync(ctx, run)
	return state, a.explainBadFile(source, err)
}
