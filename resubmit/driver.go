package resubmit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// After a failover or a restore, a mailbox database lacks recent mail, and a resubmit request sends
// that mail again. The state machine does this in small pieces, one for each Advance command in the
// Raft log. The Driver runs on the leader and decides when the next piece is proposed and how large
// it is, so that the missing mail arrives soon, but new mail is not delayed.
//
// A request gets its next piece only if all of this is true:
//
//  1. No member reports back pressure, a shortage of disk space or memory, or a very long queue. A request that
//     only retries mail which is queued already is exempt.
//  2. Its window has room. The window limits the recipients in flight, which have no outcome yet, and shrinks
//     when the cluster slows down (window.go). After a stall, a long time without any outcome, a piece is sent anyway.
//  3. The rate limit for all requests allows it, and so does the limit of the request.

const (
	pieceRows    = 32 // most deliveries of one piece; applying them delays new mail by some milliseconds
	idleInterval = 200 * time.Millisecond
	windowPause  = 10 * time.Millisecond  // while the window of a request is full
	errorMin     = 100 * time.Millisecond // first pause after an error; it doubles up to errorMax
	errorMax     = 5 * time.Second
	reportTime   = 2 * intervalMax // after which a new leader has received the pressure of all members
)

// Request is an open resubmit request. A message is normally sent again by the member that delivered it. If
// other members stand in for that member, they use requests of their own (shadow requests), whose numbers are
// included here.
type Request struct {
	ID            uint64
	Activation    bool // created when another copy of the database was activated, as in a failover
	OwnMail       bool // of a helpdesk, which must not delay an administrator
	Rate          int  // most messages per second; 0 means no limit of its own
	Suspended     bool
	BackPressure  bool // suspended by a Driver because of back pressure
	Ready         bool // Advance would do something now
	RetriesQueued bool // Advance makes queued mail for the database due now, and sends nothing
	Sent          int  // recipients that mail was sent to again
	Pending       int  // those of them without an outcome
	Deferred      int  // those of the pending ones that the mailbox server has deferred
}

// settled returns the number of recipients with an outcome.
func (r *Request) settled() int { return r.Sent - r.Pending }

// Piece is the result of one Advance.
type Piece struct {
	Messages int  // created
	More     bool // another piece has something to do already
}

// Requests are the resubmit requests of the cluster during one Raft term. Proposals are
// refused when the term is over.
type Requests interface {
	// Open returns the open requests, and the limit for all of them in messages per
	// second. changed is closed when a request may have been added since.
	Open() (list []Request, rate int, changed <-chan struct{})
	// Advance does the next piece of a request, which looks at the given number of
	// deliveries at most.
	Advance(ctx context.Context, id uint64, rows int) (Piece, error)
	// Suspend suspends a request because of back pressure, or resumes one that was
	// suspended for this reason.
	Suspend(ctx context.Context, id uint64, on bool, reason string) error
}

// Driver advances the resubmit requests during one term, one piece at a time: first those of activations, last
// those of a helpdesk, and otherwise the oldest. It respects the rate limits, slows down when new mail
// would be delayed, and suspends the requests under back pressure.
type Driver struct {
	requests Requests
	pressure func() (Level, string)
	log      hclog.Logger

	began  time.Time
	total  rateLimiter // for all requests together
	window window
	paces  map[uint64]*pace // by request
}

// pace is what a Driver remembers about one request.
type pace struct {
	limiter     rateLimiter // used if the request has a rate of its own
	stall       *stall      // nil after a piece
	foundNone   bool        // the last piece created no message
	pausedUntil time.Time   // after a refusal, or when the request had nothing more to do
}

// NewDriver returns a Driver. pressure returns the highest pressure level among the
// members, and the reason.
func NewDriver(r Requests, pressure func() (Level, string), log hclog.Logger) *Driver {
	return &Driver{requests: r, pressure: pressure, log: log, began: time.Now(), window: window{size: windowMin}, paces: map[uint64]*pace{}}
}

// Run advances the requests until ctx ends, which must be when the term is over.
func (d *Driver) Run(ctx context.Context) {
	var errorPause time.Duration
	for ctx.Err() == nil {
		pause, err := d.doNextPiece(ctx)
		if err != nil && ctx.Err() == nil {
			errorPause = min(max(2*errorPause, errorMin), errorMax)
			d.log.Debug("cannot advance resubmit requests, will retry", "error", err, "in", errorPause)
			pause = errorPause
		} else {
			errorPause = 0
		}
		if pause > 0 {
			await.Sleep(ctx, pause)
		}
	}
}

// doNextPiece does one piece of a request, if any may continue. It returns the pause
// before the next call. Without open requests, it first waits for a change.
func (d *Driver) doNextPiece(ctx context.Context) (time.Duration, error) {
	list, rate, changed := d.requests.Open()
	if len(list) == 0 {
		clear(d.paces)
		select {
		case <-changed:
		case <-ctx.Done():
		}
		return idleInterval, nil
	}

	level, reason := d.pressure()
	if err := d.applyBackPressure(ctx, list, level, reason); err != nil {
		return idleInterval, err
	}
	if level >= Medium {
		// Retrying queued mail continues, because it makes the queue shorter.
		list = slices.DeleteFunc(list, func(q Request) bool { return !q.RetriesQueued })
	}

	now := time.Now()
	d.total.fill(now, rate)
	next, pause := d.chooseRequest(list, now)
	if next == nil {
		return pause, nil
	}
	return 0, d.advance(ctx, next, now)
}

// applyBackPressure suspends the requests that send mail while there is back pressure,
// and resumes them afterwards. A new leader resumes them only when it has received the
// pressure of all members.
func (d *Driver) applyBackPressure(ctx context.Context, list []Request, level Level, reason string) error {
	suspend := level >= Medium
	if !suspend && time.Since(d.began) < reportTime {
		return nil
	}

	for _, q := range list {
		mustSuspend := suspend && !q.Suspended && !q.RetriesQueued
		mustResume := !suspend && q.BackPressure
		if !mustSuspend && !mustResume {
			continue
		}

		err := d.requests.Suspend(ctx, q.ID, suspend, reason)
		if err != nil && !isRefusal(err) {
			return fmt.Errorf("apply back pressure to request %d: %w", q.ID, err)
		}
		if err == nil && suspend {
			d.log.Info("resubmit request suspended because of back pressure", "request", q.ID, "reason", reason)
		} else if err == nil {
			d.log.Info("resubmit request resumed after back pressure cleared", "request", q.ID)
		}
	}
	return nil
}

// isRefusal reports whether the state machine has refused a proposal.
func isRefusal(err error) bool {
	_, ok := errors.AsType[*mail.Reply](err)
	return ok
}

// chooseRequest returns the first request that may continue now. If there is none, it
// returns the time until one may be able to.
func (d *Driver) chooseRequest(list []Request, now time.Time) (*Request, time.Duration) {
	class := func(q Request) int {
		switch {
		case q.Activation:
			return 0
		case q.OwnMail:
			return 2
		}
		return 1
	}
	slices.SortStableFunc(list, func(a, b Request) int {
		return cmp.Or(cmp.Compare(class(a), class(b)), cmp.Compare(a.ID, b.ID))
	})

	pause := idleInterval
	for i := range list {
		q := &list[i]
		if d.paces[q.ID] == nil {
			d.paces[q.ID] = &pace{}
		}
		p := d.paces[q.ID]

		if q.Suspended || !q.Ready || now.Before(p.pausedUntil) {
			continue
		}
		if !d.hasRoom(q, now) {
			pause = min(pause, windowPause)
			continue
		}

		delay := d.total.delay()
		if q.Rate > 0 {
			p.limiter.fill(now, q.Rate)
			delay = max(delay, p.limiter.delay())
		}
		if delay <= 0 {
			return q, 0
		}
		pause = min(pause, delay)
	}
	return nil, pause
}

// hasRoom reports whether more recipients of a request may be in flight. It returns
// true also after a long stall, until the request has twice the usual maximum in
// flight.
func (d *Driver) hasRoom(q *Request, now time.Time) bool {
	hasRoom := d.window.room(q) > 0
	settled := q.settled()
	p := d.paces[q.ID]
	if hasRoom || p.stall == nil || p.stall.settled != settled {
		p.stall = &stall{settled: settled, since: now} // no stall so far; one would count from now
		return hasRoom
	}
	return now.Sub(p.stall.since) >= stallMax && q.Pending-min(q.Deferred, settled) < 2*windowMax
}

// advance does one piece of a request. The piece is as large as the rate limits and the
// window allow. It has the full size if the last piece created no message, because only
// messages count for the limits.
func (d *Driver) advance(ctx context.Context, q *Request, now time.Time) error {
	p := d.paces[q.ID]
	rows := pieceRows
	if !p.foundNone {
		rows = min(rows, d.total.available(), max(d.window.room(q), windowMin))
		if q.Rate > 0 {
			rows = min(rows, p.limiter.available())
		}
	}

	begun := time.Now()
	p.stall = nil
	piece, err := d.requests.Advance(ctx, q.ID, rows)
	d.window.recordPiece(time.Since(begun), time.Now())
	if isRefusal(err) { // for example because the request has ended in the meantime
		d.log.Debug("resubmit batch rejected", "request", q.ID, "error", err)
		p.pausedUntil = now.Add(errorMax)
		return nil
	}
	if err != nil {
		return fmt.Errorf("advance request %d: %w", q.ID, err)
	}

	d.total.spend(piece.Messages)
	if q.Rate > 0 {
		p.limiter.spend(piece.Messages)
	}
	p.foundNone = piece.Messages == 0 && !q.RetriesQueued
	if !piece.More {
		p.pausedUntil = now.Add(idleInterval)
	}
	return nil
}
