package scheduler

import (
	"context"
	"slices"
	"time"
)

// This file decides which mailboxes get a job in a round, and how many jobs run at a time.

const (
	// patience is how long a mailbox may wait, or make no progress, before a report mentions it.
	patience = time.Minute
	// pauseMax limits the growing pause between the jobs of a mailbox that fails, or has no fingerprints.
	pauseMax = time.Minute
	// disabledMax limits the disabled accounts that one round asks for again, because a site may have thousands.
	disabledMax = 10
)

// priority divides the jobs, so that no kind waits for another.
type priority int

const (
	urgent     priority = iota // a user's change, or an administrator's order
	background                 // a first copy, a check, or a mailbox that keeps failing
	bulk                       // a large first copy
	priorities                 // their number
)

// jobsMax limits the jobs that run at a time.
var jobsMax = [priorities]int{urgent: 6, background: 3, bulk: 3}

// ending is the end of a job.
type ending struct {
	priority priority
	err      error
}

// queues has the jobs that a round must start, by priority.
type queues [priorities][]*account

// chooseJobs returns the jobs of a round, with those first that have waited longest. It records that the unchanged
// mailboxes are complete.
func (p *Pair) chooseJobs(all []*account, current round) (q queues) {
	p.mu.Lock()
	defer p.mu.Unlock()

	isHeld := p.areUsersReconnecting(len(all), current)

	var disabled, raised []*account
	for _, a := range all {
		// A mailbox is watched if its fingerprints show each change. endJob raises the pause with each failure, so a pause below
		// the length of a round means that the failures have only just begun.
		isWatched := a.err == nil && a.seen.IsKnown()
		isFirstFailure := a.err != nil && a.pause < current.length
		isFirstRetry := isFirstFailure && !a.last.NeedsReseed
		isPressing := isWatched || isFirstRetry
		wasCopied := a.last.Activation != 0

		switch {
		case a.isRunning || a.endedAt.After(current.began):
			// Its fingerprints may be from the middle of that work, so the next round decides.
		case p.findOrder(a.user) != nil:
			// An administrator waits for the answer.
			q[urgent] = append(q[urgent], a)
		case a.isUnchanged():
			// The mailbox is still complete, and needs only its hourly check.
			a.last.Through, a.restedIn = current.began, current.activation
			if a.isCheckDue(current.began) && current.length > 0 && !isHeld {
				q[background] = append(q[background], a)
			}
		case a.awaitsDelivery(current):
			// One job follows when the delivery must have ended. The mailbox keeps its time until then.
		case a.isDisabled() && a.seen == a.startedWith:
			// Nothing shows that the account was enabled, so it waits for its turn.
			if time.Since(a.endedAt) >= a.pause {
				disabled = append(disabled, a)
			}
		case (a.isSlow || a.isBulk) && current.waitsForJobs():
			// A switchover names the mailbox, and does not wait for it.
		case a.isBulk:
			if time.Since(a.endedAt) >= a.pause {
				q[bulk] = append(q[bulk], a)
			}
		case isHeld && isWatched && a.last.Activation != current.activation:
			// The first job of an activation compares all messages, which would slow down the logins.
		case a.followsRaise(current):
			// Its job may have to wait for the logins of other users.
			raised = append(raised, a)
		case isPressing && wasCopied:
			// The user has changed the mailbox, or its job has just failed for the first time.
			q[urgent] = append(q[urgent], a)
		case current.waitsForJobs() || time.Since(a.endedAt) >= a.pause:
			// The mailbox was never copied, keeps failing, or has no fingerprints.
			q[background] = append(q[background], a)
		}
	}

	if !p.crowd.isArriving(len(raised), current) {
		q[urgent] = append(q[urgent], raised...)
	}

	// Let the jobs go first that have waited longest, and only a few of the disabled accounts.
	byStart := func(a, b *account) int { return a.startedAt.Compare(b.startedAt) }
	slices.SortStableFunc(disabled, byStart)
	q[background] = append(q[background], disabled[:min(len(disabled), disabledMax)]...)
	for _, queue := range q {
		slices.SortStableFunc(queue, byStart)
	}
	return q
}

// awaitsDelivery reports whether a job could only find out that a delivery has not written the index, which is rare. The wait is
// short in any case, because it holds back the time of the report.
func (a *account) awaitsDelivery(current round) bool {
	const roundsMax = 3
	hasWaited := current.began.Sub(a.last.Through) >= roundsMax*current.length
	return a.hasSameFingerprints() && !hasWaited && !current.isSwitching
}

// runJobs runs several jobs at a time. The failure of one mailbox is kept with that mailbox. runJobs starts no more
// jobs, and returns an error, only if the peer does not answer.
func (p *Pair) runJobs(ctx context.Context, q queues, current round) (err error) {
	var roundEnd <-chan time.Time
	if current.length > 0 {
		roundEnd = time.After(current.length)
	}

	for {
		// Start as many jobs as the limits allow.
		for kind := range q {
			canStart := func() bool { return len(q[kind]) > 0 && p.pending[kind] < jobsMax[kind] }
			for err == nil && canStart() {
				p.startJob(ctx, q[kind][0], priority(kind), current)
				q[kind] = q[kind][1:]
			}
		}
		if p.pending == [priorities]int{} {
			return err
		}

		// Wait until a job ends and makes room, or the round is over.
		select {
		case <-roundEnd:
			return err
		case e := <-p.ended:
			p.pending[e.priority]--
			if e.err != nil && err == nil { // if the peer is down, all further mailboxes would fail too
				err = p.servers.checkPeer(ctx)
			}
		}
	}
}

// resetPauses lets the next round try all failed mailboxes again.
func (p *Pair) resetPauses() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range p.accounts {
		a.pause = 0
	}
}
