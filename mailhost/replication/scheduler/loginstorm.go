package scheduler

import (
	"slices"
	"time"
)

// After an activation, all users reconnect at about the same time. Each user's
// first login changes the mailbox's fingerprint, usually with a UID bump, and so
// triggers the mailbox's first job in this activation, which compares every
// message. Those jobs cost more than the logins themselves.
//
// While logins are queueing on the active server (round.isLoginStorm), we
// therefore postpone these jobs and run fewer of the others. Otherwise logins
// could slow down until clients time out and retry, which adds to the load.
// Afterwards, the backlog can take many minutes, so new changes go ahead of it.

const (
	// maxStormLag is how far a mailbox may fall behind while it waits for a
	// login storm. The user may also have made real changes.
	maxStormLag = 5 * time.Minute
	// maxUrgentQueue is the longest queue of urgent jobs that's served in order.
	maxUrgentQueue = 20
)

// maxStormJobs replaces maxJobs during a login storm.
var maxStormJobs = [numPriorities]int{urgent: 2, background: 1, bulk: 1}

// waitsForLogins reports whether to postpone the mailbox's job because of a
// login storm. Changes on the passive server don't wait, since the user is
// missing them until they've been merged.
func (a *account) waitsForLogins(current round) bool {
	previous := a.checkpoint.Fingerprints
	isFirstJob := a.err == nil && previous.IsKnown() && a.fingerprints.IsKnown() && a.checkpoint.PushActivation != current.activation
	isPassiveUnchanged := a.fingerprints[current.passive].IndexPart() == previous[current.passive].IndexPart()
	return current.isLoginStorm && isFirstJob && isPassiveUnchanged && current.began.Sub(a.checkpoint.Through) < maxStormLag
}

// favorNewChanges turns a long queue of urgent jobs into a stack, so that the
// latest changes are replicated first. The oldest move to the background, where
// a steady stream of new changes can't starve them.
func (q *queues) favorNewChanges() {
	if len(q[urgent]) <= maxUrgentQueue {
		return
	}

	slices.SortStableFunc(q[urgent], func(a, b *account) int { return b.changedAt.Compare(a.changedAt) })
	oldest := len(q[urgent]) - maxJobs[background]
	q[urgent], q[background] = q[urgent][:oldest], append(q[background], q[urgent][oldest:]...)
	slices.SortStableFunc(q[background], byLastJob)
}
