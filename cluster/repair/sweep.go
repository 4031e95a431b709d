package repair

import (
	"sync"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/store/content"
)

// runSweeps garbage collects content until the member stops. Removing a message
// from the state leaves its content on disk, so a periodic sweep deletes
// content that no message refers to and no future message can refer to.
//
// Sweeps are expensive. They look up most stored content in the state, which
// takes ten seconds per million messages. We therefore spend at most about 1/16
// of the time sweeping, and only start a sweep if:
//
//   - content has been freed (its last message removed) since the last sweep;
//   - the last sweep deleted something or failed, so there may be more to do;
//     or
//   - an hour has passed, since uploads that were never accepted aren't counted
//     as freed.
//
// When disk space is low, we sweep as often as every checkInterval and may
// spend up to half the time doing so. If our log or state is known to be
// corrupt (HasKnownCorruption), a lookup could stop the process, so we only
// sweep when space is low.
func (r *Repairer) runSweeps() {
	const (
		checkInterval    = 5 * time.Second
		minSweepInterval = time.Minute
		maxSweepInterval = time.Hour
		delayFactor      = 16 // wait at least this many times the duration of the last sweep
	)

	mayHaveMore := true   // the last sweep may have left something to delete
	var freedBefore int64 // State.FreedCount at the start of the last sweep
	finished := time.Now()
	var took time.Duration

	for await.Sleep(r.ctx, checkInterval) {
		freed := r.State.FreedCount() // read first, so content freed during the sweep triggers another
		idle := time.Since(finished)
		delay := max(minSweepInterval, delayFactor*took)
		free := r.Content.Stats().Free // negative if unknown
		isLowOnSpace := free >= 0 && free < r.LowSpace
		if r.HasKnownCorruption && !isLowOnSpace {
			continue
		}
		if isLowOnSpace { // clients are waiting for space
			delay = took
			mayHaveMore = true // a client could be filling the disk with unfinished uploads
		}

		tooSoon := idle < delay
		nothingToDelete := !mayHaveMore && freed == freedBefore && idle < maxSweepInterval
		// Until we've applied our own join entry, the state is too old to show
		// which content is needed.
		if tooSoon || nothingToDelete || !r.hasAppliedOwnJoin() {
			continue
		}

		started := time.Now()
		stats, err := r.sweepNow()
		if err != nil && r.ctx.Err() == nil {
			r.Logger.Error("cannot delete old content, will retry", "error", err)
		}

		finished = time.Now()
		took = finished.Sub(started)
		freedBefore = freed
		// Rolled means that the segment being written held nothing we need. It's
		// being closed so that the next sweep can delete it.
		mayHaveMore = err != nil || stats.Removed > 0 || stats.Rolled
	}
}

// sweepNow runs one sweep against the current state. It uses the state's time
// rather than the local clock, because that's what decides whether a message
// can still be accepted.
func (r *Repairer) sweepNow() (content.SweepStats, error) {
	v := r.State.View() // the time and the messages must come from the same view
	defer v.Close()
	return r.Sweep(v, v.Applied().Time)
}

// Sweep deletes content that isn't needed according to v at time now. It runs
// automatically after [Repairer.Start].
//
// Content is kept if a message refers to it, a running backup has pinned it, or
// its message could still be accepted.
func (r *Repairer) Sweep(v *tables.View, now mail.Time) (content.SweepStats, error) {
	r.backupPins.mu.RLock() // held throughout, so a backup can't pin content that we're deleting
	defer r.backupPins.mu.RUnlock()

	throttle := newThrottle(r.ctx)
	isNeeded := func(c mail.Content) bool {
		throttle.yield()
		if r.ctx.Err() != nil {
			return true // the member is stopping, so keep everything
		}
		if _, ok := v.LookupContent(c.ID); ok || r.backupPins.contains(c.ID) {
			return true
		}
		// Content is uploaded before its message is proposed to Raft, so keep
		// it while that proposal could still succeed. It can't once the state
		// records the submission as accepted or rejected, or after the upload's
		// deadline, NotAfter.
		_, decided := v.Submitted(c.ID)
		return !decided && now < c.NotAfter
	}

	// The store calls this to flush the replicated state to disk before it
	// deletes anything. Otherwise a crash could restore messages whose content
	// is gone. The local rows are in the same database, so syncing them syncs
	// the state too.
	syncState := func() error {
		r.LocalRows.Sync()
		return nil
	}

	stats, err := r.Content.Sweep(isNeeded, syncState)
	// The sweep copies needed content out of mostly unused segments, and may
	// find that some of it is corrupt.
	for _, c := range stats.Damaged {
		r.HandleCorruption(c)
	}
	if stats.Removed > 0 {
		r.Logger.Info("deleted old content", "segments", stats.Removed, "bytes", stats.Freed)
	}
	return stats, err
}

// pins tracks the views that backups are reading. Content referenced by these
// views must not be deleted.
type pins struct {
	mu    sync.RWMutex
	views map[*tables.View]struct{}
}

// Pin opens a view of the state for a backup and protects the content it refers
// to from deletion. The caller must call unpin to release the content and close
// the view. Both Pin and unpin block while a sweep is running.
func (r *Repairer) Pin() (v *tables.View, unpin func()) {
	p := &r.backupPins
	p.mu.Lock()
	defer p.mu.Unlock()
	v = r.State.View()
	if p.views == nil {
		p.views = map[*tables.View]struct{}{}
	}
	p.views[v] = struct{}{}
	return v, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.views, v)
		v.Close()
	}
}

// contains reports whether any pinned view refers to id. p.mu must be held for reading.
func (p *pins) contains(id mail.ContentID) bool {
	for v := range p.views {
		if _, ok := v.LookupContent(id); ok {
			return true
		}
	}
	return false
}
