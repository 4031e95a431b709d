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

// mailAccess provides access to one user's mail on both servers for the duration
// of a job. Its methods are the queries and changes that don't need the
// checkpoint.
type mailAccess struct {
	*Site
	user       string
	activation uint64
	// active and passive say which server has each role in this activation.
	active, passive Side
	meter           *Meter

	isLarge          bool // set by updateIsLarge if either server has more than largeMailbox messages
	holdsListingSlot bool // holds one of the slots that limit concurrent listings of large mailboxes (large.go)
}

// readStatus returns the counters of the folders on side s that match patterns.
func (a *mailAccess) readStatus(ctx context.Context, s Side, patterns ...string) (status, error) {
	// Status skips names that aren't real folders, such as a deleted parent
	// that still has subfolders, so they're absent from the result.
	rows, err := a.clientOn(s).Status(ctx, patterns...)
	result := status{}
	if err != nil {
		return result, err
	}

	for _, f := range rows {
		result[f.Name] = folder{
			Name: f.Name, GUID: f.GUID, UIDValidity: f.UIDValidity,
			UIDNext: f.UIDNext, Messages: f.Messages, HighestModSeq: f.HighestModSeq,
			IsExpunged: f.Name == a.Expunged,
		}
	}
	return result, nil
}

// These limit how far back we search for duplicate deliveries. A merge uses
// mergeLookBack, because it has to cover the whole time that a server was down.
const (
	duplicateLookBack = 7 * 24 * time.Hour
	mergeLookBack     = 60 * 24 * time.Hour
)

// fetchRecent lists the messages in the user's own folders that were received
// within age, including their dates and stamps.
func (a *mailAccess) fetchRecent(ctx context.Context, sides []Side, age time.Duration) (copies, error) {
	since := time.Now().Add(-age)
	return a.searchOwn(ctx, sides, messageFields, func(q mailbox.Query) mailbox.Query { return q.ReceivedSince(since) })
}

// fetchOwnFolders lists the messages in the user's own folders, including Expunged.
// Folders that other users share are left out because they would produce false
// duplicates: a message sent to both the user and a colleague has the same
// stamp in both mailboxes.
func (a *mailAccess) fetchOwnFolders(ctx context.Context, sides []Side, fields string) (copies, error) {
	return a.searchOwn(ctx, sides, fields, func(all mailbox.Query) mailbox.Query { return all })
}

// searchOwn is like fetchOwnFolders, but calls narrow to add conditions to each
// query. If the mailbox is large, it first waits for a listing slot, and keeps
// it until the job ends or calls runSync.
func (a *mailAccess) searchOwn(ctx context.Context, sides []Side, fields string, narrow func(mailbox.Query) mailbox.Query) (copies, error) {
	if err := a.acquireListingSlot(ctx); err != nil {
		return nil, err
	}

	// The patterns don't overlap, so the results can simply be appended.
	var own copies
	for _, pattern := range a.FolderPatterns {
		matches, err := a.fetch(ctx, sides, fields, narrow(mailbox.InFolders(pattern)))
		if err != nil {
			return nil, err
		}
		own = own.join(matches)
	}
	return own, nil
}

func (a *mailAccess) fetchFolders(ctx context.Context, sides []Side, fields, pattern string) (copies, error) {
	return a.fetch(ctx, sides, fields, mailbox.InFolders(pattern))
}

// fetch lists the messages that match q on each of the given sides. fields is a
// space-separated list of "doveadm fetch" fields, such as messageFields.
func (a *mailAccess) fetch(ctx context.Context, sides []Side, fields string, q mailbox.Query) (messages copies, err error) {
	// size only decides how doveadm is run, and doesn't limit the results. We
	// expect a long listing if we hold a slot, since only large mailboxes take
	// one.
	size := mailbox.ShortListing
	if a.holdsListingSlot {
		size = mailbox.LongListing
	}

	for _, s := range sides {
		rows, err := mailbox.Fetch[message](ctx, a.clientOn(s), fields, q, size)
		if err != nil {
			return nil, err
		}
		for i := range rows {
			m := &rows[i]
			// Only the topmost stamp was added by our delivery. If it has no
			// valid queue ID, m.stamp stays zero, as if there were none.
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

// fetchOwnAndRemoved returns the messages in RemovedFolder, if it exists,
// followed by those in the user's own folders. It lists RemovedFolder last, so
// a message that doveadm removes between the two listings appears in both
// rather than neither.
func (a *mailAccess) fetchOwnAndRemoved(ctx context.Context, sides []Side, fields string) (copies, error) {
	all, err := a.fetchOwnFolders(ctx, sides, fields)
	if fields == indexedFields { // the ledger needs the dates of these tombstones
		fields = datedFields
	}
	removed, removedErr := a.fetchFolders(ctx, sides, fields, removedFolderPattern)
	return removed.join(all), errors.Join(err, removedErr)
}

// query selects messages on one server.
type query struct {
	mailbox.Query
	side Side
}

// maxUIDs is the maximum number of UIDs per query, which bounds the length of a
// doveadm command.
const maxUIDs = 1000

// buildQueries returns queries that together select the given messages. Each
// query covers a single folder on one server.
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
		for chunk := range slices.Chunk(uids[k], maxUIDs) {
			queries = append(queries, query{Query: mailbox.InFolder(k.name, k.guid).WithUIDs(strings.Join(chunk, ",")), side: k.side})
		}
	}
	return queries
}

// addFlags adds a space-separated list of flags and keywords to the messages.
func (a *mailAccess) addFlags(ctx context.Context, messages []message, flags string) error {
	for _, q := range buildQueries(messages) {
		if err := a.clientOn(q.side).AddFlags(ctx, q.Query, flags); err != nil {
			return err
		}
	}
	return nil
}

// Common options for transfer. Moving a message normally leaves a tombstone,
// which could later be mistaken for a deletion. SkipsTombstones prevents that,
// and makes no difference to a copy. The options that ignore the quota are for
// mail that the user already had.
var (
	byMove                  = mailbox.Transfer{IsMove: true}
	byCopyAboveQuota        = mailbox.Transfer{IgnoresQuota: true}
	byCopyWithoutTombstones = mailbox.Transfer{IgnoresQuota: true, SkipsTombstones: true}
	byMoveWithoutTombstones = mailbox.Transfer{IgnoresQuota: true, SkipsTombstones: true, IsMove: true}
)

// transfer moves or copies the messages selected by each query to folder, on
// the same server.
func (j *job) transfer(ctx context.Context, opts mailbox.Transfer, folder string, queries ...query) error {
	for _, q := range queries {
		if opts.IgnoresQuota {
			if err := j.invalidateQuota(q.side); err != nil {
				return err
			}
		}
		if err := j.clientOn(q.side).Transfer(ctx, opts, q.Query, folder); err != nil {
			return err
		}
	}
	return nil
}

// clientOn returns a client for the user's mailbox on side s. The client
// reports progress to the job's meter. If a Dovecot error blames a particular
// file or folder, explainBadFile turns it into advice on how to fix it.
func (a *mailAccess) clientOn(s Side) mailbox.Client {
	execute := func(ctx context.Context, c doveadm.Command) ([]byte, error) {
		defer a.meter.recordProgress()
		c.Meter = a.meter.CountTraffic
		out, err := a.Servers.Execute(ctx, s, c)

		// Commands without a Name, such as user lookups, aren't mail commands.
		// UsesTunnel marks a "doveadm sync", which involves both servers, so
		// runSync explains its errors instead.
		if isMailCommand := c.Name != ""; isMailCommand && !c.UsesTunnel {
			err = a.explainBadFile(s, err)
		}
		return out, err
	}
	return mailbox.Client{Server: execute, User: a.user}
}

// confirmRolesUnchanged checks with the cluster that no failover or switchover has
// happened since the job started. It returns an error if one has, or if the
// query fails. Call it before a destructive change to the passive mailbox, in
// case that server is now serving users.
func (a *mailAccess) confirmRolesUnchanged(ctx context.Context) error {
	current, err := a.ReadActivation(ctx)
	if err != nil {
		return fmt.Errorf("cannot query the cluster for the active copy: %w", err)
	}
	if current != a.activation {
		return errors.New("another copy was activated")
	}
	return nil
}

// runSync runs "doveadm sync" on side from, against the other server. If
// opts.ReturnsState is set, it returns doveadm's opaque state, which lets the
// next sync look only at later changes. Success doesn't prove that everything
// was copied, so the caller still has to compare the mailboxes.
func (a *mailAccess) runSync(ctx context.Context, from Side, opts mailbox.SyncOptions) (state string, err error) {
	a.releaseListingSlot() // let another large mailbox be listed, since a sync can take hours

	// Unless the sync should be quick, extend doveadm's idle timeout, which
	// could otherwise expire while the other server is copying a large folder
	// locally. The scheduler cancels a job that makes no progress for
	// StallTimeout plus a grace period that grows with the number of messages,
	// so stay below that.
	if !opts.IsShort {
		opts.IdleTimeout = StallTimeout*2/3 + a.meter.gracePeriod()
	}

	// If Dovecot reports a bad file, blame the server that mail is copied from.
	source := from
	if opts.IsReverse {
		source = from.Other()
	}
	state, err = a.clientOn(from).Sync(ctx, opts)
	return state, a.explainBadFile(source, err)
}
