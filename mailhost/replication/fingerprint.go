package replication

import (
	"context"
	"maps"

	"mailraft/mailhost/doveadm"
)

// The scheduler skips a mailbox while its fingerprints match the checkpoint.
// Our own commands change the fingerprints too: a push writes the passive
// server's indexes, and with Maildir even a read can. Each job therefore
// retakes them when it finishes.
//
// To avoid missing a concurrent change, we record a fingerprint only if the
// server's status, read afterwards, matches the checkpoint. Any change by the
// user then either shows up in that status or changes the next fingerprint.

// Fingerprints holds a mailbox's fingerprint on each server, indexed by [Side].
type Fingerprints [2]doveadm.Fingerprint

// IsKnown reports whether both fingerprints are nonzero, meaning that both
// servers have the mailbox's files.
func (f Fingerprints) IsKnown() bool { return f[Local] != 0 && f[Peer] != 0 }

// IsDelivering reports whether a delivery may be in progress on either server.
func (f Fingerprints) IsDelivering() bool { return f[Local].IsDelivering() || f[Peer].IsDelivering() }

// takeFingerprints returns the current fingerprints, or zero if those in the
// request were unknown.
func (j *job) takeFingerprints(ctx context.Context) (now Fingerprints) {
	if !j.Seen.IsKnown() {
		return now
	}

	for _, s := range BothSides {
		// Keep the request's delivery bits. This job only accounts for
		// deliveries that the request had seen, so a later one must trigger
		// another job.
		if f := j.TakeFingerprint(ctx, s, j.last.Locations[s]); f != 0 {
			now[s] = f.IndexPart() | j.Seen[s].DeliveryPart()
		}
	}
	return now
}

// confirmFingerprints returns fingerprints that are safe to record, or zero if
// either server no longer matches the checkpoint. known holds fingerprints that
// have already been confirmed. A server's status is read again only if its
// fingerprint differs from those.
func (j *job) confirmFingerprints(ctx context.Context, known Fingerprints) Fingerprints {
	now := j.takeFingerprints(ctx)
	if !now.IsKnown() {
		return Fingerprints{}
	}

	for _, s := range BothSides {
		if now[s] == known[s] {
			continue
		}
		if found, err := j.readStatus(ctx, s, j.Patterns...); err != nil || !maps.Equal(found, j.last.Folders[s]) {
			return Fingerprints{}
		}
	}

	// Subscription changes don't show up in the counters. Check them again if
	// the fingerprint has changed since the request.
	if now[j.active] != j.Seen[j.active] {
		if subscribed, err := j.on(j.active).ListSubscriptions(ctx); err != nil || subscribed != j.last.Subscribed {
			return Fingerprints{}
		}
	}
	return now
}

// confirmUnchanged is a shortcut for when the fingerprints differ from recorded
// only in the active server's delivery bits. If that server confirms that
// nothing has changed, it updates the checkpoint and returns true, and the job
// is done.
func (j *job) confirmUnchanged(ctx context.Context, recorded Fingerprints) bool {
	hasSameIndexes := j.Seen[j.active].IndexPart() == recorded[j.active].IndexPart() && j.Seen[j.passive] == recorded[j.passive]
	needsMore := j.MustLocate || j.AdminRequest != nil || j.last.needsRepair() || j.isScanDue()
	if !recorded.IsKnown() || !hasSameIndexes || needsMore {
		return false
	}

	recorded[j.active] = 0 // force a query; a switchover relies on Dovecot confirming that nothing was delivered
	confirmed := j.confirmFingerprints(ctx, recorded)
	if confirmed.IsKnown() {
		j.last.recordUnchanged(j.active, j.Began, confirmed)
	}
	return confirmed.IsKnown()
}
