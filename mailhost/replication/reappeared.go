package replication

import (
	"context"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// This file cleans up duplicates that a merge can create in a Maildir. If a
// delivery takes a UID that the merge was going to use, "doveadm sync"
// renumbers the message by copying it within its folder and removing the
// original. The original file is left behind, however, and later reappears with
// yet another UID. For example, UID 7 is renumbered to 9 and then comes back as
// 10, so the user sees the message twice.
//
// An IMAP COPY within a folder also produces two messages with the same GUID,
// and we must keep those. Only renumbering leaves a tombstone in RemovedFolder,
// so we remove one copy for each new tombstone that has no other explanation.

// removeReappeared runs after a merge's two-way sync, and moves the active
// server's duplicates from renumbering to its Expunged folder. before lists the
// copies in the user's own folders on both servers before the sync, and
// removedBefore is the status of the active server's RemovedFolder at that
// time.
func (j *job) removeReappeared(ctx context.Context, before copies, removedBefore folder) error {
	active := []Side{j.active}
	tombstones, err := j.fetchFolders(ctx, active, indexedFields, removedFolderPattern)
	tombstones = tombstones.without(func(m message) bool { return m.wasAlreadyIn(removedBefore) })
	if err != nil || len(tombstones) == 0 {
		return err
	}
	// Only Maildir is affected.
	if path, err := j.clientOn(j.active).LookupPath(ctx, mailbox.MailPath, "INBOX"); err != nil || (doveadm.Location{Mail: path}).IsDbox() {
		return err
	}

	// The leftover files only show up once Dovecot rescans its directories.
	if err := j.clientOn(j.active).Rescan(ctx); err != nil {
		return err
	}
	after, err := j.fetchOwnFolders(ctx, active, indexedFields)
	if err != nil {
		return err
	}

	before = before.filter(func(m message) bool { return m.side == j.active })
	return j.applySteps(ctx, findReappeared(before, after, tombstones))
}

// findReappeared returns the deduplication steps that remove the duplicates.
// before and after list one server's messages before and after the sync, and
// tombstones lists what the sync added to its RemovedFolder.
func findReappeared(before, after, tombstones copies) (steps []step) {
	renumbered := map[string]int{} // unexplained tombstones, by GUID
	for _, m := range tombstones {
		renumbered[m.GUID]++
	}

	// isNew starts as the set of all copies in after, and ends up with only
	// those that the sync added. A key includes the UID, so a renumbered copy
	// counts as new.
	isNew := map[copyKey]bool{}
	for _, m := range after {
		isNew[m.key()] = true
	}
	for _, m := range before {
		// If m isn't in after, the sync replicated a move or deletion, which
		// explains one tombstone. We assume that m wasn't renumbered, since
		// that happens to messages that arrive during the sync.
		if !isNew[m.key()] {
			renumbered[m.GUID]--
		}
		delete(isNew, m.key())
	}

	// Group the new copies by folder and message, ignoring tombstones and
	// copies flagged \Deleted. Each renumbering creates two, the renumbered
	// copy and the reappeared original, so never remove more than half of a
	// group. The copies listed last are the ones removed.
	added := after.filter(func(m message) bool { return isNew[m.key()] && m.isVisible() })
	for _, group := range added.groupBy(func(m message) string { return m.FolderGUID + m.GUID }) {
		if count := min(renumbered[group[0].GUID], len(group)/2); count > 0 {
			renumbered[group[0].GUID] -= count
			steps = append(steps, step{keeper: group[:1], loser: group[len(group)-count:]})
		}
	}
	return steps
}
