package pair

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// A copy can take days, so a job has an idle timeout instead of a deadline. It makes progress while its commands end, or while
// "doveadm sync" sends data. The same meter tells administrators how far the seeding is.

const (
	// stallTimeout ends a job that makes no progress.
	stallTimeout = 15 * time.Minute
	// silencePerMessage allows for the work that shows no progress, such as a listing with a cold cache.
	silencePerMessage = 20 * time.Millisecond
	// rateWindow is the shortest time over which the speed of a long seeding is averaged.
	rateWindow = 5 * time.Minute
)

var errStalled = errors.New("it has made no progress for a long time, and was ended")

// meter measures the work on one mailbox. The job writes it while the rounds read it.
type meter struct {
	activeAt atomic.Int64 // the last progress, in Unix nanoseconds
	messages atomic.Int64 // in the active mailbox
	hasSent  atomic.Bool  // the present job has had traffic

	// These count the bytes of a mailbox that is being seeded. They are zero until a job has measured it.
	size, copied atomic.Int64
}

func (m *meter) noteProgress() { m.activeAt.Store(time.Now().UnixNano()) }

func (m *meter) countTraffic(bytes int) {
	m.noteProgress()
	m.hasSent.Store(true)
	m.copied.Add(int64(bytes))
}

// allowSilence returns for how long Dovecot may work on this mailbox without a sign of progress.
func (m *meter) allowSilence() time.Duration {
	return time.Duration(m.messages.Load()) * silencePerMessage
}

// measureStall returns for how long progress has been overdue.
func (m *meter) measureStall() time.Duration {
	return time.Since(time.Unix(0, m.activeAt.Load())) - m.allowSilence()
}

// runUntilStalled does the work on a mailbox, and cancels it after stallTimeout without progress.
func (a *account) runUntilStalled(ctx context.Context, work task) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	go func() {
		for await.Sleep(ctx, time.Minute) {
			if a.meter.measureStall() >= stallTimeout {
				cancel(errStalled)
			}
		}
	}()

	err := work(a, ctx)
	if err != nil && context.Cause(ctx) == errStalled {
		return errStalled
	}
	return err
}

// findFailure returns the error that a report has for a mailbox, or nil. A long job is a failure only if a switchover waits for it.
func (j *job) findFailure(isSwitching bool) error {
	m, age := &j.account.meter, time.Since(j.startedAt)
	isCopying := m.hasSent.Load() && age > passingTime

	switch {
	case isSwitching && j.isBulk:
		return cmp.Or(j.err, errSlow)
	case !j.isRunning:
		return j.err
	case m.measureStall() > patience, isSwitching && age > patience:
		return errSlow
	case isCopying && !isSwitching && !errors.As(j.err, new(badFileError)):
		// The cause of the last failure seems to be gone, and this job may take hours.
		return nil
	}
	return j.err
}

// noteGain records whether a job has brought the seeding of its mailbox a mebibyte further than any job before.
func (j *job) noteGain() {
	copied := min(j.account.meter.copied.Load(), j.account.meter.size.Load())
	j.hasGained = copied > j.copiedMax+1<<20
	j.copiedMax = max(j.copiedMax, copied)
}

// measureSeeding returns the progress of all mailboxes of a new server, or else of the single ones that are being seeded. It returns
// the zero value if none is left. The caller holds p.mu.
func (p *Pair) measureSeeding(passive side) (s api.Seeding) {
	measured, isWorking := 0, false
	for _, j := range p.jobs {
		isDone := j.last.Folders[passive] != nil && j.findDamage(passive) != Emptied
		if j.isDisabled() || isDone && p.seeded[passive] {
			continue
		}
		s.Mailboxes++

		size, copied := j.account.meter.size.Load(), j.account.meter.copied.Load()
		switch {
		case isDone:
			s.MailboxesDone++
			size, copied = j.last.SeedSize, j.last.SeedSize
		case j.last.Folders[passive] != nil:
			size, copied = j.last.SeedSize, 0 // its reseed has not begun
		}

		s.Bytes += size
		s.BytesDone += min(copied, size)
		if isDone || size > 0 {
			measured++
		}
		isWorking = isWorking || !isDone && (j.isRunning || j.err == nil)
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
