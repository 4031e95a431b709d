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

// Each move leaves a tombstone: a copy of the message in Expunged. On the active server that costs nothing, because the copies share
// one file. But the passive server gets each copy anew, and keeps the old file in RemovedFolder too. So the service destroys the
// tombstones that nothing needs, and the passive server needs about as much disk as the active one.
//
// Invariant: a tombstone is destroyed only if its server has another copy of the message, and if it is no longer evidence. Either a
// new copy proves the move as well, or a recorded push has carried the move to the passive server.
//
// A push copies the changes of the active mailbox, and is recorded once it is verified. Evidence is a tombstone without which the rules
// of damage.go would take a move or a deletion for a lost file.

const (
	// tidyCost is the number of messages that may be listed for each one that a push has removed. So a small mailbox is tidied
	// after each move, and one of 50,000 messages after 250.
	tidyCost = 200

	// A purge rewrites whole files of an mdbox, so it waits until it frees purgeMin bytes, and purgePerMessage for each message.
	purgeMin, purgePerMessage = 256 << 10, 1 << 10
)

// findSurplus returns the tombstones among the messages of one server that have another copy in a folder, or a later one in
// Expunged. The deletion of that copy leaves a tombstone of its own. Deduplicated messages are evidence for later merges, and stay.
func findSurplus(all copies) copies {
	isTombstone := func(m message) bool { return m.isExpunged && !m.hasFlag(mail.DuplicateKeyword) }
	isShown, lastTombstone := map[string]bool{}, map[string]number{} // by GUID
	for _, m := range all {
		if m.isInFolder() {
			isShown[m.GUID] = true
		}
		if isTombstone(m) {
			lastTombstone[m.GUID] = max(lastTombstone[m.GUID], m.UID)
		}
	}

	hasOtherCopy := func(m message) bool { return isShown[m.GUID] || m.UID < lastTombstone[m.GUID] }
	return all.with(isTombstone).with(hasOtherCopy)
}

// dropNewTombstones destroys the tombstones of the latest moves before a push transfers them. It updates now, the active server's status.
func (j *job) dropNewTombstones(ctx context.Context, now status) error {
	was := j.last.Folders[j.active].byGUID()
	hasGrown := func(f folder) bool { return f.UIDNext > max(was[f.GUID].UIDNext, 1) }
	if j.last.Folders[j.active] == nil || !hasGrown(now.findExpunged()) {
		return nil
	}

	// List the messages that have come into any folder since the last push.
	var fresh copies
	for _, name := range now.listNames() {
		if f := now[name]; hasGrown(f) {
			uids := fmt.Sprintf("%d:%d", max(was[f.GUID].UIDNext, 1), f.UIDNext-1)
			some, err := j.fetch(ctx, []Side{j.active}, placeFields, mailbox.InFolders(name).WithUIDs(uids))
			if err != nil {
				return err
			}
			// The name may lead to other folders by now, whose messages with these UIDs are not new.
			fresh = append(fresh, some.with(func(m message) bool { return m.FolderGUID == f.GUID })...)
		}
	}
	return j.destroyTombstones(ctx, j.active, now, findSurplus(fresh))
}

// dropExpiredTombstones destroys the deleted mail of the passive server that has left the active server's Expunged, and updates f.
// Otherwise doveadm would keep it for another week, in a folder where it looks like mail that the active server has lost.
func (j *job) dropExpiredTombstones(ctx context.Context, f folders) error {
	source, copied := f[j.active].findExpunged(), f[j.passive].findExpunged()
	hasShrunk := source.countLeftSince(copied) > 0 || j.last.NeedsMerge
	hasCopies := copied.Messages != 0 && source.GUID == copied.GUID
	if !hasCopies || !hasShrunk {
		return nil
	}

	both, err := j.fetchFolders(ctx, BothSides, sizedFields, source.Name)
	if err != nil {
		return err
	}

	isOnActive := map[place]bool{}
	for _, m := range both {
		isOnActive[m.place()] = isOnActive[m.place()] || m.side == j.active
	}

	// Before a merge, the passive server also has deletions that the active one has never had. These must stay, so a copy can count
	// as expired only if it is older than j.last.Folders, the status at the last push.
	wasCopied := func(m message) bool {
		return !j.last.NeedsMerge || m.isBefore(j.last.Folders[j.passive].findExpunged())
	}
	expired := both.with(func(m message) bool { return !isOnActive[m.place()] && wasCopied(m) })
	return j.destroyTombstones(ctx, j.passive, f[j.passive], expired)
}

// tidy destroys the surplus tombstones on both servers after a push was recorded. With isThorough, it does not wait for more of them.
func (j *job) tidy(ctx context.Context, isThorough bool) error {
	hasCopies := j.last.Removed[j.passive].Messages+j.last.Folders[j.passive].findExpunged().Messages > 0
	if hasCopies && isThorough {
		j.last.demandTidying(j.passive)
	}

	hasHalfMove := j.last.Unfinished.isTo(j.passive) // its evidence is in RemovedFolder, and another push follows
	if j.isTidyingDue() && !hasHalfMove {
		if err := j.dropOldTombstones(ctx); err != nil {
			return err
		}
	}

	// An mdbox frees the space only in a purge. The passive mailbox is complete also if that fails, and the next push tries again.
	threshold := purgeMin + j.last.Folders[j.passive].countMessages()*purgePerMessage
	isDailyPurge := j.last.Unpurged > 0 && j.last.ReadAt.Equal(j.Began) // this job has done the daily reading
	isWorthwhile := j.last.Unpurged >= threshold || isDailyPurge
	if j.Format == "maildir" || !isWorthwhile {
		return nil
	}
	if err := j.on(j.passive).Purge(ctx); err != nil {
		j.Logger.Warn("cannot purge deleted mail on the passive server, will retry", "mailbox", j.user, "error", err)
		return nil
	}
	j.last.notePurge()
	return nil
}

// isTidyingDue reports whether the tombstones that the passive server has gathered since its last tidying (j.last.Untidied) are worth a
// listing of all its messages.
func (j *job) isTidyingDue() bool {
	return j.last.Untidied*tidyCost > j.last.Folders[j.passive].countMessages()
}

// dropOldTombstones destroys the tombstones that the checkpoint has made needless. It also destroys the tombstones in the passive server's
// RemovedFolder of messages that this server still has elsewhere.
func (j *job) dropOldTombstones(ctx context.Context) error {
	onActive, activeErr := j.fetchOwn(ctx, []Side{j.active}, placeFields)
	onPassive, passiveErr := j.fetchOwn(ctx, []Side{j.passive}, sizedFields)
	removed, err := j.fetchFolders(ctx, []Side{j.passive}, sizedFields, removedPattern)
	if err := errors.Join(activeErr, passiveErr, err); err != nil {
		return err
	}

	// A tombstone must be surplus on both servers, because the user goes on working. It must also be older than the recorded
	// status of Expunged, because a later one may belong to a deletion that was under way during the push.
	surplus := [2]copies{}
	surplus[j.active], surplus[j.passive] = findSurplus(onActive), findSurplus(onPassive)
	servers := map[place]int{}
	for _, m := range slices.Concat(surplus[Local], surplus[Peer]) {
		servers[m.place()]++
	}
	isNeedless := func(m message) bool { return servers[m.place()] == 2 && m.isBefore(j.last.Deleted[j.active]) }

	// A tombstone in RemovedFolder is needless if the passive server has the message elsewhere.
	isStored := map[string]bool{} // by GUID
	for _, m := range onPassive {
		isStored[m.GUID] = true
	}

	// Until the checkpoint is on the disk, these tombstones are the evidence for the last push.
	if err := j.save(); err != nil {
		return err
	}
	for _, s := range []Side{j.active, j.passive} {
		now := maps.Clone(j.last.Folders[s])
		if err := j.destroyTombstones(ctx, s, now, surplus[s].with(isNeedless)); err != nil {
			return err
		}
		j.last.setStatus(s, now)
	}
	if err := j.destroy(ctx, removed.with(func(m message) bool { return isStored[m.GUID] })); err != nil {
		return err
	}

	j.last.noteTidied(len(surplus[j.passive].without(isNeedless)))
	return nil
}

// destroyTombstones destroys messages in the Expunged of a server. It updates known, the status of that server, unless something
// else has happened to the folder since. So the next job does not take our own work for a change.
func (j *job) destroyTombstones(ctx context.Context, s Side, known status, tombstones copies) error {
	if len(tombstones) == 0 {
		return nil
	}
	if err := j.destroy(ctx, tombstones); err != nil {
		return err
	}

	was := known.findExpunged()
	after, err := j.readStatus(ctx, s, j.Expunged)
	now := after.findExpunged()
	hasGainedNothing := now.GUID == was.GUID && now.UIDNext == was.UIDNext
	hasLostOnlyTombstones := now.Messages == was.Messages-number(len(tombstones))
	if hasGainedNothing && hasLostOnlyTombstones {
		known[now.Name] = now
	}
	return err
}

// destroy removes messages without keeping a tombstone.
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

// removedPattern matches RemovedFolder. Unlike the name, it causes no error if the folder does not exist.
const removedPattern = dovecot.RemovedFolder + "*"
