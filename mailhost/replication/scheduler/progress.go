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

// A copy can take days, so a job has an idle timeout instead of a deadline. Its meter also tells administrators how far the seeding is.

// rateWindow is the shortest time over which the speed of a long seeding is averaged.
const rateWindow = 5 * time.Minute

var errStalled = errors.New("sync stalled and was canceled")

// replicateUntilStalled does a job, and cancels it after replication.StallTimeout without progress.
func replicateUntilStalled(ctx context.Context, r replicator, request replication.Request) replication.Result {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	go func() {
		for await.Sleep(ctx, time.Minute) {
			if request.Meter.MeasureStall() >= replication.StallTimeout {
				cancel(errStalled)
			}
		}
	}()

	result := r.Replicate(ctx, request)
	if result.Err != nil && context.Cause(ctx) == errStalled {
		result.State, result.Err, result.IsBadFile = replication.Failed, errStalled, false
	}
	return result
}

// findFailure returns the failure of a mailbox for a report. Its Err is nil if the mailbox has not failed. A long job is a failure only
// if a switchover waits for it.
func (a *account) findFailure(isSwitching bool) Failure {
	last := Failure{Mailbox: a.user, State: a.state, Err: a.err}
	slow := Failure{Mailbox: a.user, State: replication.Failed, Err: errSlow}
	age := time.Since(a.startedAt)
	isCopying := a.meter.HasSent.Load() && age > passingTime

	switch {
	case isSwitching && a.isBulk && a.err == nil:
		return slow
	case isSwitching && a.isBulk, !a.isRunning:
		return last
	case a.meter.MeasureStall() > patience, isSwitching && age > patience:
		return slow
	case isCopying && !isSwitching && !a.isBadFile:
		// The cause of the last failure seems to be gone, and this job may take hours.
		return Failure{}
	}
	return last
}

// noteGain records whether a job has brought the seeding of its mailbox a mebibyte further than any job before.
func (a *account) noteGain() {
	copied := min(a.meter.Copied.Load(), a.meter.Size.Load())
	a.hasGained = copied > a.copiedMax+1<<20
	a.copiedMax = max(a.copiedMax, copied)
}

// measureSeeding returns the progress of all mailboxes of a new server, or else of the single ones that are being seeded. It returns
// the zero value if none is left. The caller holds p.mu.
func (p *Pair) measureSeeding(passive side) (s api.Seeding) {
	measured, isWorking := 0, false
	for _, a := range p.accounts {
		isDone := a.last.Copies[passive].IsRecorded && a.findDamage(passive) != replication.Emptied
		if a.isDisabled() || isDone && p.seeded[passive] {
			continue
		}
		s.Mailboxes++

		size, copied := a.meter.Size.Load(), a.meter.Copied.Load()
		switch {
		case isDone:
			s.MailboxesDone++
			size, copied = a.last.SeedSize, a.last.SeedSize
		case a.last.Copies[passive].IsRecorded:
			size, copied = a.last.SeedSize, 0 // its reseed has not begun
		}

		s.Bytes += size
		s.BytesDone += min(copied, size)
		if isDone || size > 0 {
			measured++
		}
		isWorking = isWorking || !isDone && (a.isRunning || a.err == nil)
	}

	// A mailbox that no job has measured yet counts as an average one.
	s.Bytes += s.Bytes / int64(max(measured, 1)) * int64(s.Mailboxes-measured)
	if isWorking {
		s.Remaining = mail.Duration(p.rate.estimate(s.BytesDone, s.Bytes).Milliseconds())
	} else {
		p.rate = seedingRate{}
	}

	if s.MailboxesDone == s.Mailboxes {
		return api.Seeding{}
	}
	return s
}

// seedingRate is a moving average over one to two rateWindow.
type seedingRate struct{ older, newer sample }

type sample struct {
	at    time.Time
	bytes int64
}

// estimate adds a sample, and returns the time for the remaining bytes. It returns zero if the speed is unknown.
func (r *seedingRate) estimate(done, total int64) time.Duration {
	now := sample{at: time.Now(), bytes: done}
	switch {
	case r.older.bytes == 0 || done < r.older.bytes:
		r.older, r.newer = now, now
	case now.at.Sub(r.newer.at) > rateWindow:
		r.older, r.newer = r.newer, now
	}

	const longest = 365 * 24 * time.Hour // prevents an overflow
	gain, elapsed := done-r.older.bytes, now.at.Sub(r.older.at)
	if gain <= 0 {
		return 0
	}
	return time.Duration(min(float64(elapsed)*float64(total-done)/float64(gain), float64(longest)))
}
