package replication

import (
	"context"
	"maps"

	"mailraft/mailhost/doveadm"
)

// A mailbox gets no job while it has the fingerprints in its checkpoint. But our own commands change them too: a push writes the
// indexes of the passive server, and even a reading can write those of a Maildir. So a job takes the fingerprints anew at its end.
//
// Invariant: a recorded fingerprint was taken before a reading that has found the status of the checkpoint on its server. So each
// change of a user is either in that reading, or makes the next fingerprint differ.

// Fingerprints has the fingerprint of one mailbox on each server.
type Fingerprints [2]doveadm.Fingerprint

// IsKnown reports whether both servers have the files of the mailbox.
func (f Fingerprints) IsKnown() bool { return f[Local] != 0 && f[Peer] != 0 }

// IsDelivering reports whether a delivery may be under way on either server.
func (f Fingerprints) IsDelivering() bool { return f[Local].IsDelivering() || f[Peer].IsDelivering() }

// takeFingerprints returns the present fingerprints.
func (j *job) takeFingerprints(ctx context.Context) (now Fingerprints) {
	if !j.Seen.IsKnown() {
		return now
	}

	for _, s := range BothSides {
		// The job answers only for the deliveries that its request has shown. A later one must cause a further job.
		if f := j.TakeFingerprint(ctx, s, j.last.Locations[s]); f != 0 {
			now[s] = f.IndexPart() | j.Seen[s].DeliveryPart()
		}
	}
	return now
}

// confirmFingerprints returns the fingerprints that may be recorded, or zero if a server no longer has the status of the checkpoint.
// known has those that satisfy the invariant so far. A server is asked again only if it has another one by now.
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

	// No counter shows the subscriptions, which were last read with the fingerprint of the request.
	if now[j.active] != j.Seen[j.active] {
		if subscribed, err := j.on(j.active).ListSubscriptions(ctx); err != nil || subscribed != j.last.Subscribed {
			return Fingerprints{}
		}
	}
	return now
}

// confirmRest ends a job early if only the time of a delivery has changed since the recorded fingerprints, and the active server
// confirms that. It reports whether the job is done.
func (j *job) confirmRest(ctx context.Context, recorded Fingerprints) bool {
	hasSameIndexes := j.Seen[j.active].IndexPart() == recorded[j.active].IndexPart() && j.Seen[j.passive] == recorded[j.passive]
	needsMore := j.MustLocate || j.Order != nil || j.last.needsRepair() || j.isReadingDue()
	if !recorded.IsKnown() || !hasSameIndexes || needsMore {
		return false
	}

	recorded[j.active] = 0 // a switch relies on Dovecot's word about a delivery
	confirmed := j.confirmFingerprints(ctx, recorded)
	if confirmed.IsKnown() {
		j.last.recordRest(j.active, j.Began, confirmed)
	}
	return confirmed.IsKnown()
}
