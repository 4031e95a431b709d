package replication

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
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
func (j *job) limitDeletedMail(ctx context.Context, f folders) (folders, error) {
	now := f[j.active].findExpunged()
	if now.Messages == 0 || now.UIDNext == j.last.Folders[j.active].findExpunged().UIDNext {
		return f, nil
	}

	excess, err := j.findOverQuota(ctx, j.active, now.Name)
	if err != nil || len(excess) == 0 {
		return f, err
	}

	// Without its tombstone in Expunged, a deletion that is not copied yet would look like a lost file. So such tombstones stay.
	evidence, err := j.findDeletionEvidence(ctx)
	if err != nil {
		return f, err
	}

	if err := j.destroy(ctx, excess.without(func(m message) bool { return evidence[m.GUID] == m.UID })); err != nil {
		return f, err
	}
	return j.readFolders(ctx)
}

// findDeletionEvidence returns, by GUID, the UIDs in the active server's Expunged without which a deletion would look like a loss. These
// are the last new copies of the messages that the passive server has. So they need no more room than its mailbox.
func (j *job) findDeletionEvidence(ctx context.Context) (map[string]number, error) {
	deleted, err := j.fetchFolders(ctx, []Side{j.active}, placeFields, j.Expunged)
	onPassive, failure := j.fetchEverything(ctx, []Side{j.passive}, placeFields)

	isOnPassive, evidence := map[string]bool{}, map[string]number{}
	for _, m := range onPassive {
		isOnPassive[m.GUID] = isOnPassive[m.GUID] || !m.isExpunged
	}
	for _, m := range deleted {
		if isOnPassive[m.GUID] && !m.isBefore(j.last.Deleted[j.active]) {
			evidence[m.GUID] = max(evidence[m.GUID], m.UID)
		}
	}
	return evidence, errors.Join(err, failure)
}

// limitRemovedMail limits RemovedFolder on each server where it has grown, after a push was recorded.
func (j *job) limitRemovedMail(ctx context.Context) error {
	for _, s := range BothSides {
		// j.last.Removed has the recorded status of RemovedFolder, and j.last.Limited its UIDNext when it was last limited.
		if j.last.Removed[s].UIDNext == j.last.Limited[s] {
			continue
		}

		excess, err := j.findOverQuota(ctx, s, removedPattern)
		excess = excess.with(func(m message) bool { return m.isBefore(j.last.Removed[s]) }) // later tombstones are evidence

		// Until the checkpoint is on the disk, these tombstones are the evidence for the last push.
		if err == nil && len(excess) > 0 {
			err = j.save()
		}
		if err == nil {
			err = j.destroy(ctx, excess)
		}
		if err != nil {
			return err
		}
		j.last.noteLimited(s)
	}
	return nil
}

// deleteExpiredHiddenMail deletes, once a day, the hidden mail whose time is over, unless the mailbox is suspended.
func (j *job) deleteExpiredHiddenMail(ctx context.Context) error {
	if j.last.isSuspended() || time.Since(j.last.ExpiredAt) < 24*time.Hour {
		return nil
	}

	// Each reseed has moved a damaged mailbox to another directory. Prune deletes these old directories.
	isArchiveExpired := j.last.Reseeds > 0 && time.Since(j.last.ReseededAt) > keepTime
	for _, s := range BothSides {
		var err error
		if j.hidden[s][dovecot.RemovedFolder].Messages > 0 {
			err = j.destroyOlder(ctx, s, removedPattern, keepTime)
		}
		if err == nil && j.last.Accepted > 0 {
			err = j.destroyOlder(ctx, s, acceptedPrefix+"*", acceptedTime)
		}
		if err == nil && isArchiveExpired {
			err = j.on(s).Prune(ctx)
		}
		if err != nil {
			return err
		}
	}

	j.last.noteExpiry(time.Now(), isArchiveExpired)
	return nil
}

// destroyOlder destroys the messages that have been in the folders of a pattern for longer than age.
func (j *job) destroyOlder(ctx context.Context, s Side, pattern string, age time.Duration) error {
	return j.on(s).Destroy(ctx, mailbox.InFolders(pattern).SavedBefore(age))
}

// findOverQuota returns the oldest messages of a folder, without which the rest fits into the user's quota.
func (j *job) findOverQuota(ctx context.Context, s Side, name string) (copies, error) {
	if !j.HasQuota {
		return nil, nil
	}
	room, err := j.on(s).ReadQuota(ctx)
	if err != nil || room == mailbox.Unlimited {
		return nil, err
	}

	// Fill the quota from the newest message backwards.
	all, err := j.fetchFolders(ctx, []Side{s}, sizedFields, name)
	for i, m := range slices.Backward(all) {
		if room -= m.Size; room < 0 {
			return all[:i+1], nil
		}
	}
	return nil, err
}
