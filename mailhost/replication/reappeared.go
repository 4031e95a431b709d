package replication

import (
	"context"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// If a delivery takes a UID that a merge has planned to use, "doveadm sync" renumbers the message: it copies the message within its
// folder, and removes the original. In a Maildir the original file stays, and reappears with a further UID.
//
// A user's COPY within one folder also makes two copies with one GUID, and those must stay. But only the renumbering leaves a
// tombstone in RemovedFolder. So we remove one copy for each tombstone of the run that nothing else explains.

// removeReappeared moves such duplicates to Expunged. before has the messages, and removed the status of the active server's
// RemovedFolder, from before the run.
func (j *job) removeReappeared(ctx context.Context, before copies, removed folder) error {
	active := []Side{j.active}
	tombstones, err := j.fetchFolders(ctx, active, placeFields, removedPattern)
	tombstones = tombstones.without(func(m message) bool { return m.isBefore(removed) })
	if err != nil || len(tombstones) == 0 {
		return err
	}
	if path, err := j.on(j.active).FindPath(ctx, mailbox.MailPath, "INBOX"); err != nil || (doveadm.Location{Mail: path}).IsDbox() {
		return err
	}

	// The files reappear when Dovecot reads the directories.
	if err := j.on(j.active).Rescan(ctx); err != nil {
		return err
	}
	after, err := j.fetchOwn(ctx, active, placeFields)
	if err != nil {
		return err
	}

	before = before.with(func(m message) bool { return m.side == j.active })
	return j.takeSteps(ctx, findReappeared(before, after, tombstones))
}

// findReappeared returns the steps that remove the duplicates, given the messages of one server and the tombstones of the run.
func findReappeared(before, after, tombstones copies) (steps []step) {
	renumbered := map[string]int{} // by GUID
	for _, m := range tombstones {
		renumbered[m.GUID]++
	}

	// A copy that has left its place explains a tombstone, because the run has replicated its move or deletion.
	isNew := map[place]bool{}
	for _, m := range after {
		isNew[m.place()] = true
	}
	for _, m := range before {
		if !isNew[m.place()] {
			renumbered[m.GUID]--
		}
		delete(isNew, m.place())
	}

	// Each renumbering has made two new copies, so at least half of them stay.
	fresh := after.with(func(m message) bool { return isNew[m.place()] && m.isVisible() })
	for _, same := range fresh.sortInto(func(m message) string { return m.FolderGUID + m.GUID }) {
		if count := min(renumbered[same[0].GUID], len(same)/2); count > 0 {
			renumbered[same[0].GUID] -= count
			steps = append(steps, step{keeper: same[:1], loser: same[len(same)-count:]})
		}
	}
	return steps
}
