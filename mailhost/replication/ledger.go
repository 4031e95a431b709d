package replication

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"net/url"
	"slices"
	"time"

	"mailraft/mailhost/statedir"
)

// The ledger is the guard's record of deleted mail (see guard.go). It outlasts
// the tombstones, and also covers shared and purged folders, which leave none.
// It's filled from listings that a job makes anyway.
//
// A tombstone in Expunged always comes from the user. RemovedFolder, however,
// is shared by admins, whose deletions count, and our syncs, whose removals are
// what the guard has to check. isAdminDeletionFunc tells them apart.

// ledger maps a deleted message's GUID to the Unix time at which we noted it.
// It's nil if the mailbox has none yet, or the file was lost.
type ledger map[string]int64

// These limit the entries for messages that no longer have a tombstone. Such
// entries only serve to recognize deleted mail in a restored snapshot.
const (
	ledgerRetention = 30 * 24 * time.Hour
	maxLedger       = 20_000
)

func ledgerFileName(user string) string { return url.PathEscape(user) + ".deleted" }

// loadLedger treats an unreadable file as an empty ledger rather than a missing
// one, which would make everything in RemovedFolder count as deleted.
func (j *job) loadLedger() ledger {
	name := ledgerFileName(j.user)
	if l := statedir.Load[ledger](j.Files, name); l != nil {
		return l
	}
	if _, err := j.Files.Read(name); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return ledger{}
}

func (j *job) storeLedger(l ledger) error { return statedir.Store(j.Files, ledgerFileName(j.user), l) }

// removalWatch is what the guard knows about one server's RemovedFolder.
type removalWatch struct {
	Attributed folder    `json:"Attributed"` // admins' deletions up to this status are in the ledger
	Audited    folder    `json:"Audited"`    // status at the last audit
	SyncedAt   time.Time `json:"SyncedAt"`   // when a sync was last known to be adding tombstones beyond Attributed
}

// noteDeleted adds messages to the ledger. If there is none, it leaves them to
// updateLedger.
func (j *job) noteDeleted(messages copies) error {
	if len(messages) == 0 {
		return nil
	}

	deleted := j.loadLedger()
	if deleted == nil || !messages.has(func(m message) bool { return deleted[m.GUID] == 0 }) {
		return nil
	}
	deleted.add(messages)
	return j.storeLedger(deleted)
}

// noteExpectedLosses adds mail that vanished from shared or purged folders to
// the ledger. It's the only verdict that the guard takes from the loss rules.
func (j *job) noteExpectedLosses(messages copies) error {
	// For a tombstone, the rules infer the folder from the checkpoint's counters.
	hasSoundCounters := j.checkpoint.Folders[j.passive] != nil && !j.checkpoint.isSuspended()
	return j.noteDeleted(messages.filter(func(m message) bool { return m.isLive() || hasSoundCounters }))
}

// notePurged adds mail that has vanished from purged folders to the ledger.
// latest lists the newest messages of the changed folders on both servers. The
// counters normally send such a loss to the rules, but surplus tombstones can
// hide it.
func (j *job) notePurged(latest copies) error {
	purged := j.ListPurgedFolders()
	gone := latest.except(latest.filter(func(m message) bool { return m.side == j.active }))
	return j.noteDeleted(gone.filter(func(m message) bool { return slices.Contains(purged, m.Folder) }))
}

// updateLedger brings the ledger up to date and returns it. all lists the
// user's own folders and RemovedFolder on both servers. hidden is the status of
// the hidden folders, read before that listing, or empty if it's unknown.
func (j *job) updateLedger(all copies, hidden statusBySide) (ledger, error) {
	old, deleted := j.loadLedger(), ledger{}
	maps.Copy(deleted, old)

	// A move leaves a tombstone too. A copy in a purged folder doesn't prove
	// that the message is wanted, because it can vanish without a trace.
	purged := j.ListPurgedFolders()
	isKept := [2]map[string]bool{{}, {}} // by GUID
	for _, m := range all {
		if m.isLive() && !slices.Contains(purged, m.Folder) {
			isKept[m.side][m.GUID] = true
		}
	}

	isByAdmin := j.isAdminDeletionFunc(all)
	deleted.add(all.filter(func(m message) bool {
		switch {
		case m.isLive() || isKept[m.side][m.GUID]:
			return false
		case m.isExpunged:
			return !isKept[m.side.Other()][m.GUID]
		case old == nil:
			// Without a ledger, we can't tell why old mail is in RemovedFolder.
			// Assume that it was deleted, unless a repair was under way.
			return hidden.countUnder(heldPrefix) == 0
		}
		return isByAdmin(m)
	}))

	// A message that has been restored needs new evidence.
	maps.DeleteFunc(deleted, func(guid string, _ int64) bool { return isKept[Local][guid] && isKept[Peer][guid] })
	deleted.prune(all.without(message.isLive).guids())

	if old == nil || !maps.Equal(old, deleted) {
		if err := j.storeLedger(deleted); err != nil {
			return nil, err
		}
	}
	j.checkpoint.recordAttributed(hidden, j.Began)
	return deleted, nil
}

// isAdminDeletionFunc returns a predicate that reports whether a tombstone in
// RemovedFolder is new to the guard, and comes from someone running doveadm
// while its server was active. all is as for updateLedger.
func (j *job) isAdminDeletionFunc(all copies) func(message) bool {
	c := j.checkpoint
	isOld, byGUID := c.isOldFunc(all), map[string]copies{}
	isRemoved := all.filter(func(m message) bool { return m.isRemoved }).guids()
	for _, m := range all.filter(func(m message) bool { return isRemoved[m.GUID] }) {
		byGUID[m.GUID] = append(byGUID[m.GUID], m)
	}

	return func(m message) bool {
		// If the mailbox was in sync after the roles changed, everything that
		// happened on the former active server has been pushed.
		isPushed := m.wasAlreadyIn(c.RemovedStatus[j.passive])
		wasActive := m.side == j.active || m.wasAlreadyIn(c.RemovedWhileActive) && (isPushed || !j.WasInSync)

		watch := c.Watches[m.side]
		switch {
		case m.wasAlreadyIn(watch.Attributed), !wasActive:
			return false
		case int64(m.Saved) > watch.SyncedAt.Add(pushLease).Unix():
			return true
		case int64(m.Received) > watch.SyncedAt.Unix(): // the message arrived too late for the sync
			return true
		}

		// The tombstone overlaps a merge or an interrupted push. A sync only
		// repeats a removal, so it isn't the cause if the other server kept its
		// copy for longer. A new copy could be the other half of a move, unless
		// it has been in its folder since it arrived.
		return byGUID[m.GUID].has(func(o message) bool {
			isUnmoved := isOld(o) || o.Received > 0 && o.Saved <= o.Received+1
			return o.side != m.side && (o.isLive() && isUnmoved || o.isRemoved && o.Saved >= m.Saved)
		})
	}
}

// pruneDisabledLedger applies ledgerRetention to an account whose mail can't be
// listed. Its tombstones don't expire either, so we keep the entries for those
// that were too recent for the last audit to destroy.
func (j *job) pruneDisabledLedger() error {
	deleted := j.loadLedger()
	count, neededSince := len(deleted), j.checkpoint.AuditedAt.Add(-retention-scanInterval)
	maps.DeleteFunc(deleted, func(_ string, seconds int64) bool {
		notedAt := time.Unix(seconds, 0)
		return time.Since(notedAt) > ledgerRetention && notedAt.Before(neededSince)
	})

	if len(deleted) == count {
		return nil
	}
	return j.storeLedger(deleted)
}

func (l ledger) add(messages copies) {
	now := time.Now().Unix()
	for _, m := range messages {
		l[m.GUID] = cmp.Or(l[m.GUID], now)
	}
}

// prune applies ledgerRetention and maxLedger to the entries that aren't in
// isNeeded, dropping the oldest first.
func (l ledger) prune(isNeeded map[string]bool) {
	spare := slices.DeleteFunc(slices.Collect(maps.Keys(l)), func(guid string) bool { return isNeeded[guid] })
	slices.SortFunc(spare, func(a, b string) int { return cmp.Or(cmp.Compare(l[b], l[a]), cmp.Compare(a, b)) })
	for i, guid := range spare {
		if i >= maxLedger || time.Since(time.Unix(l[guid], 0)) > ledgerRetention {
			delete(l, guid)
		}
	}
}
