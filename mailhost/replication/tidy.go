package replication

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
)

// This file removes redundant tombstones, so that the passive server doesn't
// need much more disk space than the active one. Every move leaves a tombstone,
// a copy of the message in Expunged. That's free on the active server, where
// the copies share a file, but the passive server stores each one separately
// and also keeps the old file in RemovedFolder.
//
// Tombstones are also evidence: without them, the rules in damage.go would
// mistake a move or deletion for a lost file. A tombstone is therefore only
// redundant if its server has another copy of the message, and either a new
// copy also proves the move or a recorded push has already replicated it.

const (
	// tidyCost is the number of messages that we're willing to list for each
	// one that a push has removed. A small mailbox is tidied after every move,
	// and one with 50,000 messages after about 250 moves.
	tidyCost = 200

	// Purging an mdbox rewrites entire files, so we wait until it would free
	// minPurge bytes, plus purgePerMessage bytes per message in the mailbox.
	minPurge, purgePerMessage = 256 << 10, 1 << 10
)

// findSurplus takes one server's messages and returns the tombstones that have
// another copy, either in a user folder or later in Expunged. If the user
// deletes that copy, it will leave its own tombstone. Messages removed by
// deduplication are never surplus, because later merges need them as evidence.
func findSurplus(all copies) copies {
	isTombstone := func(m message) bool { return m.isExpunged && !m.hasFlag(mail.DuplicateKeyword) }
	isVisible, lastTombstone := map[string]bool{}, map[string]number{} // by GUID
	for _, m := range all {
		if m.isInFolder() {
			isVisible[m.GUID] = true
		}
		if isTombstone(m) {
			lastTombstone[m.GUID] = max(lastTombstone[m.GUID], m.UID)
		}
	}

	hasOtherCopy := func(m message) bool { return isVisible[m.GUID] || m.UID < lastTombstone[m.GUID] }
	return all.filter(isTombstone).filter(hasOtherCopy)
}

// dropNewTombstones destroys the tombstones left by moves since the last push,
// so that they aren't transferred. now is the active server's status, and is
// updated in place.
func (j *job) dropNewTombstones(ctx context.Context, now status) error {
	was := j.last.Folders[j.active].byGUID()
	hasGrown := func(f folder) bool { return f.UIDNext > max(was[f.GUID].UIDNext, 1) }
	if j.last.Folders[j.active] == nil || !hasGrown(now.expunged()) {
		return nil
	}

	// List the messages added to each folder since the last push.
	var fresh copies
	for _, name := range now.names() {
		if f := now[name]; hasGrown(f) {
			uids := fmt.Sprintf("%d:%d", max(was[f.GUID].UIDNext, 1), f.UIDNext-1)
			listed, err := j.fetch(ctx, []Side{j.active}, indexedFields, mailbox.InFolders(name).WithUIDs(uids))
			if err != nil {
				return err
			}
			// The name may now refer to a different folder, in which these UIDs
			// aren't new.
			fresh = append(fresh, listed.filter(func(m message) bool { return m.FolderGUID == f.GUID })...)
		}
	}
	return j.destroyTombstones(ctx, j.active, now, findSurplus(fresh))
}

// dropExpiredTombstones destroys passive tombstones that are no longer in the
// active server's Expunged folder, and updates f. If we left this to doveadm,
// it would keep them for another week in RemovedFolder, where they'd look like
// mail that the active server has lost.
func (j *job) dropExpiredTombstones(ctx context.Context, f folders) error {
	source, copied := f[j.active].expunged(), f[j.passive].expunged()
	hasShrunk := source.countLeftSince(copied) > 0 || j.last.NeedsMerge
	hasCopies := copied.Messages != 0 && source.GUID == copied.GUID
	if !hasCopies || !hasShrunk {
		return nil
	}

	both, err := j.fetchFolders(ctx, BothSides, sizedFields, source.Name)
	if err != nil {
		return err
	}

	isOnActive := map[copyKey]bool{}
	for _, m := range both {
		isOnActive[m.key()] = isOnActive[m.key()] || m.side == j.active
	}

	// If a merge is due, the passive server may also have tombstones that the
	// active one hasn't seen yet. To preserve those, only expire tombstones
	// that predate the last push.
	wasCopied := func(m message) bool {
		return !j.last.NeedsMerge || m.isBefore(j.last.Folders[j.passive].expunged())
	}
	expired := both.filter(func(m message) bool { return !isOnActive[m.key()] && wasCopied(m) })
	return j.destroyTombstones(ctx, j.passive, f[j.passive], expired)
}

// tidy destroys redundant tombstones on both servers and reclaims their space.
// Call it after recording a push. It normally waits for enough tombstones to
// accumulate, unless force is set.
func (j *job) tidy(ctx context.Context, force bool) error {
	hasCopies := j.last.Removed[j.passive].Messages+j.last.Folders[j.passive].expunged().Messages > 0
	if hasCopies && force {
		j.last.forceTidy(j.passive)
	}

	hasPartialMove := j.last.Unfinished.isTo(j.passive) // RemovedFolder holds the evidence until the next push
	if j.isTidyingDue() && !hasPartialMove {
		if err := j.dropOldTombstones(ctx); err != nil {
			return err
		}
	}

	// An mdbox only frees space when it's purged. A failed purge doesn't affect
	// the mail, and the next push will retry it.
	threshold := minPurge + j.last.Folders[j.passive].countMessages()*purgePerMessage
	isDailyPurge := j.last.Unpurged > 0 && j.last.ScannedAt.Equal(j.Began) // this job did the daily scan
	isWorthwhile := j.last.Unpurged >= threshold || isDailyPurge
	if j.Format == "maildir" || !isWorthwhile {
		return nil
	}
	if err := j.on(j.passive).Purge(ctx); err != nil {
		j.Logger.Warn("cannot purge deleted mail on the passive server, will retry", "mailbox", j.user, "error", err)
		return nil
	}
	j.last.recordPurge()
	return nil
}

// isTidyingDue reports whether the passive server has accumulated enough
// tombstones to justify listing all of its messages.
func (j *job) isTidyingDue() bool {
	return j.last.Untidied*tidyCost > j.last.Folders[j.passive].countMessages()
}

// dropOldTombstones destroys tombstones for moves that the checkpoint now
// covers. It also removes messages from the passive server's RemovedFolder if
// that server has another copy.
func (j *job) dropOldTombstones(ctx context.Context) error {
	onActive, activeErr := j.fetchOwn(ctx, []Side{j.active}, indexedFields)
	onPassive, passiveErr := j.fetchOwn(ctx, []Side{j.passive}, sizedFields)
	removed, err := j.fetchFolders(ctx, []Side{j.passive}, sizedFields, removedPattern)
	if err := errors.Join(activeErr, passiveErr, err); err != nil {
		return err
	}

	// The user may be changing the mailbox, so a tombstone has to be surplus on
	// both servers. It must also predate the recorded status of Expunged, since
	// a newer one may belong to a deletion that was in progress during the
	// push.
	surplus := [2]copies{}
	surplus[j.active], surplus[j.passive] = findSurplus(onActive), findSurplus(onPassive)
	servers := map[copyKey]int{}
	for _, m := range slices.Concat(surplus[Local], surplus[Peer]) {
		servers[m.key()]++
	}
	isRedundant := func(m message) bool { return servers[m.key()] == 2 && m.isBefore(j.last.Deleted[j.active]) }

	// A tombstone in RemovedFolder is redundant if the message is stored
	// elsewhere on the passive server.
	isStored := map[string]bool{} // by GUID
	for _, m := range onPassive {
		isStored[m.GUID] = true
	}

	// Save the checkpoint first. Until it's on disk, these tombstones are the
	// only evidence for what the last push did.
	if err := j.save(); err != nil {
		return err
	}
	for _, s := range []Side{j.active, j.passive} {
		now := maps.Clone(j.last.Folders[s])
		if err := j.destroyTombstones(ctx, s, now, surplus[s].filter(isRedundant)); err != nil {
			return err
		}
		j.last.setStatus(s, now)
	}
	if err := j.destroy(ctx, removed.filter(func(m message) bool { return isStored[m.GUID] })); err != nil {
		return err
	}

	j.last.recordTidy(len(surplus[j.passive].without(isRedundant)))
	return nil
}

// destroyTombstones destroys the given messages in server s's Expunged folder.
// It updates known, that server's status, so that the next job doesn't mistake
// this for a user's change. If anything else has happened to the folder in the
// meantime, known is left as it was.
func (j *job) destroyTombstones(ctx context.Context, s Side, known status, tombstones copies) error {
	if len(tombstones) == 0 {
		return nil
	}
	if err := j.destroy(ctx, tombstones); err != nil {
		return err
	}

	was := known.expunged()
	after, err := j.readStatus(ctx, s, j.Expunged)
	now := after.expunged()
	hasGainedNothing := now.GUID == was.GUID && now.UIDNext == was.UIDNext
	hasLostOnlyTombstones := now.Messages == was.Messages-number(len(tombstones))
	if hasGainedNothing && hasLostOnlyTombstones {
		known[now.Name] = now
	}
	return err
}

// destroy permanently deletes messages without leaving tombstones. Those on the
// passive server count toward its next purge.
func (j *job) destroy(ctx context.Context, messages copies) error {
	for _, q := range buildQueries(messages) {
		if err := j.on(q.side).Destroy(ctx, q.Query); err != nil {
			return err
		}
	}

	for _, m := range messages {
		if m.side == j.passive {
			j.last.addUnpurged(m.Size)
		}
	}
	return nil
}

// removedPattern matches RemovedFolder. Unlike the plain name, a pattern
// doesn't cause an error if the folder doesn't exist.
const removedPattern = dovecot.RemovedFolder + "*"
