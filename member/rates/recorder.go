// Package rates keeps the time series behind the console's charts: per-minute
// counts of accepted, delivered, deferred and rejected mail for the last seven
// days.
//
// Each member runs a [Recorder] that proposes its own counts once a minute. The
// counts are stored in the replicated state, so any member can use [Sum] to
// chart the whole cluster. Minutes with no mail are recorded too, to
// distinguish them from minutes when no member was running.
//
// Without a quorum, counts are buffered in memory. They're lost if the member
// stops before the quorum is restored.
package rates

import (
	"context"
	"math/rand/v2"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

const (
	// minSleep prevents busy-waiting when the cluster's time lags slightly
	// behind the wall clock.
	minSleep = time.Second
	// flushTimeout is how long a stopping member waits for its final counts to
	// be stored.
	flushTimeout = time.Second
)

// Totals holds mail counts. A member's totals are cumulative since its process started.
type Totals struct {
	Accepted, Rejected  uint64 // messages
	Delivered, Deferred uint64 // recipients
}

// Config holds a Recorder's dependencies.
type Config struct {
	Now     func() mail.Time
	Totals  func() Totals
	Queue   func() (messages int, known bool) // returns the number of queued messages in the whole cluster
	Propose func(context.Context, command.Kind, any) (command.Result, error)
	Logger  hclog.Logger
}

// Recorder writes one member's per-minute counts to the replicated state. It's
// not safe for concurrent use.
type Recorder struct {
	Config
	minute   mail.Time          // start of the current minute
	baseline Totals             // totals at the start of the current minute
	pending  []tables.MailCount // completed minutes that haven't been stored yet, oldest first
}

// NewRecorder returns a Recorder that starts counting in the current minute.
func NewRecorder(c Config) *Recorder { return &Recorder{Config: c, minute: minuteOf(c.Now())} }

// minuteOf rounds t down to a whole minute.
func minuteOf(t mail.Time) mail.Time { return t.Truncate(time.Minute) }

// Run proposes the counts at the end of each minute until ctx is done.
func (r *Recorder) Run(ctx context.Context) {
	for r.awaitNextMinute(ctx) {
		r.endMinute()
		r.proposePending(ctx)
	}
}

// Flush makes a final attempt to store any pending counts, including those for
// the current partial minute. It waits at most a second. Call it at shutdown,
// after Run has returned.
func (r *Recorder) Flush(ctx context.Context) {
	if r.Totals() != r.baseline {
		r.endMinute()
	}
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	r.proposePending(ctx)
}

// awaitNextMinute blocks until the current minute is over. It returns false if
// ctx is done first.
func (r *Recorder) awaitNextMinute(ctx context.Context) bool {
	for {
		now := r.Now()
		if minuteOf(now) != r.minute {
			return true
		}
		left := r.minute.Add(time.Minute).Sub(now)
		if !await.Sleep(ctx, max(left, minSleep)) {
			return false
		}
	}
}

// endMinute appends the current minute's counts to r.pending and starts a new
// minute. If the buffer is full, the oldest minute is dropped.
func (r *Recorder) endMinute() {
	totals := r.Totals()
	count := tables.MailCount{
		Minute:    r.minute,
		Nonce:     rand.Uint32(), // keeps this row distinct from other rows for the same minute, such as other members'
		Accepted:  totals.Accepted - r.baseline.Accepted,
		Rejected:  totals.Rejected - r.baseline.Rejected,
		Delivered: totals.Delivered - r.baseline.Delivered,
		Deferred:  totals.Deferred - r.baseline.Deferred,
	}
	count.Queue, count.HasQueue = r.Queue()
	r.pending = append(r.pending, count)
	if len(r.pending) > api.MaxRatesMinutes {
		r.pending = r.pending[1:]
	}
	r.minute, r.baseline = minuteOf(r.Now()), totals
}

// proposePending proposes the pending counts in batches. It stops at the first
// failure, leaving the rest for the next call.
func (r *Recorder) proposePending(ctx context.Context) {
	for len(r.pending) > 0 {
		batch := r.pending[:min(len(r.pending), command.MaxMailCounts)]
		result, err := r.Propose(ctx, command.KindMailCounts, command.MailCounts{Counts: batch})
		if err != nil || result.Rejected != nil {
			r.Logger.Debug("cannot store mail statistics, will retry", "error", err, "refusal", result.Rejected)
			return
		}
		r.pending = r.pending[len(batch):]
	}
}
