package scheduler

import (
	"cmp"
	"slices"
	"time"

	"mailraft/mailhost/doveadm"
)

// After an activation, all users reconnect at about the same time. Each user's
// first login changes the mailbox's fingerprint, usually with a UID bump, and so
// triggers the mailbox's first job in this activation, which compares every
// message. Those jobs cost more than the logins themselves.
//
// During such a login storm, we therefore postpone these jobs and run fewer of
// the others. Otherwise logins could slow down until clients time out and
// retry, which adds to the load.
// Afterwards, the backlog can take many minutes, so new changes go ahead of it.

const (
	// maxStormLag is how far a mailbox may fall behind while it waits for a
	// login storm. The user may also have made real changes.
	maxStormLag = 5 * time.Minute
	// maxUrgentQueue is the longest queue of urgent jobs that's served in order.
	maxUrgentQueue = 20
	// maxMergeAge is the age at which a merge stops moving back in a backlog.
	maxMergeAge = 30 * time.Second
)

// maxStormJobs replaces maxJobs during a login storm.
var maxStormJobs = [numPriorities]int{urgent: 2, background: 1, bulk: 1}

// detectLoginStorm reports whether logins are queueing on the active server, or
// many have arrived since the last round. arrived counts the mailboxes that
// have changed for the first time in this activation, which also reveals a queue
// that we can't count, such as one for checking passwords.
func (p *Pair) detectLoginStorm(waitingLogins, arrived int, current round) bool {
	if p.activation != current.activation {
		p.activation, p.activatedAt = current.activation, current.began
	}
	// On a large site, everyday traffic would keep up the arrivals for much longer.
	if current.began.Sub(p.activatedAt) > maxStormLag {
		arrived = 0
	}

	return max(waitingLogins, arrived) >= doveadm.LoginQueueThreshold && !current.isSwitching
}

// awaitsFirstJob reports whether the mailbox was in sync in an earlier
// activation, and hasn't been compared in this one.
func (a *account) awaitsFirstJob(current round) bool {
	areKnown := a.checkpoint.Fingerprints.IsKnown() && a.fingerprints.IsKnown()
	return a.err == nil && areKnown && a.checkpoint.PushActivation != current.activation
}

// mayNeedMerge reports whether the mailbox has changed on the passive server.
// The user is missing those changes until a job has merged them.
func (a *account) mayNeedMerge(current round) bool {
	previous := a.checkpoint.Fingerprints[current.passive]
	return previous != 0 && a.fingerprints[current.passive].IndexPart() != previous.IndexPart()
}

// waitsForLogins reports whether to postpone the mailbox's job because of a
// login storm.
func (a *account) waitsForLogins(current round) bool {
	// After a restart, checkpoint.Through dates from the mailbox's last job.
	lag := current.began.Sub(laterOf(a.checkpoint.Through, a.knownSince))
	return current.isLoginStorm && a.awaitsFirstJob(current) && !a.mayNeedMerge(current) && lag < maxStormLag
}

// favorNewChanges turns a long queue of urgent jobs into a stack, so that the
// latest changes are replicated first, followed by merges. The oldest move to
// the front of the background queue, where new changes can't starve them.
func (q *queues) favorNewChanges(current round) {
	if len(q[urgent]) <= maxUrgentQueue || current.isSwitching {
		return
	}

	age := func(a *account) time.Duration {
		if a.mayNeedMerge(current) {
			return min(current.began.Sub(a.changedAt), maxMergeAge)
		}
		return current.began.Sub(a.changedAt)
	}
	slices.SortStableFunc(q[urgent], func(a, b *account) int { return cmp.Compare(age(a), age(b)) })

	oldest := len(q[urgent]) - maxJobs[background]
	slices.Reverse(q[urgent][oldest:])
	q[urgent], q[background] = q[urgent][:oldest], slices.Concat(q[urgent][oldest:], q[background])
}
