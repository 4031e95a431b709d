package scheduler

import (
	"context"
	"errors"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/mailhost/replication"
)

// This file tracks the progress of running jobs.
//
// Each account has one meter, which all of its jobs update in turn. Its
// StallDuration and HasTransferred describe the current job, while Size and
// Copied carry over, and tell administrators how far seeding has got.

// rateWindow is the minimum period over which the seeding rate is averaged,
// once seeding has run that long.
const rateWindow = 5 * time.Minute

var errStalled = errors.New("sync stalled and was canceled")

// replicateUntilStalled runs a job, canceling it if it makes no progress for
// replication.StallTimeout.
func replicateUntilStalled(ctx context.Context, r replicator, request replication.Request) replication.Result {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	go func() {
		for await.Sleep(ctx, time.Minute) {
			if request.Meter.StallDuration() >= replication.StallTimeout {
				cancel(errStalled)
			}
		}
	}()

	result := r.Replicate(ctx, request)
	if result.Err != nil && context.Cause(ctx) == errStalled {
		// Report the stall instead of the job's own error. IsBadFile described
		// that error, so it no longer applies.
		result.State, result.Err, result.IsBadFile = replication.Failed, errStalled, false
	}
	return result
}

// failureToReport returns the mailbox's entry for Result.Failed. Its Err is nil
// if there's nothing to report. This is normally the result of the last job
// that finished, even while another is running. But a running job is reported
// as slow if it has stalled for slowThreshold or, during a switchover, has run
// that long at all. Pair.mu must be held.
func (a *account) failureToReport(isSwitching bool) Failure {
	lastResult := Failure{Mailbox: a.user, State: a.state, Err: a.err}
	slow := Failure{Mailbox: a.user, State: replication.Failed, Err: errSlow}
	age := time.Since(a.startedAt)
	isCopying := a.meter.HasTransferred.Load() && age > failureGracePeriod

	switch {
	// A switchover doesn't wait for a large initial sync (needsBulkSync), so
	// the mailbox counts as failed: as slow if it has no error, and otherwise
	// with that error. The cluster decides whether to go ahead.
	case isSwitching && a.needsBulkSync && a.err == nil:
		return slow
	case isSwitching && a.needsBulkSync, !a.isRunning:
		return lastResult
	case a.meter.StallDuration() > slowThreshold, isSwitching && age > slowThreshold:
		return slow
	case isCopying && !isSwitching && !a.failedOnBadFile:
		// The job is transferring data, and has run for too long to be just
		// another brief failure. It may take hours, so stop reporting the
		// previous job's error, if any. The exception is a file that Dovecot
		// couldn't copy, since this job is likely to fail on it too.
		return Failure{}
	}
	return lastResult
}

// recordProgress records whether the job that just finished got more than 1 MiB
// further with the initial sync than any job since the last successful one.
// Seeding keeps waiting for a mailbox whose jobs fail but make progress, unlike
// one that keeps failing at the same point.
func (a *account) recordProgress() {
	copied := min(a.meter.Copied.Load(), a.meter.Size.Load())
	a.madeProgress = copied > a.maxCopied+1<<20
	a.maxCopied = max(a.maxCopied, copied)
}

// measureSeeding returns the progress of seeding. For a new server, it covers
// every enabled mailbox. Once the server as a whole is seeded (p.seeded), it
// covers only the mailboxes that still need a full copy, such as those of new
// users. It returns the zero value if there's nothing left to seed. p.mu must
// be held.
func (p *Pair) measureSeeding(passive side) (s api.Seeding) {
	// measured counts the mailboxes whose size is known. isWorking is true if
	// any unfinished mailbox is being synced or hasn't failed, without which a
	// time estimate would be meaningless.
	measured, isWorking := 0, false
	for _, a := range p.accounts {
		// A mailbox is done once a sync has completed (IsRecorded, which a
		// reseed clears), unless the passive server has since lost all of its
		// mail or a large reseed is waiting to start.
		isDone := a.checkpoint.Copies[passive].IsRecorded && a.passiveDamage(passive) != replication.Emptied && !a.needsBulkSync
		if a.isDisabled() || a.checkpoint.AliasOf != "" || isDone && p.seeded[passive] {
			continue
		}
		s.Mailboxes++

		// After the initial sync, use the size that it saved in the checkpoint.
		size, copied := a.meter.Size.Load(), a.meter.Copied.Load()
		switch {
		case isDone:
			s.MailboxesDone++
			size, copied = a.checkpoint.SeedSize, a.checkpoint.SeedSize
		case a.checkpoint.Copies[passive].IsRecorded && !a.meter.HasArchived.Load():
			size, copied = a.checkpoint.SeedSize, 0 // synced but then emptied, and its reseed hasn't started
		}

		s.Bytes += size
		s.BytesDone += min(copied, size)
		if isDone || size > 0 {
			measured++
		}
		isWorking = isWorking || !isDone && (a.isRunning || a.err == nil)
	}

	// Assume that mailboxes we haven't measured yet are of average size.
	s.Bytes += s.Bytes / int64(max(measured, 1)) * int64(s.Mailboxes-measured)
	if isWorking {
		s.Remaining = mail.Duration(p.seedingRate.estimate(s.BytesDone, s.Bytes).Milliseconds())
	} else {
		// Start over, so that the idle time doesn't lower the rate.
		p.seedingRate = seedingRate{}
	}

	if s.MailboxesDone == s.Mailboxes {
		return api.Seeding{}
	}
	return s
}

// seedingRate is a moving average of the copying speed, measured from the older
// sample to now. Once per rateWindow, newer replaces older, so the period
// covered varies between rateWindow and twice that.
type seedingRate struct{ older, newer sample }

type sample struct {
	at    time.Time
	bytes int64
}

// estimate records that done out of total bytes have been copied, and returns
// the estimated time remaining. It returns zero if the rate is unknown.
func (r *seedingRate) estimate(done, total int64) time.Duration {
	now := sample{at: time.Now(), bytes: done}
	switch {
	// Restart the measurement if copying hadn't begun yet, or the count has gone down.
	case r.older.bytes == 0 || done < r.older.bytes:
		r.older, r.newer = now, now
	case now.at.Sub(r.newer.at) > rateWindow:
		r.older, r.newer = r.newer, now
	}

	const longest = 365 * 24 * time.Hour // avoid overflowing time.Duration
	gain, elapsed := done-r.older.bytes, now.at.Sub(r.older.at)
	if gain <= 0 {
		return 0
	}
	return time.Duration(min(float64(elapsed)*float64(total-done)/float64(gain), float64(longest)))
}
