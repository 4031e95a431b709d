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
	"mailraft/internal/pressure"

	"github.com/hashicorp/go-hclog"
)

// The state machine works through a resubmit request in small batches, one per
// Advance command in the Raft log. The Driver chooses the size and timing of
// each batch so that the missing mail arrives quickly without delaying new
// mail.
//
// A request scans the deliveries recorded in the Safety Net, and creates new
// messages for those that need to be resubmitted. If the request was created by
// an activation, it first retries any mail still queued for the database.
//
// A request's next batch must pass three checks:
//
//  1. It isn't suspended (see Driver.applyBackPressure).
//  2. The request's congestion window allows it (see Driver.windowAllows).
//  3. Both the cluster-wide rate limit and the request's own limit allow it.
//
// A batch's size is the number of deliveries (rows) that it examines. We can't
// know in advance how many messages or recipients it will create, so we
// normally allow for one of each per row (see Driver.advance).

const (
	maxBatchRows = 32 // deliveries examined per batch; applying one delays new mail by a few milliseconds
	// idleInterval is how long to wait when no request has work to do.
	idleInterval        = 200 * time.Millisecond
	windowPollInterval  = 10 * time.Millisecond  // used while a request's window is full
	minBackoff          = 100 * time.Millisecond // after an error; doubles up to maxBackoff
	maxBackoff          = 5 * time.Second
	pressureGracePeriod = 2 * pressure.MaxReportInterval // time for all members to report their pressure to a new leader
)

// Request describes an open resubmit request. Its counts include the mail that
// is resubmitted on behalf of unavailable members.
type Request struct {
	ID                  uint64
	IsAutomatic         bool // created by an activation or a remount, to restore mail that users are missing
	ForHelpdesk         bool // created by a helpdesk user for one mailbox; has the lowest priority
	Rate                int  // messages per second; if 0, only the cluster-wide limit applies
	Suspended           bool
	SuspendedByPressure bool // Suspended was set by a Driver rather than an administrator
	Ready               bool // Advance has work to do now
	RetriesQueued       bool // true while it's retrying the database's queued mail, before it starts resubmitting
	Sent                int  // recipients resubmitted so far
	Pending             int  // subset of Sent that hasn't been delivered or failed yet
	Deferred            int  // subset of Pending that the mailbox server has deferred
}

// settled returns the number of recipients that have been delivered or have failed.
func (r *Request) settled() int { return r.Sent - r.Pending }

// Batch is the result of one call to [Requests.Advance].
type Batch struct {
	// Messages is the number of messages created. Retrying queued mail creates none.
	Messages int
	More     bool // the request is ready for another batch
	// Searched is the time spent finding the first match, which says nothing about the load.
	Searched time.Duration
}

// Requests gives a Driver access to the cluster's resubmit requests for one
// Raft term. Advance and Suspend fail once the term is over. They return a
// *mail.Reply error if the state machine rejects the change.
type Requests interface {
	// ListOpen returns the open requests and the cluster-wide rate limit in
	// messages per second, which is always positive. The changed channel is
	// closed on any change to the replicated state, which may have added a
	// request.
	ListOpen() (list []Request, rate int, changed <-chan struct{})
	// Advance processes a request's next batch, examining at most rows deliveries
	// from its next match on.
	Advance(ctx context.Context, id uint64, rows int) (Batch, error)
	// Suspend suspends a request because of back pressure if on is true.
	// Otherwise it resumes a request that was suspended for that reason.
	Suspend(ctx context.Context, id uint64, on bool, reason string) error
}

// Driver advances resubmit requests, one batch at a time, for one Raft term.
// Automatic requests go first and helpdesk requests last, with the oldest first
// in each class.
type Driver struct {
	requests  Requests
	pressures func() []pressure.Member
	log       hclog.Logger

	started      time.Time
	totalLimiter rateLimiter // shared by all requests
	window       window
	pacers       map[uint64]*pacer // by request ID; only cleared when no request is open
	// suspendedAt holds, by request ID, the highest severity at which a request
	// has been suspended during the current period of back pressure.
	suspendedAt map[uint64]severity
}

// pacer holds the Driver's pacing state for one request.
type pacer struct {
	limiter        rateLimiter // only used if the request has its own rate limit
	stall          *stall      // when the window last had room or a recipient settled; nil after each batch
	lastBatchEmpty bool        // the last batch scanned deliveries and found none to resubmit
	notBefore      time.Time   // earliest next batch; set if the state machine rejects one, or there's no more work
}

// NewDriver returns a Driver for r. The pressures function must return the back
// pressure of every member that has reported it recently.
func NewDriver(r Requests, pressures func() []pressure.Member, log hclog.Logger) *Driver {
	return &Driver{
		requests:    r,
		pressures:   pressures,
		log:         log,
		started:     time.Now(),
		window:      window{size: minWindow},
		pacers:      map[uint64]*pacer{},
		suspendedAt: map[uint64]severity{},
	}
}

// Run advances requests until ctx is canceled, retrying errors with exponential
// backoff. The caller must cancel ctx when the Raft term ends.
func (d *Driver) Run(ctx context.Context) {
	var backoff time.Duration
	for ctx.Err() == nil {
		wait, err := d.runNextBatch(ctx)
		if err != nil && ctx.Err() == nil {
			backoff = min(max(2*backoff, minBackoff), maxBackoff)
			d.log.Debug("cannot advance resubmit requests, will retry", "error", err, "in", backoff)
			wait = backoff
		} else {
			backoff = 0
		}
		if wait > 0 {
			await.Sleep(ctx, wait)
		}
	}
}

// runNextBatch runs one batch if any request is eligible, and returns how long
// to wait before calling it again. If there are no open requests, it blocks
// until that may have changed.
func (d *Driver) runNextBatch(ctx context.Context) (time.Duration, error) {
	list, rate, changed := d.requests.ListOpen()
	if len(list) == 0 {
		clear(d.pacers)
		clear(d.suspendedAt)
		select {
		case <-changed:
		case <-ctx.Done():
		}
		// The state changes with every message, so pause before looking again.
		return idleInterval, nil
	}

	members := d.pressures()
	if err := d.applyBackPressure(ctx, list, members); err != nil {
		return idleInterval, err
	}
	if !slices.ContainsFunc(members, pressure.Member.HasLongQueue) {
		ignoreDeferred(list)
	}

	now := time.Now()
	d.totalLimiter.refill(now, rate)
	next, wait := d.chooseRequest(list, now)
	if next == nil {
		return wait, nil
	}
	return 0, d.advance(ctx, next, now)
}

// severity is how urgently back pressure calls for suspending a request.
type severity int

const (
	harmless  severity = iota
	strained           // a member is at Medium or higher; only applies to manual requests
	exhausted          // a member that the quorum needs is about to run out of disk space or memory
)

// assessPressure returns the severity of the members' back pressure for q, and
// the reason for it. Users are missing an automatic request's mail, so it only
// stops to keep the quorum.
func assessPressure(q Request, members []pressure.Member) (severity, string) {
	for _, m := range members {
		if reason := m.DescribeExhaustion(); reason != "" && m.IsNeeded {
			return exhausted, m.Name + ": " + reason
		}
	}
	if level, reason := pressure.Highest(members); level >= pressure.Medium && !q.IsAutomatic {
		return strained, reason
	}
	return harmless, ""
}

// applyBackPressure suspends requests as assessPressure dictates, and marks
// them as Suspended in list. It resumes them once the pressure clears, but a
// new leader first gives every member time to report its level.
//
// A request is only suspended once at each severity, so that an administrator
// can overrule us by resuming it.
func (d *Driver) applyBackPressure(ctx context.Context, list []Request, members []pressure.Member) error {
	mayResume := time.Since(d.started) >= pressureGracePeriod
	for i, q := range list {
		current, reason := assessPressure(q, members)
		if q.Suspended || current < d.suspendedAt[q.ID] {
			d.suspendedAt[q.ID] = current
		}

		suspend := current > d.suspendedAt[q.ID]
		resume := current == harmless && q.SuspendedByPressure && mayResume
		if !suspend && !resume {
			continue
		}

		err := d.requests.Suspend(ctx, q.ID, suspend, reason)
		if err != nil && !isRejection(err) {
			return fmt.Errorf("apply back pressure to request %d: %w", q.ID, err)
		}
		list[i].Suspended = suspend
		if err == nil && suspend {
			d.log.Info("resubmit request suspended because of back pressure", "request", q.ID, "reason", reason)
		} else if err == nil {
			d.log.Info("resubmit request resumed after back pressure cleared", "request", q.ID)
		}
	}
	return nil
}

func isRejection(err error) bool {
	_, ok := errors.AsType[*mail.Reply](err)
	return ok
}

// chooseRequest returns the highest-priority request that may run a batch now.
// If there isn't one, it returns nil and how long to wait before trying again.
// It sorts list in place.
func (d *Driver) chooseRequest(list []Request, now time.Time) (*Request, time.Duration) {
	rank := func(q Request) int {
		switch {
		case q.IsAutomatic:
			return 0
		case q.ForHelpdesk:
			return 2
		}
		return 1
	}
	slices.SortStableFunc(list, func(a, b Request) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.ID, b.ID))
	})

	wait := idleInterval
	for i := range list {
		q := &list[i]
		if d.pacers[q.ID] == nil {
			d.pacers[q.ID] = &pacer{}
		}
		p := d.pacers[q.ID]

		if q.Suspended || !q.Ready || now.Before(p.notBefore) {
			continue
		}
		if !d.windowAllows(q, now) {
			wait = min(wait, windowPollInterval)
			continue
		}

		delay := d.totalLimiter.delay()
		if q.Rate > 0 {
			p.limiter.refill(now, q.Rate)
			delay = max(delay, p.limiter.delay())
		}
		if delay <= 0 {
			return q, 0
		}
		wait = min(wait, delay)
	}
	return nil, wait
}

// windowAllows reports whether the congestion window permits another batch for
// q. It also tracks how long q has been stalled, meaning that its window is
// full and none of its recipients are finishing.
//
// A stalled request gets one batch every maxStall anyway, since its pending
// recipients may be waiting for a database that has no active copy, while the
// next ones belong to a database that works. To avoid filling the queue, that
// stops at 2*maxWindow pending recipients. Each recipient that has settled
// exempts one deferred recipient from this limit, because if mail is getting
// through, the deferrals are probably just full mailboxes.
func (d *Driver) windowAllows(q *Request, now time.Time) bool {
	hasRoom := d.window.available(q) > 0
	settled := q.settled()
	p := d.pacers[q.ID]
	if hasRoom || p.stall == nil || p.stall.settled != settled {
		p.stall = &stall{settled: settled, since: now}
		return hasRoom
	}
	return now.Sub(p.stall.since) >= maxStall && q.Pending-min(q.Deferred, settled) < 2*maxWindow
}

// advance runs one batch of q, as large as the rate limits and the window
// allow. After a scan that found nothing, it uses the full batch size instead,
// to skip quickly over deliveries that don't need resubmitting. If that batch
// exceeds a rate limit, the next one waits longer.
func (d *Driver) advance(ctx context.Context, q *Request, now time.Time) error {
	p := d.pacers[q.ID]
	rows := maxBatchRows
	if !p.lastBatchEmpty {
		// rows is never 0. A limiter always has at least 1 available, and a
		// stalled request, whose window is full, still gets minWindow.
		rows = min(rows, d.totalLimiter.available(), max(d.window.available(q), minWindow))
		if q.Rate > 0 {
			rows = min(rows, p.limiter.available())
		}
	}

	start := time.Now()
	p.stall = nil
	batch, err := d.requests.Advance(ctx, q.ID, rows)
	d.window.adjustForLatency(time.Since(start)-batch.Searched, time.Now())
	if isRejection(err) { // for example, the request no longer exists
		d.log.Debug("resubmit batch rejected", "request", q.ID, "error", err)
		p.notBefore = now.Add(maxBackoff)
		return nil
	}
	if err != nil {
		return fmt.Errorf("advance request %d: %w", q.ID, err)
	}

	d.totalLimiter.spend(batch.Messages)
	if q.Rate > 0 {
		p.limiter.spend(batch.Messages)
	}
	p.lastBatchEmpty = batch.Messages == 0 && !q.RetriesQueued
	if !batch.More {
		p.notBefore = now.Add(idleInterval)
	}
	return nil
}
