package replication

import (
	"context"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// This file makes sure that folder counters include every delivery. If another
// process has locked a Maildir folder, a delivery stores its file without
// updating the index. "doveadm mailbox status" may not wait for the lock
// either, and then returns the old counters. We'd conclude that the mailboxes
// match, and after a switchover, the message would be neither on the new active
// server nor delivered again.
//
// "doveadm fetch" does wait for the lock, so we use it to open each folder
// first. Fingerprints tell us when that's needed, because Dovecot runs our hook
// before every delivery, and the hook touches a file that they cover. A
// fingerprint's DeliveryPart therefore changes even for an unindexed delivery.

// indexDeliveries has the active server index any mail that may have been
// delivered without updating the index. recorded is that server's fingerprint
// from when the two mailboxes were last equal.
//
// It reports whether this call established that all deliveries are indexed. If
// so, and the job succeeds, a switchover needn't redeliver this mailbox's
// earlier mail. It returns false if it skips the work or can't finish it. The
// job then continues, but a switchover can only leave out the mail that an
// earlier job vouched for.
func (j *job) indexDeliveries(ctx context.Context, recorded doveadm.Fingerprint) (isCertain bool) {
	// Opening every folder is our most expensive query, so only do it if the
	// mailbox has changed, and either there may have been a delivery or a
	// switchover needs a true result.
	//
	// If either fingerprint is unknown (zero), assume that there was a delivery,
	// since mail that predates our hook leaves no trace in DeliveryPart.
	current := j.Fingerprints[j.active]
	hasChanged := current == 0 || current != recorded || current.IsDelivering()
	isUnknown := current == 0 || j.checkpoint.Indexed == 0
	mayHaveDelivery := isUnknown || current.DeliveryPart() != j.checkpoint.Indexed.DeliveryPart() || current.IsDelivering()
	switch {
	case !hasChanged:
		return false
	// In the sdbox and mdbox formats, every delivery updates the index.
	case j.checkpoint.Locations[j.active].IsDbox():
		return true
	case !mayHaveDelivery && !j.IsSwitching:
		return false
	}

	began := time.Now()
	for _, pattern := range j.FolderPatterns {
		// Fetching UID 1 is just a cheap way to open each folder. Don't fail
		// the job on error, since one unreadable folder shouldn't stop the
		// others from being replicated.
		if _, err := j.fetch(ctx, []Side{j.active}, "uid", mailbox.InFolders(pattern).WithUIDs("1")); err != nil {
			return false
		}
	}

	// Dovecot silently gives up on a lock after two minutes, so don't trust a
	// slow result.
	if time.Since(began) >= time.Minute {
		return false
	}
	j.checkpoint.recordIndexed(current)
	return true
}
