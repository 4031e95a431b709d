package replication

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/mailhost/doveadm/mailbox"
)

// This file enforces size and age limits on the tombstones in Expunged and
// RemovedFolder.
//
// Neither folder counts toward the quota, because deleting mail must always
// work. To stop one user from filling both servers' disks, each folder is
// separately limited to the size of the user's quota, and the oldest messages
// beyond that are destroyed. Expunged is trimmed before a push, and
// RemovedFolder after it.
//
// Tombstones that the checkpoint doesn't cover yet may have to stay even so,
// because without one, a deleted message would look like a lost one.

// retention is how long we keep messages in RemovedFolder, and archived mailboxes.
const retention = 7 * 24 * time.Hour

// acceptedRetention is how long we keep a message after an administrator
// accepts its loss.
const acceptedRetention = 30 * 24 * time.Hour

// trimExpunged trims the active server's Expunged to the quota if it has grown
// since the last push, or if there hasn't been one. f is both servers' current
// status. trimExpunged returns it, reread if anything may have changed.
func (j *job) trimExpunged(ctx context.Context, f statusBySide) (statusBySide, error) {
	expunged := f[j.active].expunged()
	if expunged.Messages == 0 || expunged.UIDNext == j.checkpoint.Folders[j.active].expunged().UIDNext {
		return f, nil
	}

	excess, err := j.findOverQuota(ctx, j.active, expunged.Name)
	if len(excess) == 0 {
		j.warnOnError(ctx, trimWarning, err)
		return f, nil
	}

	// Keep the tombstones of deletions that haven't been replicated yet.
	evidence, err := j.findDeletionEvidence(ctx)
	if err == nil {
		err = j.destroy(ctx, excess.without(func(m message) bool { return evidence[m.GUID] == m.UID }))
	}
	j.warnOnError(ctx, trimWarning, err)
	return j.readFolders(ctx)
}

const trimWarning = "cannot limit deleted mail to the user's quota"

// findDeletionEvidence returns the tombstones in the active server's Expunged
// that are needed to tell a deletion from a loss, as a map from message GUID to
// UID.
//
// A tombstone is needed if it was added since the last push and the passive
// server still has the message outside Expunged, even if only in RemovedFolder.
// Only the latest one for each message is picked, so together they can't take
// more space than the passive mailbox does.
func (j *job) findDeletionEvidence(ctx context.Context) (map[string]number, error) {
	deleted, err := j.fetchFolders(ctx, []Side{j.active}, indexedFields, j.Expunged)
	onPassive, passiveErr := j.fetchOwnAndRemoved(ctx, []Side{j.passive}, indexedFields)

	isOutsideExpunged, evidence := map[string]bool{}, map[string]number{}
	for _, m := range onPassive {
		isOutsideExpunged[m.GUID] = isOutsideExpunged[m.GUID] || !m.isExpunged
	}
	// ExpungedStatus still counts the tombstone of a deletion that was in progress
	// at the last push as new.
	for _, m := range deleted {
		if isOutsideExpunged[m.GUID] && !m.wasAlreadyIn(j.checkpoint.ExpungedStatus[j.active]) {
			evidence[m.GUID] = max(evidence[m.GUID], m.UID)
		}
	}
	return evidence, errors.Join(err, passiveErr)
}

// trimRemoved trims RemovedFolder to the quota on each server where it has
// grown since the last trim. Call it after recording a push, which saves that
// folder's counters in checkpoint.RemovedStatus.
func (j *job) trimRemoved(ctx context.Context) error {
	for _, s := range BothSides {
		if j.checkpoint.RemovedStatus[s].UIDNext == j.checkpoint.TrimmedUIDNext[s] {
			continue
		}

		excess, err := j.findOverQuota(ctx, s, removedFolderPattern)
		// Keep tombstones added since the checkpoint. The next job needs them
		// to tell deleted mail from lost mail.
		excess = excess.filter(func(m message) bool { return m.wasAlreadyIn(j.checkpoint.RemovedStatus[s]) })

		// Save first. If we crashed now and reloaded the previous checkpoint,
		// the next job would need these tombstones to explain what the last
		// push removed.
		if err == nil && len(excess) > 0 {
			err = j.save()
		}
		// An audit moves any mail that must be kept out of this folder.
		if err == nil && excess.has(func(m message) bool { return !m.wasAlreadyIn(j.checkpoint.Watches[s].Audited) }) {
			err = j.audit(ctx, keepingHeld)
		}
		if err == nil {
			err = j.destroy(ctx, excess)
		}
		if err != nil {
			return err
		}
		j.checkpoint.recordTrim(s)
	}
	return nil
}

// deleteExpiredHiddenMail deletes two kinds of mail that users can't see, once
// they're past their retention period: quarantined mail whose loss an
// administrator has accepted, and archived mailboxes. RemovedFolder is left to
// the audit (guard.go). It runs at most once a day, and not while the mailbox
// is suspended. A failure is only logged.
func (j *job) deleteExpiredHiddenMail(ctx context.Context) {
	if j.checkpoint.isSuspended() || time.Since(j.checkpoint.ExpiredAt) < 24*time.Hour {
		return
	}

	// Each reseed leaves the damaged mailbox in an archive directory. Once
	// those are pruned, recordExpiry resets Reseeds. If the mailbox is wiped,
	// they may have the last copy of its mail.
	isWiped := j.checkpoint.Inventory.Lost > 0
	isArchiveExpired := j.checkpoint.Reseeds > 0 && time.Since(j.checkpoint.ReseededAt) > retention && !isWiped
	var err error
	for _, s := range BothSides {
		if j.checkpoint.AcceptedLosses > 0 {
			err = errors.Join(err, j.clientOn(s).Destroy(ctx, mailbox.InFolders(acceptedPrefix+"*").SavedBefore(acceptedRetention)))
		}
		if isArchiveExpired {
			err = errors.Join(err, j.clientOn(s).PruneArchives(ctx))
		}
	}

	j.warnOnError(ctx, "cannot delete expired mail, will retry tomorrow", err)
	j.checkpoint.recordExpiry(time.Now(), isArchiveExpired && err == nil)
}

// findOverQuota returns the oldest messages that would have to be removed for
// the folder that matches pattern to fit within the user's quota. It returns
// nil if Dovecot's quota plugin isn't loaded or the user's quota is unlimited.
func (j *job) findOverQuota(ctx context.Context, s Side, pattern string) (copies, error) {
	if !j.HasQuotaPlugin {
		return nil, nil
	}
	quota, err := j.clientOn(s).ReadQuota(ctx)
	if err != nil || quota == mailbox.Unlimited {
		return nil, err
	}

	// The messages are listed in the order they were added. Keep them from the
	// newest backward until their sizes use up the quota.
	all, err := j.fetchFolders(ctx, []Side{s}, sizedFields, pattern)
	for i, m := range slices.Backward(all) {
		if quota -= m.Size; quota < 0 {
			return all[:i+1], nil
		}
	}
	return nil, err
}
