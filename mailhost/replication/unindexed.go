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
// match, and a switchover wouldn't resubmit the message. "doveadm fetch" does
// wait for the lock, so we use it to open each folder first.

// indexDeliveries has the active server index any mail that may have been
// delivered since the recorded fingerprint was taken. It reports whether all
// deliveries are now known to be indexed. It returns false if it skipped the
// work or couldn't finish it.
func (j *job) indexDeliveries(ctx context.Context, recorded doveadm.Fingerprint) (isCertain bool) {
	// Opening every folder is our most expensive query, so only do it if
	// there's a sign of a delivery. It isn't part of the hourly check.
	seen := j.Seen[j.active]
	hasChanged := seen == 0 || seen != recorded || seen.IsDelivering()
	isUnknown := seen == 0 || j.last.Indexed == 0 // mail from before the first round leaves no marker, for example
	mayHaveDelivery := isUnknown || seen.DeliveryPart() != j.last.Indexed.DeliveryPart() || seen.IsDelivering()
	switch {
	case !hasChanged:
		return false
	case j.last.Locations[j.active].IsDbox():
		return true
	case !mayHaveDelivery && !j.IsSwitching:
		return false
	}

	began := time.Now()
	for _, pattern := range j.Patterns {
		// Don't fail the job. One unreadable folder shouldn't stop the others
		// from being replicated.
		if _, err := j.fetch(ctx, []Side{j.active}, "uid", mailbox.InFolders(pattern).WithUIDs("1")); err != nil {
			return false
		}
	}

	// Dovecot silently gives up on a lock after two minutes, so don't trust a
	// slow result.
	if time.Since(began) >= time.Minute {
		return false
	}
	j.last.recordIndexed(seen)
	return true
}
