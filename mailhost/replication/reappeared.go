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
// yet another UID.
//
// An IMAP COPY within a folder also produces two messages with the same GUID,
// and we must keep those. Only renumbering leaves a tombstone in RemovedFolder,
// so we remove one copy for each new tombstone that has no other explanation.

// removeReappeared moves duplicates caused by renumbering to the active
// server's Expunged folder. before lists the messages before the sync, and
// removed is the status of the active server's RemovedFolder at that time.
func (j *job) removeReappeared(ctx context.Context, before copies, removed folder) error {
	active := []Side{j.active}
	tombstones, err := j.fetchFolders(ctx, active, indexedFields, removedPattern)
	tombstones = tombstones.without(func(m message) bool { return m.isBefore(removed) })
	if err != nil || len(tombstones) == 0 {
		return err
	}
	if path, err := j.on(j.active).LookupPath(ctx, mailbox.MailPath, "INBOX"); err != nil || (doveadm.Location{Mail: path}).IsDbox() {
		return err
	}

	// The leftover files only show up once Dovecot rescans its directories.
	if err := j.on(j.active).Rescan(ctx); err != nil {
		return err
	}
	after, err := j.fetchOwn(ctx, active, indexedFields)
	if err != nil {
		return err
	}

	before = before.filter(func(m message) bool { return m.side == j.active })
	return j.applySteps(ctx, findReappeared(before, after, tombstones))
}

// findReappeared returns the steps that remove the duplicates. before and after
// list one server's messages before and after the sync, and tombstones lists
// what the sync added to its RemovedFolder.
func findReappeared(before, after, tombstones copies) (steps []step) {
	renumbered := map[string]int{} // unexplained tombstones, by GUID
	for _, m := range tombstones {
		renumbered[m.GUID]++
	}

	// Discount tombstones for messages that have left their old place. In those
	// cases, the sync simply replicated a move or deletion.
	isNew := map[copyKey]bool{}
	for _, m := range after {
		isNew[m.key()] = true
	}
	for _, m := range before {
		if !isNew[m.key()] {
			renumbered[m.GUID]--
		}
		delete(isNew, m.key())
	}

	// Each renumbering creates two new copies, so never remove more than half.
	fresh := after.filter(func(m message) bool { return isNew[m.key()] && m.isVisible() })
	for _, same := range fresh.groupBy(func(m message) string { return m.FolderGUID + m.GUID }) {
		if count := min(renumbered[same[0].GUID], len(same)/2); count > 0 {
			renumbered[same[0].GUID] -= count
			steps = append(steps, step{keeper: same[:1], loser: same[len(same)-count:]})
		}
	}
	return steps
}
