package pair

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/mailbox"
)

// Two folders keep deleted mail: Expunged for the deletions of users, and RemovedFolder for those of doveadm.
//
// Expunged and RemovedFolder do not count for the quota, because deleting mail must always work. Without a limit of their own,
// one user could fill the disks of both servers there. So each of them may hold as much as the user's quota, and the
// service deletes the oldest messages beyond that, before it copies anything.

// keepTime is how long RemovedFolder keeps a message, and how long a mailbox that was archived stays.
const keepTime = 7 * 24 * time.Hour

// acceptedTime is how long a message stays after an administrator has accepted its loss.
const acceptedTime = 30 * 24 * time.Hour

// limitDeletedMail limits the active server's Expunged if it has grown, and returns the status of the folders afterwards.
func (a *account) limitDeletedMail(ctx context.Context, f folders) (folders, error) {
	now := f[a.active].findExpunged()
	if now.Messages == 0 || now.UIDNext == a.Folders[a.active].findExpunged().UIDNext {
		return f, nil
	}

	excess, err := a.findExcess(ctx, a.active, now.Name)
	if err != nil || len(excess) == 0 {
		return f, err
	}

	// Without its tombstone in Expunged, a deletion that is not copied yet would look like a lost file. So such tombstones stay.
	evidence, err := a.findEvidence(ctx)
	if err != nil {
		return f, err
	}

	if err := a.destroy(ctx, excess.without(func(m message) bool { return evidence[m.GUID] == m.UID })); err != nil {
		return f, err
	}
	return a.readFolders(ctx)
}

// findEvidence returns, by GUID, the UIDs in the active server's Expunged without which a deletion would look like a loss. These
// are the last new copies of the messages that the passive server has. So they need no more room than its mailbox.
func (a *account) findEvidence(ctx context.Context) (map[string]number, error) {
	deleted, err := a.fetchFolders(ctx, []side{a.active}, placeFields, a.pair.Expunged)
	onPassive, failure := a.fetchEverything(ctx, []side{a.passive}, placeFields)

	isOnPassive, evidence := map[string]bool{}, map[string]number{}
	for _, m := range onPassive {
		isOnPassive[m.GUID] = isOnPassive[m.GUID] || !m.isExpunged
	}
	for _, m := range deleted {
		if isOnPassive[m.GUID] && !m.isBefore(a.Deleted[a.active]) {
			evidence[m.GUID] = max(evidence[m.GUID], m.UID)
		}
	}
	return evidence, errors.Join(err, failure)
}

// limitRemovedMail limits RemovedFolder on each server where it has grown, after a push was recorded.
func (a *account) limitRemovedMail(ctx context.Context) error {
	for _, s := range bothSides {
		// a.Removed has the recorded status of RemovedFolder, and a.Limited its UIDNext when it was last limited.
		if a.Removed[s].UIDNext == a.Limited[s] {
			continue
		}

		excess, err := a.findExcess(ctx, s, removedPattern)
		excess = excess.with(func(m message) bool { return m.isBefore(a.Removed[s]) }) // later tombstones are evidence

		// Until the checkpoint is on the disk, these tombstones are the evidence for the last push.
		if err == nil && len(excess) > 0 {
			err = a.save()
		}
		if err == nil {
			err = a.destroy(ctx, excess)
		}
		if err != nil {
			return err
		}
		a.Limited[s] = a.Removed[s].UIDNext
	}
	return nil
}

// deleteExpired deletes, once a day, the hidden mail whose time is over, unless the mailbox is suspended.
func (a *account) deleteExpired(ctx context.Context) error {
	if a.isSuspended() || time.Since(a.ExpiredAt) < 24*time.Hour {
		return nil
	}

	// Each reseed has moved a damaged mailbox to another directory. Prune deletes these old directories.
	isArchiveExpired := a.Reseeds > 0 && time.Since(a.ReseededAt) > keepTime
	for _, s := range bothSides {
		var err error
		if a.hidden[s][dovecot.RemovedFolder].Messages > 0 {
			err = a.destroyOlder(ctx, s, removedPattern, keepTime)
		}
		if err == nil && a.Accepted > 0 {
			err = a.destroyOlder(ctx, s, acceptedPrefix+"*", acceptedTime)
		}
		if err == nil && isArchiveExpired {
			err = a.on(s).Prune(ctx)
		}
		if err != nil {
			return err
		}
	}

	if isArchiveExpired {
		a.Reseeds = 0
	}
	a.ExpiredAt = time.Now()
	return nil
}

// destroyOlder destroys the messages that have been in the folders of a pattern for longer than age.
func (a *account) destroyOlder(ctx context.Context, s side, pattern string, age time.Duration) error {
	return a.on(s).Destroy(ctx, mailbox.InFolders(pattern).SavedBefore(age))
}

// findExcess returns the oldest messages of a folder, without which the rest fits into the user's quota.
func (a *account) findExcess(ctx context.Context, s side, name string) (copies, error) {
	if !a.pair.HasQuota {
		return nil, nil
	}
	room, err := a.on(s).ReadQuota(ctx)
	if err != nil || room == mailbox.Unlimited {
		return nil, err
	}

	// Fill the quota from the newest message backwards.
	all, err := a.fetchFolders(ctx, []side{s}, sizedFields, name)
	for i, m := range slices.Backward(all) {
		if room -= m.Size; room < 0 {
			return all[:i+1], nil
		}
	}
	return nil, err
}
