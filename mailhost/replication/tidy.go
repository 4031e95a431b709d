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
// need much more disk space than the active one. Every move leaves a tombstone
// in Expunged. That's free on the active server, where the copies share a file,
// but the passive server stores each one separately. It also gets a second
// tombstone, in RemovedFolder, when the push removes the message from its old
// folder.
//
// Tombstones are also evidence: without them, our check for lost mail
// (damage.go) would mistake a move or deletion for a lost file. So we only
// destroy a tombstone if it's superseded, meaning that its server has another
// copy of the message, and one of the following holds:
//
//   - The other copy was added since the last push, so it proves the move by
//     itself (dropMoveTombstones, before each push).
//   - A recorded push has already replicated the move (dropOldTombstones, after
//     some pushes).
//
// Separately, before each push or merge, dropExpiredTombstones destroys the
// passive copies of tombstones that the active server has expired.

const (
	// listedPerTombstone limits the cost of tidying, which has to list the
	// whole mailbox. It's the number of messages that we're willing to list for
	// each new tombstone on the passive server. A small mailbox is tidied after
	// every move, and one with 50,000 messages after about 250 moves.
	listedPerTombstone = 200

	// Dovecot's mdbox format only frees the space of destroyed mail in a purge,
	// which rewrites entire files. We therefore wait until a purge would free
	// minPurge bytes, plus purgePerMessage bytes per message in the mailbox.
	minPurge, purgePerMessage = 256 << 10, 1 << 10
)

// findSuperseded takes one server's messages and returns the tombstones that
// have another copy, either in a user folder or later in Expunged. If the user
// deletes that copy, it will leave its own tombstone. Messages removed by
// deduplication are never returned, because later merges need them as evidence.
func findSuperseded(all copies) copies {
	isTombstone := func(m message) bool { return m.isExpunged && !m.hasFlag(mail.DuplicateKeyword) }
	hasLiveCopy, lastTombstone := map[string]bool{}, map[string]number{} // by GUID
	for _, m := range all {
		if m.isLive() {
			hasLiveCopy[m.GUID] = true
		}
		if isTombstone(m) {
			lastTombstone[m.GUID] = max(lastTombstone[m.GUID], m.UID)
		}
	}

	hasOtherCopy := func(m message) bool { return hasLiveCopy[m.GUID] || m.UID < lastTombstone[m.GUID] }
	return all.filter(isTombstone).filter(hasOtherCopy)
}

// dropMoveTombstones destroys the tombstones left by moves since the last push,
// so that they aren't transferred. now is the active server's status, and is
// updated in place.
func (j *job) dropMoveTombstones(ctx context.Context, now status) error {
	// There's nothing to do unless Expunged has grown since the last push. UIDs
	// start at 1, and a new folder has no recorded UIDNext.
	atLastPush := j.checkpoint.Folders[j.active].byGUID()
	hasGrown := func(f folder) bool { return f.UIDNext > max(atLastPush[f.GUID].UIDNext, 1) }
	if j.checkpoint.Folders[j.active] == nil || !hasGrown(now.expunged()) {
		return nil
	}

	// List the messages added to each folder since the last push.
	var fresh copies
	for _, name := range now.names() {
		if f := now[name]; hasGrown(f) {
			uids := fmt.Sprintf("%d:%d", max(atLastPush[f.GUID].UIDNext, 1), f.UIDNext-1)
			listed, err := j.fetch(ctx, []Side{j.active}, indexedFields, mailbox.InFolders(name).WithUIDs(uids))
			if err != nil {
				return err
			}
			// The name may now refer to a different folder, in which these UIDs
			// aren't new.
			fresh = append(fresh, listed.filter(func(m message) bool { return m.FolderGUID == f.GUID })...)
		}
	}
	return j.destroyTombstones(ctx, j.active, now, findSuperseded(fresh))
}

// dropExpiredTombstones destroys passive tombstones that are no longer in the
// active server's Expunged folder, and updates the passive server's entry in
// statuses. If we left this to doveadm, it would keep them for another week in
// RemovedFolder, where they'd look like mail that the active server has lost.
func (j *job) dropExpiredTombstones(ctx context.Context, statuses statusBySide) error {
	onActive, onPassive := statuses[j.active].expunged(), statuses[j.passive].expunged()
	// Only list the messages if a tombstone may have left the active folder.
	// The passive folder is a replica, so its counters normally show what the
	// active folder used to hold. If a merge is due, both may have changed, and
	// the counters prove nothing. Nor do they after a UID bump or an expunge on
	// the passive server.
	wasExpunged := onPassive.countDepartedSince(j.checkpoint.Folders[j.passive].expunged()) > 0
	isReplicaChanged := j.checkpoint.NeedsMerge || onPassive.UIDNext > onActive.UIDNext || wasExpunged
	mayHaveShrunk := onActive.countDepartedSince(onPassive) > 0 || isReplicaChanged
	hasPassiveReplica := onPassive.Messages != 0 && onActive.GUID == onPassive.GUID
	if !hasPassiveReplica || !mayHaveShrunk {
		return nil
	}

	both, err := j.fetchFolders(ctx, BothSides, sizedFields, onActive.Name)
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
		return !j.checkpoint.NeedsMerge || m.wasAlreadyIn(j.checkpoint.Folders[j.passive].expunged())
	}
	// Every message on the active server is in isOnActive, so this leaves only
	// passive ones.
	expired := both.filter(func(m message) bool { return !isOnActive[m.key()] && wasCopied(m) })
	if err := j.noteDeleted(expired); err != nil {
		return err
	}
	return j.destroyTombstones(ctx, j.passive, statuses[j.passive], expired)
}

// tidy destroys redundant tombstones on both servers, and reclaims their space
// on the passive one. Call it after recording a push. Unless force is set, it
// waits until enough tombstones have accumulated (see isTidyingDue). A failure
// is only logged.
func (j *job) tidy(ctx context.Context, force bool) {
	// forceTidy makes the request carry over to a later push if we can't tidy now.
	hasTombstones := j.checkpoint.RemovedStatus[j.passive].Messages+j.checkpoint.Folders[j.passive].expunged().Messages > 0
	if hasTombstones && force {
		j.checkpoint.forceTidy(j.passive)
	}

	// An unfinished push may have removed a moved message from its old folder
	// without adding it to the new one. A tombstone may be needed to restore
	// the message, so wait for the next push.
	hasPartialMove := j.checkpoint.UnfinishedPush.isTo(j.passive)
	if j.isTidyingDue() && !hasPartialMove {
		if err := j.dropOldTombstones(ctx); err != nil {
			j.warnOnError(ctx, tidyWarning, err)
			j.checkpoint.recordTidy(0) // leave them to the daily scan, or every round would start a job
		}
	}

	// Purge at the threshold, or if this job did the daily scan.
	threshold := minPurge + j.checkpoint.Folders[j.passive].countMessages()*purgePerMessage
	isDailyPurge := j.checkpoint.Unpurged > 0 && j.checkpoint.ScannedAt.Equal(j.Began)
	isWorthwhile := j.checkpoint.Unpurged >= threshold || isDailyPurge
	if j.Format == "maildir" || !isWorthwhile {
		return
	}
	if err := j.clientOn(j.passive).Purge(ctx); err != nil {
		j.warnOnError(ctx, "cannot purge deleted mail on the passive server, will retry", err)
		return
	}
	j.checkpoint.recordPurge()
}

const tidyWarning = "cannot remove redundant copies of moved mail, will retry"

// isTidyingDue reports whether the passive server has accumulated enough
// tombstones to justify listing all of its messages.
func (j *job) isTidyingDue() bool {
	return j.checkpoint.Untidied*listedPerTombstone > j.checkpoint.Folders[j.passive].countMessages()
}

// dropOldTombstones destroys the tombstones of moves that a recorded push has
// replicated. It also removes messages from the passive server's RemovedFolder
// if that server has another copy.
func (j *job) dropOldTombstones(ctx context.Context) error {
	// We only need sizes on the passive server, where they count toward a purge.
	onActive, activeErr := j.fetchOwnFolders(ctx, []Side{j.active}, indexedFields)
	onPassive, passiveErr := j.fetchOwnFolders(ctx, []Side{j.passive}, sizedFields)
	removed, err := j.fetchFolders(ctx, []Side{j.passive}, sizedFields, removedFolderPattern)
	if err := errors.Join(activeErr, passiveErr, err); err != nil {
		return err
	}

	// The user may be changing the mailbox, so a tombstone has to be superseded on
	// both servers.
	superseded := [2]copies{}
	superseded[j.active], superseded[j.passive] = findSuperseded(onActive), findSuperseded(onPassive)
	serverCount := map[copyKey]int{}
	for _, m := range slices.Concat(superseded[Local], superseded[Peer]) {
		serverCount[m.key()]++
	}
	// Keep any tombstone that was added after the ExpungedStatus snapshot. It
	// may belong to a deletion that was still in progress during the push,
	// which the next job would then mistake for lost mail. wasAlreadyIn goes by
	// folder GUID and UID, so the active server's snapshot also works for the
	// passive copy.
	isRedundant := func(m message) bool {
		return serverCount[m.key()] == 2 && m.wasAlreadyIn(j.checkpoint.ExpungedStatus[j.active])
	}

	isStoredGUID := map[string]bool{}
	for _, m := range onPassive {
		isStoredGUID[m.GUID] = true
	}

	// Save the checkpoint first. Until it's on disk, these tombstones are the
	// only evidence for what the last push did.
	if err := j.save(); err != nil {
		return err
	}
	for _, s := range []Side{j.active, j.passive} {
		now := maps.Clone(j.checkpoint.Folders[s])
		if err := j.destroyTombstones(ctx, s, now, superseded[s].filter(isRedundant)); err != nil {
			return err
		}
		j.checkpoint.setStatus(s, now)
	}
	// A tombstone in RemovedFolder is redundant if the message is stored
	// elsewhere on the passive server.
	if err := j.destroy(ctx, removed.filter(func(m message) bool { return isStoredGUID[m.GUID] })); err != nil {
		return err
	}

	// The superseded tombstones that we had to keep count toward the next tidying.
	j.checkpoint.recordTidy(len(superseded[j.passive].without(isRedundant)))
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
	// After an error, the status is empty and fails the checks below.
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
		if err := j.clientOn(q.side).Destroy(ctx, q.Query); err != nil {
			return err
		}
	}

	for _, m := range messages {
		if m.side == j.passive {
			j.checkpoint.addUnpurged(m.Size)
		}
	}
	return nil
}

// removedFolderPattern matches RemovedFolder. Unlike the plain name, a pattern
// doesn't cause an error if the folder doesn't exist.
const removedFolderPattern = dovecot.RemovedFolder + "*"
