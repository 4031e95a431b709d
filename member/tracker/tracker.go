// Package tracker implements message tracking, as used by "mailraft track". It
// keeps a searchable record of what happened to each message on the member's
// local disk. Records are retained for tracking-hold-time, long after the
// cluster has deleted the messages themselves.
//
// A [Tracker] builds its records by polling the replicated state, so accepting
// and delivering mail never wait for it. Delivered messages stay in the state
// for the Safety Net hold time, which is normally ample time to record their
// outcomes.
//
// The Tracker saves how far it has read (its position) along with the records.
// A member that is new or was down for too long has a gap, a period with
// missing records, which it backfills from its peers. Message IDs sort by
// acceptance time, so an ID also serves as a point in time, and mail.NewID(t,
// 0, 0) is the lowest ID at time t.
//
// Each member records only the messages of its own shard. Witnesses, which
// don't belong to a shard, record nothing. Rejected mail never enters the
// replicated state, so it's only recorded by the member that rejected it.
// Tracking is best effort: a store failure loses records, but never stops the
// process.
//
// Start with [Tracker.Follow] for recording, and [Tracker.SearchAll] for
// queries. DESIGN.md covers recovery and disk usage.
package tracker

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"mailraft/cluster/link"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/store/tracking"

	"github.com/hashicorp/go-hclog"
)

// State provides read access to the replicated state.
type State interface {
	View() *tables.View
	Settings() *tables.Settings
}

// Config holds a Tracker's dependencies.
type Config struct {
	Self   mail.MemberID
	Name   string      // this member's name
	Caller link.Caller // sends requests to other members
	Store  *tracking.Store
	State  State
	// MaxSize returns the store's size limit, given its current size. Both are
	// in bytes.
	MaxSize func(used int64) int64
	// Shard returns this member's shard. It returns false on a witness, or on a
	// new member that doesn't know its shard yet.
	Shard func() (tables.Shard, bool)
	// Peers returns the addresses of the other members that keep records.
	Peers func() map[mail.MemberID]string
	// MayBackfill reports whether records may be backfilled now. It should return
	// false while the member is still fetching missing mail, which takes
	// priority.
	MayBackfill func() bool
	Logger      hclog.Logger
}

// Tracker writes and searches one member's tracking records. It's safe for
// concurrent use.
type Tracker struct {
	Config
	// rejected holds the current hour's records of rejected mail.
	rejected rejections

	// These copy the search time limits in search_all.go, so that tests can
	// override them.
	sourceBudget, maxSearchDuration time.Duration

	// resumedAt is how far the records went at startup. Earlier failures may have
	// been recorded by a release that didn't index their time.
	resumedAt mail.Time
	searches  chan struct{} // semaphore for SearchAll

	followMu sync.Mutex // held by Follow
	// aged holds the messages that were undelivered and older than the Safety
	// Net hold time at the last Follow. Any that have left the set by the next
	// Follow must have finished. It's nil if unknown or not needed, and is
	// guarded by followMu.
	aged   map[mail.ID]bool
	quotas dailyQuotas // limits each untrusted network's share of the records; guarded by followMu

	mu          sync.Mutex
	pos         position  // guarded by mu
	storedUntil mail.Time // pos.RecordedUntil when pos was last stored, for idleStoreInterval; guarded by mu
}

// position is a checkpoint of how much of the replicated state has been
// recorded. It's written together with the records, so the two are still
// consistent after a crash. The backfill goroutine clears Gap, and Follow
// maintains everything else.
type position struct {
	LastMessage   mail.ID   `cbor:"1,keyasint,omitzero"`  // all messages up to this ID have been recorded
	RecordedUntil mail.Time `cbor:"2,keyasint,omitempty"` // timestamp of the state we last read; outcomes are recorded up to here
	Gap           gap       `cbor:"3,keyasint,omitzero"`
	// OldestActive is a lower bound on the acceptance time of all messages that
	// were still active (undelivered) at RecordedUntil, or zero if unknown.
	OldestActive mail.Time `cbor:"4,keyasint,omitempty"`
}

// gap is a period for which this member may be missing records. It runs from
// the time Since up to the message BeforeID. IDs begin with a timestamp, so
// BeforeID also marks a point in time.
type gap struct {
	Since    mail.Time `cbor:"1,keyasint,omitempty"`
	BeforeID mail.ID   `cbor:"2,keyasint,omitzero"` // zero if there is no gap
}

// New returns a Tracker that resumes from the position saved in c.Store. Use
// [Open] to open the store as well.
func New(c Config) (*Tracker, error) {
	t := &Tracker{Config: c, rejected: rejections{self: c.Self}, sourceBudget: sourceBudget, maxSearchDuration: maxSearchDuration}
	t.searches = make(chan struct{}, maxSearches)
	// b is nil if no position has been saved yet.
	b, err := c.Store.Position()
	if err = errors.Join(err, t.resumeRejections()); err != nil || b == nil {
		return t, err
	}
	if err := tables.Dec.Unmarshal(b, &t.pos); err != nil {
		return nil, fmt.Errorf("decode tracking position: %w", err)
	}
	t.resumedAt = t.pos.RecordedUntil
	return t, nil
}

const (
	followInterval   = time.Second
	flushInterval    = 40 * time.Second // allowing for the flush itself, a crash loses at most a minute of rejections
	trimInterval     = 10 * time.Second // short, to free space before a full disk causes mail to be rejected
	backfillInterval = 2 * time.Second

	idleStoreInterval = 10 * time.Minute // how often the position is stored if there are no new records
	errorBackoff      = time.Minute
	minGap            = time.Minute // a shorter absence is never treated as a gap
)

// Run records messages, backfills gaps and deletes old records until ctx is
// canceled. Errors are logged and retried.
func (t *Tracker) Run(ctx context.Context) {
	var background sync.WaitGroup
	background.Go(func() { t.runBackfill(ctx) })
	background.Go(func() { t.flushPeriodically(ctx) })
	defer background.Wait()

	follow, trim := time.Tick(followInterval), time.Tick(trimInterval)
	for ctx.Err() == nil {
		var err error
		select {
		case <-ctx.Done():
		case <-follow:
			if err = t.resetIfCorrupt(); err == nil {
				err = t.Follow(ctx)
			}
		case <-trim:
			err = t.trim()
		}
		if err != nil && ctx.Err() == nil {
			t.Logger.Warn("cannot update tracking records, will retry", "error", err, "in", errorBackoff)
			await.Sleep(ctx, errorBackoff)
		}
	}
}

// flushPeriodically flushes the records until ctx is canceled, to limit how
// much a crash can lose. It's separate from Run's main loop because Follow can
// take minutes after an outage, and because that loop backs off after an error.
func (t *Tracker) flushPeriodically(ctx context.Context) {
	for await.Sleep(ctx, flushInterval) {
		if err := t.flush(dirtyRecords); err != nil {
			t.Logger.Warn("cannot write tracking records to disk, will retry", "error", err, "in", flushInterval)
		}
	}
}

// Close writes any pending records and closes the store. Call it after the last
// call to [Tracker.Reject], and before closing the replicated state, from which
// it reads the tracking parameters.
func (t *Tracker) Close() error {
	return errors.Join(t.writeRejections(dirtyRecords), t.Store.Close())
}

// flush writes pending records to disk. Of the rejection records in memory, it
// writes only the modified ones unless all is set.
func (t *Tracker) flush(all bool) error {
	return errors.Join(t.writeRejections(all), t.Store.Flush())
}

// resetIfCorrupt empties the store if it has detected corruption. The member
// then recovers as if it were new: Follow rereads the whole state, and older
// records are backfilled from other members. The current hour's rejection
// records are rewritten from memory, but earlier ones are lost.
func (t *Tracker) resetIfCorrupt() error {
	if !t.Store.Corrupted() {
		return nil
	}
	if err := t.resetStore(); err != nil {
		return err
	}
	t.Logger.Error("tracking records were corrupt and have been reset, will copy them from other members")
	return t.flush(allRecords)
}

// resetStore deletes all records and rewinds the position to the start of the
// state. It must not run concurrently with Follow, which would write back its
// old position. Run ensures that by calling both from one goroutine.
func (t *Tracker) resetStore() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.Store.Reset(); err != nil {
		return err
	}
	t.pos = position{}
	return nil
}

// trim deletes expired records, as well as the oldest remaining ones if the
// store is over its size limit.
func (t *Tracker) trim() error {
	v := t.State.View()
	now, keep := v.Applied().Time, v.Params().TrackingHoldTime
	step := v.Settings().Boundary.ClockStep
	v.Close()
	if keep == 0 { // tracking is disabled; Trim drops whole days, so pass tomorrow to include today
		t.rejected.discardAll()
		return errors.Join(t.resetPosition(), t.Store.Trim(now.Add(params.Day), 0 /* maxSize */))
	}
	used, err := t.Store.Size()
	if err != nil {
		return err
	}
	// After the cluster's clock has jumped far ahead, keep using the time from
	// before the jump for a while. If the new time is wrong, we would otherwise
	// delete records that haven't expired.
	if step.PausesExpiry(now) {
		now = step.From
	}
	return t.Store.Trim(now.Add(-keep), t.MaxSize(used))
}

// resetPosition rewinds the position to the start of the state. When tracking
// is re-enabled, Follow will then record the mail that's still in the queue and
// the Safety Net.
func (t *Tracker) resetPosition() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.pos == (position{}) {
		return nil
	}
	return t.writeWithPosition(nil, position{})
}

// detectGap opens or extends the gap if messages may have expired since we last
// read the state, because this member is new or was down or partitioned for a
// long time. The gap is stored along with the next position.
//
// Follow must call it every time, because a restarted member's state is old at
// first and only jumps ahead when it catches up.
func (t *Tracker) detectGap(now mail.Time, p params.Params) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// Delivered messages stay in the state for SafetyNetHoldTime, so we can't
	// have missed any within half that time.
	if t.pos.RecordedUntil != 0 && now.Sub(t.pos.RecordedUntil) < max(p.SafetyNetHoldTime/2, minGap) {
		return
	}
	// Messages that were still undelivered at RecordedUntil may have outcomes
	// that we missed, so the gap starts when the oldest of them could have been
	// accepted. That's one expiration timeout earlier, or more for suspended
	// mail, which doesn't expire. On a new member, it starts at time zero.
	since := t.pos.RecordedUntil.Add(-p.MessageExpirationTimeout)
	if t.pos.OldestActive != 0 {
		since = min(since, t.pos.OldestActive)
	}
	if g := t.pos.Gap; !g.BeforeID.IsZero() {
		since = min(since, g.Since)
	}
	t.pos.Gap = gap{Since: max(since, 0), BeforeID: mail.NewID(now, 0 /* index */, 0 /* n */)}
}

// Follow records the messages that have been accepted or reached an outcome
// since the last call. It does nothing if tracking is disabled or this member
// has no shard. It limits its own CPU use, so catching up after an outage can
// take minutes. [Tracker.Run] calls it every second.
func (t *Tracker) Follow(ctx context.Context) error {
	t.followMu.Lock()
	defer t.followMu.Unlock()
	v := t.State.View()
	defer v.Close()

	p := v.Params()
	shard, hasShard := t.Shard()
	if p.TrackingHoldTime == 0 || !hasShard {
		return nil
	}
	now := v.Applied().Time
	if now < t.currentPosition().RecordedUntil {
		return nil // the log is being replayed, perhaps after corruption; don't overwrite newer records
	}

	t.detectGap(now, p)
	pos := t.currentPosition()

	// Update the existing records first, then add the new messages.
	// FinishedBetween lists the messages with a recent outcome, even if other
	// recipients are pending.
	//
	// Whenever a batch fills up, the writer stores the pos we pass it, so
	// pos.RecordedUntil must not advance until the end. It ignores pos.Gap,
	// which the backfill may clear in the meantime. After an error (w.err), it
	// writes nothing more.
	w := writer{tracker: t, view: v, ctx: ctx, shard: shard, subjects: p.TrackingSubjects, batchStart: time.Now()}
	for id := range v.FinishedBetween(pos.RecordedUntil, now) {
		if id.Compare(pos.LastMessage) > 0 {
			continue // left for addNew
		}
		w.addOnce(id, pos)
	}
	// FinishedBetween can miss messages that are being kept beyond the Safety
	// Net hold time, for a resubmit request (TabPinned) or after a failed
	// resubmission or a database outage (TabRetained). If there are any, look
	// for outcomes in two other ways. addDelivered finds deliveries to a
	// mailbox. addAged finds relays and failures, by comparing t.aged with the
	// new set that it returns.
	var aged map[mail.ID]bool
	if v.Any(tables.Tab(tables.TabPinned)) || v.Any(tables.Tab(tables.TabRetained)) {
		w.addDelivered(pos, now)
		aged = w.addAged(pos, now.Add(-p.SafetyNetHoldTime))
	}

	pos = w.addNew(pos)
	if hourOf(now) != hourOf(pos.RecordedUntil) { // hourly is enough, since a stale value only widens a gap
		pos.OldestActive = findOldestActive(v, now)
	}

	pos.RecordedUntil = now
	w.write(pos)
	if w.err == nil { // otherwise, the next call needs the old set to find the same outcomes again
		t.aged = aged
	}
	return w.err
}

// findOldestActive returns the acceptance time of the cluster's oldest active
// message, or now if there are none.
func findOldestActive(v *tables.View, now mail.Time) mail.Time {
	oldest := now
	for member := range v.Members() {
		// TabOwner lists each member's active messages, oldest first.
		for id := range v.IDs(tables.Tab(tables.TabOwner).Member(member.ID)) {
			oldest = min(oldest, id.Time())
			break
		}
	}
	return oldest
}

// throttle sleeps for four times as long as the work since start took. This
// limits recording to a fifth of one CPU, leaving the rest for mail. It returns
// ctx.Err().
func throttle(ctx context.Context, start time.Time) error {
	await.Sleep(ctx, 4*time.Since(start))
	return ctx.Err()
}

func (t *Tracker) currentPosition() position {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.pos
}

// writeWithPosition writes records together with a new position, and updates
// t.pos on success. t.mu must be held.
func (t *Tracker) writeWithPosition(records []tracking.Record, pos position) error {
	b, err := tables.Enc.Marshal(pos)
	if err != nil {
		return fmt.Errorf("encode tracking position: %w", err)
	}
	if err := t.Store.Write(records, b); err != nil {
		return err
	}
	t.pos, t.storedUntil = pos, pos.RecordedUntil
	return nil
}
