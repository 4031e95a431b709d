package scheduler

import (
	"context"
	"slices"
	"time"
)

// This file decides which mailboxes get a job in each round, and how many jobs
// run concurrently.

const (
	// slowThreshold is how long a mailbox can lag, or its job can stall, before
	// we report it.
	slowThreshold = time.Minute
	// maxBackoff caps the delay between jobs for a mailbox that keeps failing
	// or has no fingerprints.
	maxBackoff = time.Minute
	// maxDisabledPerRound limits how many disabled accounts are rechecked per
	// round, since a site may have thousands.
	maxDisabledPerRound = 10
)

// priority is a class of jobs. Each class has its own queue and concurrency
// limit, so none can starve another.
type priority int

const (
	urgent        priority = iota // a user's change or an admin request
	background                    // an initial sync, an hourly check or a mailbox that keeps failing
	bulk                          // a large initial sync
	numPriorities                 // must be last
)

// maxJobs is the concurrency limit for each priority.
var maxJobs = [numPriorities]int{urgent: 6, background: 3, bulk: 3}

// jobEnd notifies runJobs that a job has finished.
type jobEnd struct {
	priority priority
	err      error
}

// queues holds the mailboxes that need a job in this round, by priority.
type queues [numPriorities][]*account

// chooseJobs returns the mailboxes that need a job, with the longest-waiting
// ones first. It also advances the data-through time of unchanged mailboxes.
func (p *Pair) chooseJobs(all []*account, current round) (q queues) {
	p.mu.Lock()
	defer p.mu.Unlock()

	// Just after a switchover, hold back the jobs that can wait, so that they
	// don't slow down the users' logins.
	isHeld := p.areUsersReconnecting(len(all), current)

	var disabled, bumped []*account
	for _, a := range all {
		// A mailbox is watched if we can rely on its fingerprints to reveal
		// changes, so any job that it needs is for a real change, and is
		// urgent. A mailbox that has only just started failing is urgent too,
		// unless it needs a full reseed. The backoff grows with each failure,
		// so a failure is new while the backoff is shorter than a round.
		isWatched := a.err == nil && a.fingerprints.IsKnown()
		isNewFailure := a.err != nil && a.backoff < current.length
		shouldRetrySoon := isNewFailure && !a.checkpoint.NeedsReseed
		isUrgent := isWatched || shouldRetrySoon
		wasSynced := a.checkpoint.Activation != 0

		switch {
		case a.isRunning || a.endedAt.After(current.began):
			// The fingerprints may have been taken in the middle of the job, so
			// leave the decision to the next round.
		case p.pendingAdminRequest(a.user) != nil:
			// An administrator is waiting for the response.
			q[urgent] = append(q[urgent], a)
		case a.isUnchanged():
			// The mailbox is still in sync, and only needs its hourly check.
			a.checkpoint.Through, a.unchangedIn = current.began, current.activation
			if a.isCheckDue(current.began) && current.length > 0 && !isHeld {
				q[background] = append(q[background], a)
			}
		case a.awaitsDelivery(current):
			// A delivery may still be in progress. Wait until it must have
			// finished, then run a single job. The data-through time doesn't
			// advance until then.
		case a.isDisabled() && a.fingerprints == a.startFingerprints:
			// The fingerprints haven't changed since the last job, so there's
			// no sign that the account has been re-enabled. It can wait its
			// turn.
			if time.Since(a.endedAt) >= a.backoff {
				disabled = append(disabled, a)
			}
		case (a.isSlow || a.isBulk) && current.waitsForJobs():
			// The job would take too long. A switchover reports the mailbox as
			// failed rather than waiting for it.
		case a.isBulk:
			if time.Since(a.endedAt) >= a.backoff {
				q[bulk] = append(q[bulk], a)
			}
		case isHeld && isWatched && a.checkpoint.Activation != current.activation:
			// Hold off. The first job in an activation compares every message,
			// which would slow down the reconnecting users.
		case a.changedByUIDBump(current):
			// The change looks like the UID bump of a user's first login in
			// this activation. If many users are logging in, these jobs wait
			// until the rush is over (see loginstorm.go).
			bumped = append(bumped, a)
		case isUrgent && wasSynced:
			// The user changed the mailbox, or it has only just started failing.
			q[urgent] = append(q[urgent], a)
		case current.waitsForJobs() || time.Since(a.endedAt) >= a.backoff:
			// The mailbox was never synced, keeps failing or has no fingerprints.
			q[background] = append(q[background], a)
		}
	}

	if !p.storm.update(len(bumped), current) {
		q[urgent] = append(q[urgent], bumped...)
	}

	// Add a limited number of disabled accounts, and put the mailboxes that
	// have waited longest first.
	byStart := func(a, b *account) int { return a.startedAt.Compare(b.startedAt) }
	slices.SortStableFunc(disabled, byStart)
	q[background] = append(q[background], disabled[:min(len(disabled), maxDisabledPerRound)]...)
	for _, queue := range q {
		slices.SortStableFunc(queue, byStart)
	}
	return q
}

// awaitsDelivery reports whether to postpone the job for a mailbox whose
// fingerprints match its checkpoint, but show that a delivery may still be in
// progress. The caller must have ruled out isUnchanged, which is the same match
// without a delivery.
//
// A job would be useful only if that delivery stored a message without updating
// the index, which is rare. We wait at most a few rounds, because waiting holds
// back the reported data-through time.
func (a *account) awaitsDelivery(current round) bool {
	const maxRounds = 3
	hasWaited := current.began.Sub(a.checkpoint.Through) >= maxRounds*current.length
	return a.matchesCheckpoint() && !hasWaited && !current.isSwitching
}

// runJobs runs the jobs in q until all have finished or the round is over. A
// failed job is recorded in its account and doesn't affect the others. If the
// peer stops responding, runJobs stops starting jobs and returns an error.
func (p *Pair) runJobs(ctx context.Context, q queues, current round) (err error) {
	var roundEnd <-chan time.Time
	if current.length > 0 {
		roundEnd = time.After(current.length)
	}

	for {
		// Start as many jobs as the limits allow.
		for kind := range q {
			canStart := func() bool { return len(q[kind]) > 0 && p.slotsInUse[kind] < maxJobs[kind] }
			for err == nil && canStart() {
				p.startJob(ctx, q[kind][0], priority(kind), current)
				q[kind] = q[kind][1:]
			}
		}
		if p.slotsInUse == [numPriorities]int{} {
			return err
		}

		// Wait for a job to free up a slot, or for the round to end.
		select {
		case <-roundEnd:
			return err
		case e := <-p.ended:
			p.slotsInUse[e.priority]--
			if e.err != nil && err == nil { // if the peer is down, the remaining jobs would all fail too
				err = p.servers.checkPeer(ctx)
			}
		}
	}
}

// resetBackoffs lets the next round retry every failed mailbox.
func (p *Pair) resetBackoffs() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range p.accounts {
		a.backoff = 0
	}
}
