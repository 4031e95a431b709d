package pair

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"mailraft/internal/mail"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/mailbox"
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
func (a *account) dropNewTombstones(ctx context.Context, now status) error {
	was := a.Folders[a.active].byGUID()
	hasGrown := func(f folder) bool { return f.UIDNext > max(was[f.GUID].UIDNext, 1) }
	if a.Folders[a.active] == nil || !hasGrown(now.findExpunged()) {
		return nil
	}

	// List the messages that have come into any folder since the last push.
	var fresh copies
	for _, name := range now.listNames() {
		if f := now[name]; hasGrown(f) {
			uids := fmt.Sprintf("%d:%d", max(was[f.GUID].UIDNext, 1), f.UIDNext-1)
			some, err := a.fetch(ctx, []side{a.active}, placeFields, mailbox.InFolders(name).WithUIDs(uids))
			if err != nil {
				return err
			}
			// The name may lead to other folders by now, whose messages with these UIDs are not new.
			fresh = append(fresh, some.with(func(m message) bool { return m.FolderGUID == f.GUID })...)
		}
	}
	return a.destroyTombstones(ctx, a.active, now, findSurplus(fresh))
}

// dropExpired destroys the deleted mail of the passive server that has left the active server's Expunged, and updates f. Otherwise
// doveadm would keep it for another week, in a folder where it looks like mail that the active server has lost.
func (a *account) dropExpired(ctx context.Context, f folders) error {
	source, copied := f[a.active].findExpunged(), f[a.passive].findExpunged()
	hasShrunk := source.countLeftSince(copied) > 0 || a.NeedsMerge
	hasCopies := copied.Messages != 0 && source.GUID == copied.GUID
	if !hasCopies || !hasShrunk {
		return nil
	}

	both, err := a.fetchFolders(ctx, bothSides, sizedFields, source.Name)
	if err != nil {
		return err
	}

	isOnActive := map[place]bool{}
	for _, m := range both {
		isOnActive[m.place()] = isOnActive[m.place()] || m.side == a.active
	}

	// Before a merge, the passive server also has deletions that the active one has never had. These must stay, so a copy can count
	// as expired only if it is older than a.Folders, the status at the last push.
	wasCopied := func(m message) bool { return !a.NeedsMerge || m.isBefore(a.Folders[a.passive].findExpunged()) }
	expired := both.with(func(m message) bool { return !isOnActive[m.place()] && wasCopied(m) })
	return a.destroyTombstones(ctx, a.passive, f[a.passive], expired)
}

// tidy destroys the surplus tombstones on both servers after a push was recorded. With isThorough, it does not wait for more of them.
func (a *account) tidy(ctx context.Context, isThorough bool) error {
	hasCopies := a.Removed[a.passive].Messages+a.Folders[a.passive].findExpunged().Messages > 0
	cannotWait := hasCopies && isThorough
	if cannotWait || a.isTidyingDue() {
		if err := a.dropOldTombstones(ctx); err != nil {
			return err
		}
	}

	// An mdbox frees the space only in a purge. The passive mailbox is complete also if that fails, and the next push tries again.
	threshold := purgeMin + a.Folders[a.passive].countMessages()*purgePerMessage
	isDailyPurge := a.Unpurged > 0 && a.ReadAt.Equal(a.began) // this job has done the daily reading
	isWorthwhile := a.Unpurged >= threshold || isDailyPurge
	if a.pair.Format == "maildir" || !isWorthwhile {
		return nil
	}
	if err := a.on(a.passive).Purge(ctx); err != nil {
		a.pair.Logger.Warn("cannot free the disk space of deleted mail on the passive server, will retry", "mailbox", a.user, "error", err)
		return nil
	}
	a.Unpurged = 0
	return nil
}

// isTidyingDue reports whether the tombstones that the passive server has gathered since its last tidying (a.Untidied) are worth a
// listing of all its messages.
func (a *account) isTidyingDue() bool {
	return a.Untidied*tidyCost > a.Folders[a.passive].countMessages()
}

// dropOldTombstones destroys the tombstones that the checkpoint has made needless. It also destroys the tombstones in the passive server's
// RemovedFolder of messages that this server still has elsewhere.
func (a *account) dropOldTombstones(ctx context.Context) error {
	onActive, activeErr := a.fetchOwn(ctx, []side{a.active}, placeFields)
	onPassive, passiveErr := a.fetchOwn(ctx, []side{a.passive}, sizedFields)
	removed, err := a.fetchFolders(ctx, []side{a.passive}, sizedFields, removedPattern)
	if err := errors.Join(activeErr, passiveErr, err); err != nil {
		return err
	}

	// A tombstone must be surplus on both servers, because the user goes on working. It must also be older than a.Deleted, the recorded
	// status of Expunged, because a later one may belong to a deletion that was under way during the push.
	surplus := [2]copies{}
	surplus[a.active], surplus[a.passive] = findSurplus(onActive), findSurplus(onPassive)
	servers := map[place]int{}
	for _, m := range slices.Concat(surplus[local], surplus[peer]) {
		servers[m.place()]++
	}
	isNeedless := func(m message) bool { return servers[m.place()] == 2 && m.isBefore(a.Deleted[a.active]) }

	// A tombstone in RemovedFolder is needless if the passive server has the message elsewhere.
	isStored := map[string]bool{} // by GUID
	for _, m := range onPassive {
		isStored[m.GUID] = true
	}

	// Until the checkpoint is on the disk, these tombstones are the evidence for the last push.
	if err := a.save(); err != nil {
		return err
	}
	for _, s := range []side{a.active, a.passive} {
		a.Folders[s] = maps.Clone(a.Folders[s]) // the round reads the last checkpoint meanwhile
		if err := a.destroyTombstones(ctx, s, a.Folders[s], surplus[s].with(isNeedless)); err != nil {
			return err
		}
	}
	if err := a.destroy(ctx, removed.with(func(m message) bool { return isStored[m.GUID] })); err != nil {
		return err
	}

	a.Untidied = number(len(surplus[a.passive].without(isNeedless)))
	return nil
}

// destroyTombstones destroys messages in the Expunged of a server. It updates known, the status of that server, unless something
// else has happened to the folder since. So the next round does not take our own work for a change.
func (a *account) destroyTombstones(ctx context.Context, s side, known status, tombstones copies) error {
	if len(tombstones) == 0 {
		return nil
	}
	if err := a.destroy(ctx, tombstones); err != nil {
		return err
	}

	was := known.findExpunged()
	after, err := a.readStatus(ctx, s, a.pair.Expunged)
	now := after.findExpunged()
	hasGainedNothing := now.GUID == was.GUID && now.UIDNext == was.UIDNext
	hasLostOnlyTombstones := now.Messages == was.Messages-number(len(tombstones))
	if hasGainedNothing && hasLostOnlyTombstones {
		known[now.Name] = now
	}
	return err
}

// destroy removes messages without keeping a tombstone.
func (a *account) destroy(ctx context.Context, messages copies) error {
	for _, q := range buildQueries(messages) {
		if err := a.on(q.side).Destroy(ctx, q.Query); err != nil {
			return err
		}
	}

	for _, m := range messages {
		if m.side == a.passive {
			a.Unpurged += m.Size
		}
	}
	return nil
}

// removedPattern matches RemovedFolder. Unlike the name, it causes no error if the folder does not exist.
const removedPattern = dovecot.RemovedFolder + "*"
