package replication

import (
	"context"
	"maps"

	"mailraft/mailhost/doveadm"
)

// The scheduler skips a mailbox while its fingerprints match the checkpoint.
// Otherwise it starts a job, and passes the fingerprints that it saw as
// j.Fingerprints. The job clears the checkpoint's fingerprints when it starts
// to sync, and takes new ones when it finishes. It can't reuse the scheduler's,
// because our own commands change them: a push writes the passive server's
// indexes, and with Maildir even a read can.
//
// To avoid missing a concurrent change, we record a fingerprint only if the
// server's folder counters, read afterwards, match the checkpoint. Any change
// by the user then either shows up in those counters or changes the next
// fingerprint.
//
// A fingerprint has two parts. The index part changes with Dovecot's index
// files. A delivery doesn't always update the index, so the delivery part
// changes when one starts, and again once enough time has passed for it to
// finish.

// Fingerprints holds a mailbox's fingerprint on each server, indexed by [Side].
type Fingerprints [2]doveadm.Fingerprint

// IsKnown reports whether both fingerprints are nonzero, meaning that both
// servers have the mailbox's files.
func (f Fingerprints) IsKnown() bool { return f[Local] != 0 && f[Peer] != 0 }

// IsDelivering reports whether a delivery may be in progress on either server.
func (f Fingerprints) IsDelivering() bool { return f[Local].IsDelivering() || f[Peer].IsDelivering() }

// takeFingerprints returns the current fingerprints, leaving a server's at zero
// if it can't be taken. Their delivery parts come from the request, so it
// returns zero unless the request had both fingerprints.
func (j *job) takeFingerprints(ctx context.Context) (now Fingerprints) {
	if !j.Fingerprints.IsKnown() {
		return now
	}

	for _, s := range BothSides {
		// Keep the request's delivery part. This job only accounts for
		// deliveries that the request had seen, so a later one must trigger
		// another job.
		if f := j.TakeFingerprint(ctx, s, j.checkpoint.Locations[s]); f != 0 {
			now[s] = f.IndexPart() | j.Fingerprints[s].DeliveryPart()
		}
	}
	return now
}

// confirmFingerprints retakes the fingerprints and returns them if they're safe
// to record. It returns zero if either server no longer matches the checkpoint.
// known holds fingerprints for which the caller has already checked the
// counters, so a server's counters are read again only if its fingerprint
// differs from that.
func (j *job) confirmFingerprints(ctx context.Context, known Fingerprints) Fingerprints {
	now := j.takeFingerprints(ctx)
	if !now.IsKnown() {
		return Fingerprints{}
	}

	for _, s := range BothSides {
		if now[s] == known[s] {
			continue
		}
		if found, err := j.readStatus(ctx, s, j.FolderPatterns...); err != nil || !maps.Equal(found, j.checkpoint.inSyncStatus(s)) {
			return Fingerprints{}
		}
	}

	// Subscription changes don't show up in the counters. Users make them on
	// the active server, so check there if its fingerprint has changed since
	// the request.
	if now[j.active] != j.Fingerprints[j.active] {
		if subscribed, err := j.clientOn(j.active).ListSubscriptions(ctx); err != nil || subscribed != j.checkpoint.Subscribed {
			return Fingerprints{}
		}
	}
	return now
}

// confirmUnchanged reports whether the job can finish without syncing, and if
// so records that the mailbox was in sync when the job began. It's a shortcut
// for when the fingerprints have changed at most in the active server's
// delivery part, and the counters show that nothing was stored. recorded holds
// the checkpoint's fingerprints from before this job cleared them.
func (j *job) confirmUnchanged(ctx context.Context, recorded Fingerprints) bool {
	sameIndexes := j.Fingerprints[j.active].IndexPart() == recorded[j.active].IndexPart() &&
		j.Fingerprints[j.passive] == recorded[j.passive]
	hasOtherWork := j.MustLocate || j.AdminRequest != nil || j.checkpoint.needsRepair() || j.isScanDue()
	if !recorded.IsKnown() || !sameIndexes || hasOtherWork {
		return false
	}

	// Force confirmFingerprints to read the active server's counters. A switchover
	// trusts what we record here, so Dovecot itself must confirm that nothing was
	// delivered.
	recorded[j.active] = 0
	confirmed := j.confirmFingerprints(ctx, recorded)
	if confirmed.IsKnown() {
		j.checkpoint.recordUnchanged(j.active, j.Began, confirmed)
	}
	return confirmed.IsKnown()
}

// confirmOnlyLoggedOut is like confirmUnchanged, but allows the active server's
// index part to differ. A switchover ends every session, and a logout can write
// the folder list's index, so most mailboxes may look changed while all users
// are locked out.
//
// Whatever an IMAP or POP3 session changes shows up in the counters or the
// subscriptions. Only a delivery can bypass them (see unindexed.go), so the
// delivery part must be unchanged, and earlier deliveries must be indexed.
func (j *job) confirmOnlyLoggedOut(ctx context.Context, recorded Fingerprints) bool {
	current := j.Fingerprints[j.active]
	hasNoDelivery := current.DeliveryPart() == recorded[j.active].DeliveryPart() && !j.Fingerprints.IsDelivering()
	isIndexed := j.checkpoint.Locations[j.active].IsDbox() || current.DeliveryPart() == j.checkpoint.Indexed.DeliveryPart()
	if !j.IsSwitching || !j.wasInSync() || !recorded.IsKnown() || !hasNoDelivery || !isIndexed {
		return false
	}
	if subscribed, err := j.clientOn(j.active).ListSubscriptions(ctx); err != nil || subscribed != j.checkpoint.Subscribed {
		return false
	}

	recorded[j.active] = current
	return j.confirmUnchanged(ctx, recorded)
}
