package scheduler

import (
	"context"
	"errors"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/replication"
)

// replicator runs the jobs for one mailbox. *replication.Mailbox implements it.
type replicator interface {
	Replicate(context.Context, replication.Request) replication.Result
}

// account is the scheduler's state for one mailbox. The first three fields need
// no lock, and the rest are guarded by Pair.mu. The running job reports its
// progress to meter.
type account struct {
	user       string
	replicator replicator
	meter      replication.Meter

	// Set when users are listed (users.go).
	knownSince time.Time
	isUnlisted bool // missing from Dovecot's latest user list
	isRestored bool // known from before the service started

	// Set by each survey (survey.go). hadFiles lets hasVanished tell lost files
	// from ones that never existed, and a successful job clears it.
	fingerprints fingerprints
	changedAt    time.Time // start of the last round that found a new fingerprint on the active server
	hadFiles     [2]bool   // a survey found the files, or found their disk unmounted
	isUnmounted  [2]bool   // a disk that may hold the mailbox's files isn't mounted

	// While pathDoubtedAt is after pathVerifiedAt, we assume that the name may
	// point at a different mailbox (see verify.go).
	pathVerifiedAt time.Time // when the name last resolved to checkpoint.Locations on the active server
	pathDoubtedAt  time.Time // when we last had reason to doubt that, such as a failed lookup

	unchangedInActivation uint64 // last activation in which a round or job found the mailbox in sync (see insync.go)

	// Set by startJob for the current or latest job. endJob clears isRunning.
	isRunning         bool
	startedAt         time.Time
	startFingerprints fingerprints

	// Set by endJob. Each round also advances checkpoint.Through while the
	// fingerprints are unchanged.
	checkpoint replication.Summary
	state      replication.State
	err        error // nil unless the last job failed
	// failedOnBadFile means that err is about one of the user's files or
	// folders that Dovecot can't copy, rather than about the server.
	failedOnBadFile bool
	endedAt         time.Time
	locatedAt       time.Time     // when a job last looked up the mailbox's paths on both servers
	backoff         time.Duration // delay before the next job, unless a fingerprint change triggers one
	// comparedAfter is the cluster's log time just before the last job that is
	// certain to have seen every earlier delivery. We report it at the end of a
	// switchover. An unsuccessful job resets it to zero.
	comparedAfter mail.Time
	failsSlowly   bool // a job took a long time to fail, and none has succeeded since

	// Progress of the initial sync. endJob sets these too, the last two through
	// recordProgress.
	needsBulkSync bool  // the initial sync is so large that it runs at bulk priority
	maxCopied     int64 // furthest point any job has reached, in bytes
	madeProgress  bool  // the last job got at least 1 MiB past the previous maxCopied
}

var errSlow = errors.New("sync is slow or stalled")

// startJob runs a job for a in a new goroutine. The job takes one of kind's
// slots. When it finishes, the goroutine updates a and sends on p.ended, so
// that runJobs can free the slot. The send can't block, because the channel has
// room for every slot.
func (p *Pair) startJob(ctx context.Context, a *account, kind priority, current round) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.slotsInUse[kind]++
	a.isRunning, a.startedAt, a.startFingerprints = true, time.Now(), a.fingerprints
	a.meter.Begin()
	r, request := a.replicator, p.buildRequest(a, kind, current)

	p.running.Go(func() {
		jobCtx, cancel := ctx, func() {}
		if current.isFinalPhase {
			jobCtx, cancel = context.WithTimeout(ctx, finalJobTimeout)
		}
		defer cancel()

		result := replicateUntilStalled(jobCtx, r, request)
		isInterrupted := jobCtx.Err() != nil // by a role change, shutdown or finalJobTimeout

		p.mu.Lock()
		defer p.mu.Unlock()
		a.endJob(result, current, isInterrupted)

		hasFailed := a.err != nil && !a.isDisabled()
		// A round that waits for its jobs, such as a switchover's final phase,
		// doesn't promise a retry.
		if willRetry := !current.waitsForJobs() && !isInterrupted; hasFailed && willRetry {
			p.Logger.Warn("mailbox sync failed, will retry", "mailbox", a.user, "error", a.err)
		}
		// The final round retries an earlier round's job, unless it failed slowly.
		abortsSwitchover := hasFailed && (current.isFinalPhase || a.failsSlowly) && a.state != replication.ReseedPending
		p.ended <- jobEnd{priority: kind, err: a.err, abortsSwitchover: abortsSwitchover}
	})
}

// buildRequest returns the request for a's next job. p.mu must be held.
func (p *Pair) buildRequest(a *account, kind priority, current round) replication.Request {
	return replication.Request{
		Activation:   current.activation,
		Active:       current.active,
		Began:        current.began,
		Meter:        &a.meter,
		AdminRequest: p.pendingAdminRequest(a.user),

		UsesFingerprints:   p.usesFingerprints,
		Fingerprints:       a.fingerprints,
		Through:            a.checkpoint.Through,
		PathVerifiedAt:     a.pathVerifiedAt,
		PeerLocation:       a.checkpoint.Locations[peer],
		HasPassiveVanished: a.hasVanished(current.passive),
		// Look up the mailbox's paths again if they're in doubt, after a
		// failure, and every checkInterval.
		MustLocate: a.mayHaveMoved() || a.err != nil || a.isCheckDue(current.began),

		Unmounted:              current.unmounted,
		IsMissingMostMailboxes: current.mostMailboxesMissing,
		IsPassiveSeeded:        p.seeded[current.passive],
		IsUnlisted:             a.isUnlisted,
		IsUsedByOtherAccount:   func() bool { return p.isUsedByOtherAccount(a, current.passive) },

		// A reseed empties the passive mailbox and erases the evidence of
		// damage, so it has to wait until the cluster has received a report
		// made after the last job ended.
		MayReseed: a.checkpoint.NeedsReseed && a.endedAt.Before(p.reportedAt),
		// A switchover's final round would cut a large reseed short.
		MayPostpone: kind != bulk && (!current.waitsForJobs() || current.isFinalPhase && a.checkpoint.NeedsReseed),
		IsSwitching: current.isSwitching,
		WasInSync:   a.unchangedInActivation == current.activation,
	}
}

// endJob applies a job's result to a. started is the round that started the
// job. Pair.mu must be held.
func (a *account) endJob(r replication.Result, started round, isInterrupted bool) {
	a.isRunning, a.endedAt = false, time.Now()
	a.checkpoint, a.state, a.err, a.failedOnBadFile = r.Summary, r.State, r.Err, r.IsBadFile

	if r.IsLocated {
		a.locatedAt = started.began
	}
	if r.IsPathVerified {
		a.pathVerifiedAt = laterOf(a.pathVerifiedAt, started.began)
	}
	switch {
	case r.State != replication.Done:
		a.comparedAfter = 0
	case r.SawAllDeliveries:
		a.comparedAfter = started.logTime
	}

	a.recordProgress()
	if r.State == replication.Done {
		a.hadFiles, a.maxCopied, a.unchangedInActivation = [2]bool{}, 0, started.activation
	}
	// A mailbox whose job was postponed keeps bulk priority until the checkpoint
	// records a verified push to the passive server (IsRecorded), and no reseed is
	// waiting to start.
	isLarge := a.needsBulkSync || r.State == replication.Postponed
	needsFullCopy := !a.checkpoint.Copies[started.passive].IsRecorded || a.checkpoint.NeedsReseed
	a.needsBulkSync = isLarge && needsFullCopy && !a.isDisabled()

	// Flag mailboxes that take a long time to fail, so that a switchover
	// doesn't wait for them. If we interrupted such a job, its error only
	// reflects the cancellation, so report the slowness instead.
	hasFailed := a.err != nil && !a.isDisabled()
	took := a.endedAt.Sub(a.startedAt)
	hasTakenLong := a.failsSlowly || took > slowThreshold || isInterrupted && took > interruptedSlowThreshold
	a.failsSlowly = hasFailed && hasTakenLong
	if a.failsSlowly && isInterrupted {
		a.state, a.err, a.failedOnBadFile = replication.Failed, errSlow, false
	}

	// Back off exponentially, starting at a quarter of a round, while the
	// mailbox keeps failing. Do the same if it has no fingerprints, because we
	// then can't tell when it changes and have to poll it with jobs.
	a.backoff = min(2*a.backoff+started.length/4, maxBackoff)
	if a.err == nil && a.startFingerprints.IsKnown() {
		a.backoff = 0
	}
}
