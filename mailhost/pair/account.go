package pair

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/mailbox"
)

// Two Dovecot servers, a pair, have the same mailboxes, so that one can replace the other. This file
// reads and changes one user's mail on either server, through the client of package mailbox. The code that
// synchronizes the pair (sync.go) and removes duplicates (deduplicate.go) is built on it. doc.go defines the words.

// side is one of the two servers of a pair.
type side int

const (
	local side = iota // the driver
	peer
)

var bothSides = []side{local, peer}

func (s side) other() side { return local + peer - s }

func (s side) nameRole(active side) string {
	if s == active {
		return "active"
	}
	return "passive"
}

// account is the mail of one user on both servers. Only one goroutine uses it at a time. The embedded checkpoint has the state that is
// saved between jobs, such as Folders, the status at the last push. The embedded round names the active and the passive side.
type account struct {
	checkpoint
	round      // in which the present work has begun
	pair       *Pair
	user       string
	meter      meter
	checkedAt  time.Time // when both servers were last asked where they keep the mailbox; see locate
	subscribed string    // the active server's subscriptions, read early in each call of attempt
	hidden     folders   // the status of RemovedFolder and of the quarantine, read first in each call of attempt
	isRetry    bool      // an earlier attempt of this job has failed
	isLarge    bool      // at the last reading of its counters; see large.go
	isListing  bool      // it has one of Pair.listings
}

// folders has the status of both sides.
type folders [2]status

// mapUIDNext returns the higher UIDNext of both sides for the GUID of each folder.
func (f folders) mapUIDNext() map[string]number {
	next := map[string]number{}
	for _, ofSide := range f {
		for _, one := range ofSide {
			next[one.GUID] = max(next[one.GUID], one.UIDNext)
		}
	}
	return next
}

// status has the folders of one mailbox by their names.
type status map[string]folder

type folder struct {
	Name          string `json:"mailbox"`
	GUID          string
	UIDValidity   number
	UIDNext       number
	Messages      number
	HighestModSeq number // rises with each change of the folder (RFC 7162)
	IsExpunged    bool   // it is the folder for deleted mail, mail.ExpungedFolder
}

// listNames returns the names of the folders in a fixed order, so that a test can repeat a history command by command.
func (now status) listNames() []string { return slices.Sorted(maps.Keys(now)) }

func (now status) byGUID() map[string]folder {
	found := map[string]folder{}
	for _, f := range now {
		found[f.GUID] = f
	}
	return found
}

// findExpunged returns the folder for deleted mail, or the zero folder.
func (now status) findExpunged() folder {
	for _, f := range now {
		if f.IsExpunged {
			return f
		}
	}
	return folder{}
}

func (now status) countMessages() (count number) {
	for _, f := range now {
		count += f.Messages
	}
	return count
}

// countShown returns the number of messages that the user sees.
func (now status) countShown() number { return now.countMessages() - now.findExpunged().Messages }

// countGone returns a number that rises whenever a message leaves a folder. Each message has taken a UID.
func (now status) countGone() (count number) {
	for _, f := range now {
		count += f.UIDNext - 1 - f.Messages
	}
	return count
}

// message is a message in one folder of one server.
type message struct {
	Folder     string `json:"mailbox"`
	FolderGUID string `json:"mailbox-guid"`
	UID        number
	GUID       string
	Flags      string
	Received   number `json:"date.received.unixtime"` // when it was delivered
	Saved      number `json:"date.saved.unixtime"`    // when it came into this folder, or later
	Stamps     string `json:"hdr.x-mailraft-id"`      // header fields with a queue id, one in each line
	Size       number `json:"size.physical"`          // in bytes

	side       side
	stamp      mail.Stamp // the topmost of Stamps, which our delivery has added; zero if there is none
	isExpunged bool       // it is in the folder for deleted mail, mail.ExpungedFolder
	isRemoved  bool       // it is in RemovedFolder
	origin     string     // of a message in RemovedFolder: the GUID of its former folder, if judge can tell
}

// The fields for "doveadm fetch". The index has all of placeFields.
const (
	placeFields   = "mailbox mailbox-guid uid guid flags"
	sizedFields   = placeFields + " size.physical"
	messageFields = placeFields + " date.received.unixtime date.saved.unixtime hdr.x-mailraft-id"
)

// place is equal for the copies of a message on both servers.
type place struct {
	folderGUID string
	uid        number
	guid       string
}

func (m message) place() place { return place{folderGUID: m.FolderGUID, uid: m.UID, guid: m.GUID} }

// slot returns the folder and the UID alone, which a damaged server may have given to another message.
func (m message) slot() place { return place{folderGUID: m.FolderGUID, uid: m.UID} }

// isInFolder reports whether the message is in one of the user's folders, and not in one that keeps deleted mail.
func (m message) isInFolder() bool { return !m.isExpunged && !m.isRemoved }

// hasFlagsOf reports whether two copies have the same flags and keywords. \Recent belongs to a session (RFC 3501 §2.3.2).
func (m message) hasFlagsOf(o message) bool {
	sortFlags := func(flags string) []string {
		return slices.Sorted(strings.FieldsSeq(strings.ReplaceAll(strings.ToLower(flags), `\recent`, "")))
	}
	return m.Flags == o.Flags || slices.Equal(sortFlags(m.Flags), sortFlags(o.Flags))
}

func (m message) hasFlag(flag string) bool { return slices.Contains(strings.Fields(m.Flags), flag) }

// copies is a list of stored messages.
type copies []message

func (c copies) has(f func(message) bool) bool       { return slices.ContainsFunc(c, f) }
func (c copies) without(f func(message) bool) copies { return slices.DeleteFunc(slices.Clone(c), f) }

func (c copies) with(f func(message) bool) (some copies) {
	for _, m := range c {
		if f(m) {
			some = append(some, m)
		}
	}
	return some
}

// join appends more to c. It does not copy a long listing if c is empty.
func (c copies) join(more copies) copies {
	if len(c) == 0 {
		return more
	}
	return append(c, more...)
}

// sortInto yields the copies with each key, in the order of the keys.
func (c copies) sortInto(findKey func(message) string) iter.Seq2[string, copies] {
	byKey := map[string]copies{}
	for _, m := range c {
		key := findKey(m)
		byKey[key] = append(byKey[key], m)
	}

	return func(yield func(string, copies) bool) {
		for _, key := range slices.Sorted(maps.Keys(byKey)) {
			if !yield(key, byKey[key]) {
				return
			}
		}
	}
}

// number is a counter, or a time in seconds.
type number = mailbox.Number

// readFolders returns the status of the user's folders. If a side is behind its status at the last push (UIDNext or HighestModSeq
// has fallen, or folders are lost), readFolders reads that side again and believes the second reading. While another process
// writes to a Maildir, Dovecot can print too low a HighestModSeq once.
func (a *account) readFolders(ctx context.Context) (all folders, err error) {
	for _, s := range bothSides {
		all[s], err = a.readStatus(ctx, s, a.pair.Patterns...)
		if err == nil && all[s].isBehind(a.Folders[s]) {
			all[s], err = a.readStatus(ctx, s, a.pair.Patterns...)
		}
		if err != nil {
			return all, err
		}
	}

	a.isLarge = max(all[local].countMessages(), all[peer].countMessages()) > largeMailbox
	return all, nil
}

// readAllFolders sets a.hidden, and then returns the status of the user's folders. In this order, a removal that a.hidden shows
// is also in that status, which noteHidden relies on. One command cannot read both, because doveadm ignores other patterns beside "*".
func (a *account) readAllFolders(ctx context.Context) (own folders, err error) {
	for _, s := range bothSides {
		if a.hidden[s], err = a.readStatus(ctx, s, dovecot.RemovedPrefix+"*"); err != nil {
			return own, err
		}
	}
	return a.readFolders(ctx)
}

// isHidden reports whether a folder is in the namespace that only doveadm knows.
func isHidden(name string) bool { return strings.HasPrefix(name, dovecot.RemovedPrefix) }

// readStatus returns the folders that match some patterns.
func (a *account) readStatus(ctx context.Context, s side, patterns ...string) (status, error) {
	rows, err := a.on(s).Status(ctx, patterns...) // if a skipped name was a folder with mail, it is judged like any folder that is gone
	found := status{}
	if err != nil {
		return found, err
	}

	for _, f := range rows {
		found[f.Name] = folder{
			Name: f.Name, GUID: f.GUID, UIDValidity: f.UIDValidity,
			UIDNext: f.UIDNext, Messages: f.Messages, HighestModSeq: f.HighestModSeq,
			IsExpunged: f.Name == a.pair.Expunged,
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
func (a *account) fetchRecent(ctx context.Context, sides []side, age time.Duration) (copies, error) {
	since := time.Now().Add(-age)
	return a.fetchFromOwn(ctx, sides, messageFields, func(q mailbox.Query) mailbox.Query { return q.ReceivedSince(since) })
}

// fetchLatest returns the last messages of the folders that have changed on the active server, from both sides: the new
// ones, and some before them. If mail was sent again, it returns all recent messages, because a duplicate may be anywhere.
func (a *account) fetchLatest(ctx context.Context, f folders) (latest copies, err error) {
	// Old UIDs reveal a restored backup that has given them to new mail; see hasConflict. With a smaller number, the caller
	// would miss more such conflicts, and push as if the active server had lost nothing.
	const oldUIDs = 100

	for _, name := range f[a.active].listNames() {
		now, old := f[a.active][name], a.Folders[a.active][name]
		if now == old {
			continue
		}

		sides := []side{a.active}
		if _, exists := f[a.passive][name]; exists { // otherwise Dovecot might create it there, with another GUID
			sides = bothSides
		}

		uids := fmt.Sprintf("%d:*", max(old.UIDNext-oldUIDs, 1))
		some, err := a.fetch(ctx, sides, messageFields, mailbox.InFolders(name).WithUIDs(uids))
		if err != nil {
			return nil, err
		}
		// A stamp is Repeated if the members have sent mail that the mailbox may have had already, as after a failover.
		if some.has(func(m message) bool { return m.stamp.Repeated && m.UID >= old.UIDNext }) {
			return a.fetchRecent(ctx, bothSides, lookBack)
		}
		latest = append(latest, some...)
	}
	return latest, nil
}

// fetchOwn returns the messages of the user's own folders. No other message may be evidence. A shared folder can have a message with
// the same stamp, because it was sent to both the user and a colleague.
func (a *account) fetchOwn(ctx context.Context, sides []side, fields string) (copies, error) {
	return a.fetchFromOwn(ctx, sides, fields, func(all mailbox.Query) mailbox.Query { return all })
}

// fetchFromOwn is like fetchOwn, but lets narrow change the query for each pattern of folders.
func (a *account) fetchFromOwn(ctx context.Context, sides []side, fields string, narrow func(mailbox.Query) mailbox.Query) (copies, error) {
	if err := a.beginListing(ctx); err != nil {
		return nil, err
	}

	var own copies
	for _, pattern := range a.pair.Patterns {
		some, err := a.fetch(ctx, sides, fields, narrow(mailbox.InFolders(pattern)))
		if err != nil {
			return nil, err
		}
		own = own.join(some)
	}
	return own, nil
}

// fetchFolders returns the messages of the folders that match a pattern.
func (a *account) fetchFolders(ctx context.Context, sides []side, fields, pattern string) (copies, error) {
	return a.fetch(ctx, sides, fields, mailbox.InFolders(pattern))
}

// fetch returns the messages that match a query.
func (a *account) fetch(ctx context.Context, sides []side, fields string, q mailbox.Query) (messages copies, err error) {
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
			m.isExpunged, m.isRemoved = m.Folder == a.pair.Expunged, m.Folder == dovecot.RemovedFolder
		}
		messages = messages.join(rows)
	}
	return messages, nil
}

// fetchEverything lists all messages of some servers, with those in RemovedFolder first.
func (a *account) fetchEverything(ctx context.Context, sides []side, fields string) (copies, error) {
	all, err := a.fetchOwn(ctx, sides, fields)
	removed, failure := a.fetchFolders(ctx, sides, fields, removedPattern)
	return removed.join(all), errors.Join(err, failure)
}

// query selects messages on one server.
type query struct {
	mailbox.Query
	side side
}

// uidsMax limits the messages in one query, and so the length of a command.
const uidsMax = 1000

// buildQueries returns queries that select the messages. Each is about one folder.
func buildQueries(messages []message) (queries []query) {
	type key struct {
		side       side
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
