package scheduler

import (
	"context"
	"errors"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/replication"
)

// replicator does the jobs of one mailbox. *replication.Mailbox implements it.
type replicator interface {
	Replicate(context.Context, replication.Request) replication.Result
}

// account is the state of one mailbox in the scheduler. Pair.mu protects the fields after meter.
type account struct {
	user       string
	replicator replicator
	meter      replication.Meter

	// The list of users sets these fields (users.go).
	knownSince time.Time
	isUnlisted bool // the last list has lacked the user

	// Each look sets these fields (look.go).
	seen        fingerprints
	hadFiles    [2]bool // a look since the last successful job has found the mailbox on that server
	isUnmounted [2]bool // a disk of the mailbox is missing on that server, and may have its files

	// Questions about the location set these fields (verify.go), and so do jobs.
	verifiedAt time.Time // the name led to last.Locations on the active server at this time
	doubtedAt  time.Time // when that server last gave another answer, or none

	restedIn uint64 // the last activation in which chooseJobs found the mailbox unchanged

	// startJob sets these fields.
	isRunning   bool
	startedAt   time.Time
	startedWith fingerprints

	// endJob sets these fields. A round advances last.Through while the fingerprints stay the same.
	last          replication.Summary
	state         replication.State
	err           error // nil unless the job has failed
	isBadFile     bool
	endedAt       time.Time
	checkedAt     time.Time     // when both servers were last asked where they keep the mailbox
	pause         time.Duration // before the next job that no change of the fingerprints has caused
	comparedAfter mail.Time     // the logTime of the last job that has seen all deliveries; zero after a failure
	isSlow        bool          // it has failed after a long time, and has not succeeded since

	// endJob also follows a first copy.
	isBulk    bool  // it is large
	copiedMax int64 // the most bytes that a job has reached
	hasGained bool  // the last job has raised copiedMax
}

var errSlow = errors.New("sync is slow or stalled")

// startJob starts the work on a mailbox.
func (p *Pair) startJob(ctx context.Context, a *account, kind priority, current round) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pending[kind]++
	a.isRunning, a.startedAt, a.startedWith = true, time.Now(), a.seen
	a.meter.Begin()
	r, request := a.replicator, p.buildRequest(a, kind, current)

	p.running.Go(func() {
		limited, cancel := ctx, func() {}
		if current.isClosed {
			limited, cancel = context.WithTimeout(ctx, closedJobTimeout)
		}
		defer cancel()

		result := replicateUntilStalled(limited, r, request)
		isInterrupted := limited.Err() != nil // by new roles, or for the sake of other users

		p.mu.Lock()
		defer p.mu.Unlock()
		a.endJob(result, current, isInterrupted)

		hasFailed := a.err != nil && !a.isDisabled()
		if willRetry := !current.waitsForJobs() && !isInterrupted; hasFailed && willRetry {
			p.Logger.Warn("mailbox sync failed, will retry", "mailbox", a.user, "error", a.err)
		}
		p.ended <- ending{priority: kind, err: a.err}
	})
}

// buildRequest returns the request for a job. The caller holds p.mu.
func (p *Pair) buildRequest(a *account, kind priority, current round) replication.Request {
	return replication.Request{
		Activation: current.activation,
		Active:     current.active,
		Began:      current.began,
		Meter:      &a.meter,
		Order:      p.findOrder(a.user),

		LooksAtFiles: p.looksAtFiles,
		Seen:         a.seen,
		Through:      a.last.Through,
		VerifiedAt:   a.verifiedAt,
		PeerLocation: a.last.Locations[peer],
		HasVanished:  a.hasVanished(current.passive),
		MustLocate:   a.mayHaveMoved() || a.err != nil || a.isCheckDue(current.began),

		Unmounted:          current.unmounted,
		LacksMostMailboxes: current.lacksMostMailboxes,
		IsPassiveSeeded:    p.seeded[current.passive],
		IsInUse:            func() bool { return p.isInUse(a, current.passive) },

		MayReseed:   a.last.NeedsReseed && a.endedAt.Before(p.reportedAt),
		MayPostpone: kind != bulk && !current.waitsForJobs(),
		IsSwitching: current.isSwitching,
		HasRested:   a.restedIn == current.activation,
	}
}

// endJob takes over the result of a job that a round has started.
func (a *account) endJob(r replication.Result, started round, isInterrupted bool) {
	a.isRunning, a.endedAt = false, time.Now()
	a.last, a.state, a.err, a.isBadFile = r.Summary, r.State, r.Err, r.IsBadFile

	// Note the proofs of the job.
	if r.IsLocated {
		a.checkedAt = started.began
	}
	if r.IsVerified {
		a.verifiedAt = findLater(a.verifiedAt, started.began)
	}
	switch {
	case r.State != replication.Done:
		a.comparedAfter = 0
	case r.IsIndexed:
		a.comparedAfter = started.logTime
	}

	// Follow a first copy.
	a.noteGain()
	if r.State == replication.Done {
		a.hadFiles, a.copiedMax = [2]bool{}, 0
	}
	isLarge := a.isBulk || r.State == replication.Postponed
	a.isBulk = isLarge && !a.last.Copies[started.passive].IsRecorded && !a.isDisabled()

	// A switchover must not wait for a mailbox whose jobs take long to fail.
	hasFailed := a.err != nil && !a.isDisabled()
	took := a.endedAt.Sub(a.startedAt)
	hasTakenLong := a.isSlow || took > patience || isInterrupted && took > backlogTime
	a.isSlow = hasFailed && hasTakenLong
	if a.isSlow && isInterrupted {
		a.state, a.err, a.isBadFile = replication.Failed, errSlow, false
	}

	// The pause grows as long as the mailbox fails, or has no fingerprints.
	a.pause = min(2*a.pause+started.length/4, pauseMax)
	if a.err == nil && a.startedWith.IsKnown() {
		a.pause = 0
	}
}
