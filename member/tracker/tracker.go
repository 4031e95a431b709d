// Package tracker records on this member's disk what became of each message. It keeps the
// records for tracking-hold-time, long after the boundary has deleted the messages.
//
// The records follow the replicated state, so accepting and delivering mail never waits for them. The state keeps delivered
// messages for the hold time, which is long enough to record their outcomes. If this member was down for so long that messages
// have expired meanwhile, it copies their records from other members. Rejected mail is not in the replicated state, so only the
// member that rejected it has a record. A member records only the messages of its own shard, and a witness records nothing.
//
// The package never stops the process. Without its store, only the records are missing.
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

// State is the replicated state, which the records follow.
type State interface {
	View() *tables.View
	Settings() *tables.Settings
}

// Config has what a Tracker needs.
type Config struct {
	Self   mail.MemberID
	Name   string      // of this member
	Caller link.Caller // sends requests to other members
	Store  *tracking.Store
	State  State
	// SizeMax returns the size limit of the records in bytes. used is their present size.
	SizeMax func(used int64) int64
	// Shard returns the shard of this member. It returns false on a witness, and until a new member knows its shard.
	Shard func() (tables.Shard, bool)
	// Peers returns the addresses of the other members that have records.
	Peers func() map[mail.MemberID]string
	// MayCopy reports whether this member has fetched all mail that it lacks, which is more urgent.
	MayCopy func() bool
	Logger  hclog.Logger
}

// Tracker writes the records of one member, and finds them.
type Tracker struct {
	Config
	rejected rejections

	sourceTime, searchTime time.Duration // limits of a search; tests change them
	searches               chan struct{} // has a value for each running SearchAll

	following sync.Mutex       // held by Follow
	aged      map[mail.ID]bool // guarded by following; see findAged; nil: unknown
	shares    shares           // guarded by following

	mu         sync.Mutex
	at         position  // guarded by mu
	storedSeen mail.Time // guarded by mu; at.Seen when the position was last stored
}

// position says how far the records have followed the state. It is stored with the records, so that after
// a crash, the records and the position are those of the same earlier moment.
type position struct {
	Created mail.ID   `cbor:"1,keyasint,omitzero"`  // every message up to this one has a record
	Seen    mail.Time `cbor:"2,keyasint,omitempty"` // time of the state whose outcomes the records have
	Missing gap       `cbor:"3,keyasint,omitzero"`
	// Active is a time before which no message was accepted that was still active at Seen. It is zero if unknown.
	Active mail.Time `cbor:"4,keyasint,omitempty"`
}

// gap is a part of the history for which this member may lack records.
type gap struct {
	Since  mail.Time `cbor:"1,keyasint,omitempty"`
	Before mail.ID   `cbor:"2,keyasint,omitzero"` // zero: there is no gap
}

// New returns a tracker that continues where the last process has stopped.
func New(c Config) (*Tracker, error) {
	t := &Tracker{Config: c, rejected: rejections{self: c.Self}, sourceTime: sourceTime, searchTime: searchTime}
	t.searches = make(chan struct{}, searchesMax)
	b, err := c.Store.Position()
	if err = errors.Join(err, t.resumeRejections()); err != nil || b == nil {
		return t, err
	}
	if err := tables.Dec.Unmarshal(b, &t.at); err != nil {
		return nil, fmt.Errorf("decode tracking position: %w", err)
	}
	return t, nil
}

const (
	followEvery = time.Second
	flushEvery  = 40 * time.Second // with the time for a flush, a crash loses at most the rejected mail of a minute
	trimEvery   = 10 * time.Second // often, so that space is freed before a full disk causes mail to be rejected
	copyEvery   = 2 * time.Second

	idleStoreEvery = 10 * time.Minute // for the position, while there are no new records
	errorPause     = time.Minute
	gapMin         = time.Minute // in a shorter time, no member misses anything
)

// Run records messages until ctx ends.
func (t *Tracker) Run(ctx context.Context) {
	var background sync.WaitGroup
	background.Go(func() { t.copyMissing(ctx) })
	background.Go(func() { t.flushRegularly(ctx) })
	defer background.Wait()

	follow, trim := time.Tick(followEvery), time.Tick(trimEvery)
	for ctx.Err() == nil {
		var err error
		select {
		case <-ctx.Done():
		case <-follow:
			if err = t.replaceDamaged(); err == nil {
				err = t.Follow(ctx)
			}
		case <-trim:
			err = t.trim()
		}
		if err != nil && ctx.Err() == nil {
			t.Logger.Warn("cannot update tracking records, will retry", "error", err, "in", errorPause)
			await.Sleep(ctx, errorPause)
		}
	}
}

// flushRegularly limits what a crash loses, until ctx ends. It is not part of the loop in Run, because Follow can take
// minutes after a downtime, and because that loop pauses after an error.
func (t *Tracker) flushRegularly(ctx context.Context) {
	for await.Sleep(ctx, flushEvery) {
		if err := t.flush(changedRecords); err != nil {
			t.Logger.Warn("cannot write tracking records to disk, will retry", "error", err, "in", flushEvery)
		}
	}
}

// Close writes all records to disk, and closes the store. Call it after the last Reject, and before the
// state is closed.
func (t *Tracker) Close() error {
	return errors.Join(t.writeRejections(changedRecords), t.Store.Close())
}

// flush writes all records to disk. With all, this includes the records of rejected mail that have not changed.
func (t *Tracker) flush(all bool) error {
	return errors.Join(t.writeRejections(all), t.Store.Flush())
}

// replaceDamaged begins new records if damage was found. Follow then reads the whole state again, and the records
// of older messages are copied from other members, as for a new member. Only mail that this member rejected before
// the present hour is not recorded any more.
func (t *Tracker) replaceDamaged() error {
	if !t.Store.Damaged() {
		return nil
	}
	if err := t.renew(); err != nil {
		return err
	}
	t.Logger.Error("tracking records were corrupt and have been reset, will copy them from other members")
	return t.flush(allRecords)
}

// renew deletes all records, and begins at the start of the state.
func (t *Tracker) renew() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.Store.Renew(); err != nil {
		return err
	}
	t.at = position{}
	return nil
}

// trim deletes expired records, and the oldest ones if the store is too large.
func (t *Tracker) trim() error {
	v := t.State.View()
	now, keep := v.Applied().Time, v.Params().TrackingHoldTime
	step := v.Settings().Boundary.Step
	v.Close()
	if keep == 0 { // tracking is switched off, so today's records are deleted too
		t.rejected.forget()
		return errors.Join(t.resetPosition(), t.Store.Trim(now.Add(params.Day), 0))
	}
	used, err := t.Store.Size()
	if err != nil {
		return err
	}
	if step.Pauses(now) {
		now = step.From
	}
	return t.Store.Trim(now.Add(-keep), t.SizeMax(used))
}

// resetPosition lets Follow begin at the start of the state, so that the mail in the queue and the Safety Net gets
// records again when tracking is switched on.
func (t *Tracker) resetPosition() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.at == (position{}) {
		return nil
	}
	return t.store(nil, position{})
}

// findGap notices that messages may have expired since the state was read last: this member is new, or
// it was down or without contact for long. It must be called for each state that is read, because a
// member first gets the newest state some time after its start.
func (t *Tracker) findGap(now mail.Time, p params.Params) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// The state keeps a delivered message for SafetyNetHoldTime. Within half of that time, none can have been missed.
	if t.at.Seen != 0 && now.Sub(t.at.Seen) < max(p.SafetyNetHoldTime/2, gapMin) {
		return
	}
	since := t.at.Seen.Add(-p.MessageExpirationTimeout) // a message can finish that long after it was accepted
	if t.at.Active != 0 {
		since = min(since, t.at.Active) // suspended mail does not expire
	}
	if g := t.at.Missing; !g.Before.IsZero() {
		since = min(since, g.Since)
	}
	t.at.Missing = gap{Since: max(since, 0), Before: mail.NewID(now, 0, 0)}
}

// Follow records the messages that were accepted, and those that have finished, since the last
// call.
func (t *Tracker) Follow(ctx context.Context) error {
	t.following.Lock()
	defer t.following.Unlock()
	v := t.State.View()
	defer v.Close()

	p := v.Params()
	shard, hasShard := t.Shard()
	if p.TrackingHoldTime == 0 || !hasShard {
		return nil
	}
	now := v.Applied().Time
	if now < t.reached().Seen {
		return nil // the state is applied again, for example after damage, and must not replace newer records
	}

	t.findGap(now, p)
	at := t.reached()

	// Messages that have a record get a new one if they have finished. addPinned and addAged find those that
	// FinishedBetween misses, because they are kept longer than usual. addCreated adds the new messages.
	w := writer{tracker: t, view: v, ctx: ctx, shard: shard, subjects: p.TrackingSubjects, began: time.Now()}
	for id := range v.FinishedBetween(at.Seen, now) {
		if id.Compare(at.Created) > 0 {
			continue // addCreated adds it
		}
		w.addOnce(id, at) // also if other recipients are pending, so that it is found by this result
	}
	if v.Any(tables.Tab(tables.TabPinned)) || v.Any(tables.Tab(tables.TabRetained)) {
		w.addPinned(at, now)
		w.addAged(at, now.Add(-p.SafetyNetHoldTime))
	} else {
		t.aged = nil
	}

	at = w.addCreated(at)
	if hourOf(now) != hourOf(at.Seen) { // once an hour is enough, because an old value only makes a gap larger
		at.Active = findOldestActive(v, now)
	}

	at.Seen = now
	w.write(at)
	return w.err
}

// findOldestActive returns when the oldest active message was accepted, or now if there is none.
func findOldestActive(v *tables.View, now mail.Time) mail.Time {
	oldest := now
	for member := range v.Members() {
		for id := range v.Ids(tables.Tab(tables.TabOwner).Mem(member.ID)) {
			oldest = min(oldest, id.Time())
			break
		}
	}
	return oldest
}

// yieldProcessor waits four times as long as the work since began has taken. So recording uses at most
// a fifth of one processor, because mail is more urgent.
func yieldProcessor(ctx context.Context, began time.Time) error {
	await.Sleep(ctx, 4*time.Since(began))
	return ctx.Err()
}

// reached returns the present position.
func (t *Tracker) reached() position {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.at
}

// store writes records and a position. The caller must hold t.mu.
func (t *Tracker) store(records []tracking.Record, at position) error {
	b, err := tables.Enc.Marshal(at)
	if err != nil {
		return fmt.Errorf("encode tracking position: %w", err)
	}
	if err := t.Store.Write(records, b); err != nil {
		return err
	}
	t.at, t.storedSeen = at, at.Seen
	return nil
}
