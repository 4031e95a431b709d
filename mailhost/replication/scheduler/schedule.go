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
	// maxDisabled limits how many disabled accounts are rechecked per round,
	// since a site may have thousands.
	maxDisabled = 10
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

	isHeld := p.areUsersReconnecting(len(all), current)

	var disabled, bumped []*account
	for _, a := range all {
		// A mailbox is watched if we can rely on its fingerprints to reveal
		// changes. The backoff grows with each failure, so one shorter than a
		// round means that the mailbox has only just started failing.
		isWatched := a.err == nil && a.seen.IsKnown()
		isFirstFailure := a.err != nil && a.backoff < current.length
		isFirstRetry := isFirstFailure && !a.last.NeedsReseed
		isUrgent := isWatched || isFirstRetry
		wasSynced := a.last.Activation != 0

		switch {
		case a.isRunning || a.endedAt.After(current.began):
			// The fingerprints may have been taken in the middle of the job, so
			// leave the decision to the next round.
		case p.pendingRequest(a.user) != nil:
			// An administrator is waiting for the response.
			q[urgent] = append(q[urgent], a)
		case a.isUnchanged():
			// The mailbox is still in sync, and only needs its hourly check.
			a.last.Through, a.unchangedIn = current.began, current.activation
			if a.isCheckDue(current.began) && current.length > 0 && !isHeld {
				q[background] = append(q[background], a)
			}
		case a.awaitsDelivery(current):
			// Wait until the delivery must have finished, then run a single
			// job. The data-through time doesn't advance until then.
		case a.isDisabled() && a.seen == a.startedWith:
			// There's no sign that the account has been re-enabled, so it can
			// wait its turn.
			if time.Since(a.endedAt) >= a.backoff {
				disabled = append(disabled, a)
			}
		case (a.isSlow || a.isBulk) && current.waitsForJobs():
			// A switchover reports the mailbox as failed rather than waiting for it.
		case a.isBulk:
			if time.Since(a.endedAt) >= a.backoff {
				q[bulk] = append(q[bulk], a)
			}
		case isHeld && isWatched && a.last.Activation != current.activation:
			// Hold off. The first job in an activation compares every message,
			// which would slow down the reconnecting users.
		case a.changedByUIDBump(current):
			// The job may have to wait for a login storm to pass.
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
	q[background] = append(q[background], disabled[:min(len(disabled), maxDisabled)]...)
	for _, queue := range q {
		slices.SortStableFunc(queue, byStart)
	}
	return q
}

// awaitsDelivery reports whether to postpone the job for a mailbox that's
// unchanged apart from a delivery that may still be in progress. The job would
// be useful only if that delivery didn't update the index, which is rare. We
// wait at most a few rounds, because waiting holds back the reported
// data-through time.
func (a *account) awaitsDelivery(current round) bool {
	const maxRounds = 3
	hasWaited := current.began.Sub(a.last.Through) >= maxRounds*current.length
	return a.hasSameFingerprints() && !hasWaited && !current.isSwitching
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
			canStart := func() bool { return len(q[kind]) > 0 && p.pending[kind] < maxJobs[kind] }
			for err == nil && canStart() {
				p.startJob(ctx, q[kind][0], priority(kind), current)
				q[kind] = q[kind][1:]
			}
		}
		if p.pending == [numPriorities]int{} {
			return err
		}

		// Wait for a job to free up a slot, or for the round to end.
		select {
		case <-roundEnd:
			return err
		case e := <-p.ended:
			p.pending[e.priority]--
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
