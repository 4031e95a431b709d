package scheduler

import (
	"context"
	"slices"
	"time"
)

// This file decides which mailboxes get a job in each round, and how many jobs
// run concurrently.
//
// When its time is up, a round drops what's left in its queues. The next round
// chooses again.
//
// A mailbox that fails, or has no fingerprints to reveal changes, is polled
// with jobs. The delay between them, account.backoff, grows with each job: 1/4
// of a round, then 3/4, 7/4 and so on, up to maxBackoff.

const (
	// slowThreshold is how long a mailbox can lag, or its job can stall, before
	// we report it.
	slowThreshold = time.Minute
	// maxBackoff caps account.backoff.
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
	// abortsSwitchover means that err would abort a switchover that isn't forced.
	abortsSwitchover bool
}

type queues [numPriorities][]*account

// chooseJobs returns the mailboxes that need a job. Apart from admin requests
// and a backlog (see loginstorm.go), each queue starts with those whose last
// job began longest ago. It also advances the data-through time of unchanged
// mailboxes.
func (p *Pair) chooseJobs(all []*account, current round) (q queues) {
	p.mu.Lock()
	defer p.mu.Unlock()

	mayCheck := !current.waitsForJobs() && !current.isLoginStorm

	var requested, disabled []*account
	for _, a := range all {
		// A mailbox is watched if its fingerprints can be relied on to reveal
		// changes. It then only needs a job for a real change, which is urgent.
		isWatched := a.err == nil && a.fingerprints.IsKnown()
		// A failure is urgent too while its backoff is less than a round,
		// unless the mailbox needs a full reseed. That normally covers the
		// first two failures in a row.
		isNewFailure := a.err != nil && a.backoff < current.length
		shouldRetrySoon := isNewFailure && !a.checkpoint.NeedsReseed
		isUrgent := isWatched || shouldRetrySoon
		wasSynced := a.checkpoint.PushActivation != 0

		switch {
		case a.isRunning || a.endedAt.After(current.began):
			// The fingerprints may have been taken in the middle of the job, so
			// leave the decision to the next round.
		case p.pendingAdminRequest(a.user) != nil:
			requested = append(requested, a)
		case p.isCoveredByOwner(a):
			if a.isCheckDue(current.began) && mayCheck {
				q[background] = append(q[background], a)
			}
		case a.isUnchanged():
			// The mailbox is still in sync. Recording the activation tells
			// later jobs that they needn't sync just because the activation is
			// new. All that's left is the hourly check for problems that
			// fingerprints can't reveal, such as lost message files. Skip it if
			// the round would have to wait for it.
			a.checkpoint.Through, a.unchangedInActivation = current.began, current.activation
			if a.isCheckDue(current.began) && mayCheck {
				q[background] = append(q[background], a)
			}
		case a.awaitsDelivery(current):
			// A delivery may still be in progress. Wait until it must have
			// finished, then run a single job.
		case a.isDisabled() && a.fingerprints == a.startFingerprints:
			// The fingerprints haven't changed since the last job started, so
			// there's no sign that the account has been re-enabled. It can wait
			// its turn.
			if time.Since(a.endedAt) >= a.backoff {
				disabled = append(disabled, a)
			}
		case (a.failsSlowly || a.needsBulkSync) && current.waitsForJobs():
			// Don't make the round wait for a job that's likely to be slow,
			// because an earlier one took a long time to fail or a large
			// initial sync is needed. A switchover reports the mailbox as
			// failed instead.
		case a.needsBulkSync:
			if time.Since(a.endedAt) >= a.backoff {
				q[bulk] = append(q[bulk], a)
			}
		case a.waitsForLogins(current):
		case isUrgent && wasSynced:
			q[urgent] = append(q[urgent], a)
		case current.waitsForJobs() || time.Since(a.endedAt) >= a.backoff:
			// The mailbox was never synced, keeps failing or has no fingerprints.
			q[background] = append(q[background], a)
		}
	}

	byStart := func(a, b *account) int { return a.startedAt.Compare(b.startedAt) }
	slices.SortStableFunc(disabled, byStart)
	q[background] = append(q[background], disabled[:min(len(disabled), maxDisabledPerRound)]...)
	for _, queue := range q {
		slices.SortStableFunc(queue, byStart)
	}
	q.favorNewChanges(current)
	q[urgent] = append(requested, q[urgent]...)
	return q
}

// awaitsDelivery reports whether to postpone the job for a mailbox whose
// fingerprints match its checkpoint, but show that a delivery may still be in
// progress. The caller must have ruled out isUnchanged, which is the same match
// without a delivery.
//
// A job would be useful only if that delivery stored a message without updating
// the index, which is rare. Waiting holds back the reported data-through time,
// so we stop once that's maxRounds old, and don't wait at all in either phase
// of a switchover.
func (a *account) awaitsDelivery(current round) bool {
	const maxRounds = 3
	hasWaited := current.began.Sub(a.checkpoint.Through) >= maxRounds*current.length
	return a.matchesCheckpoint() && !hasWaited && !current.isSwitching
}

// runJobs runs the jobs in q until the round's time is up or no jobs are left,
// counting those carried over from earlier rounds. startJob takes a slot in
// p.slotsInUse, and runJobs frees it when the job ends. Only the goroutine that
// calls runJobs uses the slots, so they need no lock. Canceling ctx interrupts
// the jobs, and runJobs sees them end as usual.
//
// A failed job is recorded in its account and doesn't affect the others. If the
// peer stops responding, runJobs stops starting jobs and returns an error.
func (p *Pair) runJobs(ctx context.Context, q queues, current round) (err error) {
	var roundEnd <-chan time.Time
	if current.length > 0 {
		roundEnd = time.After(current.length)
	}

	limits := maxJobs
	if current.isLoginStorm {
		limits = maxStormJobs
	}

	reportsProgress, progressAt := current.isFinalPhase, time.Now()
	for {
		for kind := range q {
			canStart := func() bool { return len(q[kind]) > 0 && p.slotsInUse[kind] < limits[kind] }
			for err == nil && canStart() {
				p.startJob(ctx, q[kind][0], priority(kind), current)
				q[kind] = q[kind][1:]
			}
		}
		if p.slotsInUse == [numPriorities]int{} {
			return err
		}

		select {
		case <-roundEnd:
			return err
		case e := <-p.ended:
			p.slotsInUse[e.priority]--
			if e.err != nil && err == nil { // if the peer is down, the remaining jobs would all fail too
				err = p.servers.checkPeer(ctx)
			}

			// Don't prolong a handover that can no longer succeed.
			reportsProgress = reportsProgress && !e.abortsSwitchover
			if reportsProgress && time.Since(progressAt) >= progressInterval {
				progressAt = time.Now()
				p.running.Go(func() { _ = p.server(current.active).RecordProgress(ctx) }) // at worst, a handover gives up too soon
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
