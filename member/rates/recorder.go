// Package rates stores the time series for charts: accepted, delivered, deferred and rejected mail for each minute of the
// last seven days.
//
// Each member counts its own mail, and proposes the counts once a minute. So every member has the
// history of all members in the replicated state. A minute without mail gets a row too, because a
// minute without any row means that no member was running.
//
// Without a quorum, the counts wait in memory. They are lost if the member stops before the quorum is back.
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
	// clockPause is how long to wait if the time of the boundary is a little behind.
	clockPause = time.Second
	// flushTime limits how long a stopping member waits for a quorum to store its last counts.
	flushTime = time.Second
)

// Totals are the numbers of a member since the start of its process.
type Totals struct {
	Accepted, Rejected  uint64 // messages
	Delivered, Deferred uint64 // recipients
}

// Config has the parts of a member that a Recorder needs.
type Config struct {
	Now     func() mail.Time
	Totals  func() Totals
	Queue   func() (messages int, known bool) // active messages of the boundary
	Propose func(context.Context, command.Kind, any) (command.Answer, error)
	Logger  hclog.Logger
}

// Recorder writes the counts of one member to the replicated state.
type Recorder struct {
	Config
	minute  mail.Time          // beginning of the current minute
	counted Totals             // at the beginning of the current minute
	pending []tables.MailCount // ended minutes that are not in the state yet, oldest first
}

// NewRecorder returns a recorder that begins with the current minute.
func NewRecorder(c Config) *Recorder { return &Recorder{Config: c, minute: minuteOf(c.Now())} }

// minuteOf returns the beginning of the minute that contains t.
func minuteOf(t mail.Time) mail.Time { return t.Truncate(time.Minute) }

// Run proposes the counts at the end of each minute, until ctx ends.
func (r *Recorder) Run(ctx context.Context) {
	for r.awaitNextMinute(ctx) {
		r.endMinute()
		r.proposePending(ctx)
	}
}

// Flush proposes the counts of the current minute when the member stops. Run must have returned.
func (r *Recorder) Flush(ctx context.Context) {
	if r.Totals() != r.counted {
		r.endMinute()
	}
	ctx, cancel := context.WithTimeout(ctx, flushTime)
	defer cancel()
	r.proposePending(ctx)
}

// awaitNextMinute returns false if ctx ends first.
func (r *Recorder) awaitNextMinute(ctx context.Context) bool {
	for {
		now := r.Now()
		if minuteOf(now) != r.minute {
			return true
		}
		left := r.minute.Add(time.Minute).Sub(now)
		if !await.Sleep(ctx, max(left, clockPause)) {
			return false
		}
	}
}

// endMinute adds the mail of the current minute to the pending counts, and begins the next minute.
func (r *Recorder) endMinute() {
	totals := r.Totals()
	count := tables.MailCount{
		Minute:    r.minute,
		Nonce:     rand.Uint32(), // gives the rows of one minute different keys
		Accepted:  totals.Accepted - r.counted.Accepted,
		Rejected:  totals.Rejected - r.counted.Rejected,
		Delivered: totals.Delivered - r.counted.Delivered,
		Deferred:  totals.Deferred - r.counted.Deferred,
	}
	count.Queue, count.HasQueue = r.Queue()
	r.pending = append(r.pending, count)
	if len(r.pending) > api.RatesMinutesMax {
		r.pending = r.pending[1:]
	}
	r.minute, r.counted = minuteOf(r.Now()), totals
}

// proposePending proposes the pending counts. After an error, the remaining counts stay pending.
func (r *Recorder) proposePending(ctx context.Context) {
	for len(r.pending) > 0 {
		batch := r.pending[:min(len(r.pending), command.MailCountsMax)]
		answer, err := r.Propose(ctx, command.KindMailCounts, command.MailCounts{Counts: batch})
		if err != nil || answer.Refused != nil {
			r.Logger.Debug("cannot store mail statistics, will retry", "error", err, "refusal", answer.Refused)
			return
		}
		r.pending = r.pending[len(batch):]
	}
}
