package repair

import (
	"sync"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/store/content"
)

// runSweeps frees disk space. When a message is removed from the state, its content stays on the disk. A sweep deletes
// content that no message refers to, and that no command can refer to any more.
//
// A sweep looks up most of the stored content in the state, which takes ten seconds
// for a million messages. So it runs only if messages have given up content since the
// last sweep, or if the last sweep deleted something and may have left more to
// delete. It also runs once an hour, because uploads that were never accepted are not
// counted as given up. It may take 1/16 of the time. While disk space is short, it runs
// after each check, and may take half of the time. With known damage it runs only then.
func (r *Repairer) runSweeps() {
	const (
		checkEvery = 5 * time.Second
		sweepEvery = time.Minute
		sweepIdle  = time.Hour
		sweepShare = 16 // the pause after a sweep is this many times as long as the sweep
	)

	mayHaveMore := true   // the last sweep may have left something to delete
	var freedBefore int64 // State.Freed before the last sweep
	ended := time.Now()
	var took time.Duration

	for await.Sleep(r.ctx, checkEvery) {
		freed := r.State.Freed() // before the sweep, so that content given up meanwhile is swept next time
		idle := time.Since(ended)
		pause := max(sweepEvery, sweepShare*took)
		free := r.Content.Stats().Free // negative if unknown
		isShort := free >= 0 && free < r.SpaceShort
		if r.HasKnownDamage && !isShort {
			continue
		}
		if isShort { // clients wait for space
			pause = took
			mayHaveMore = true // a client may fill the disk with uploads that it never ends
		}

		tooSoon := idle < pause
		nothingToDelete := !mayHaveMore && freed == freedBefore && idle < sweepIdle
		// A state from before this member joined is too old to know which content is needed.
		if tooSoon || nothingToDelete || !r.isInState() {
			continue
		}

		began := time.Now()
		stats, err := r.sweepNow()
		if err != nil && r.ctx.Err() == nil {
			r.Logger.Error("cannot delete old content, will retry", "error", err)
		}

		ended = time.Now()
		took = ended.Sub(began)
		freedBefore = freed
		mayHaveMore = err != nil || stats.Removed > 0 || stats.Ended
	}
}

func (r *Repairer) sweepNow() (content.SweepStats, error) {
	v := r.State.View() // time and messages must be from the same state
	defer v.Close()
	return r.Sweep(v, v.Applied().Time)
}

// Sweep deletes content that is not needed in the state v at the given time. Start calls
// it regularly.
//
// A content is kept if a message refers to it, if a running backup needs it, or if its message may still be accepted.
func (r *Repairer) Sweep(v *tables.View, now mail.Time) (content.SweepStats, error) {
	r.pins.mu.RLock() // during the whole sweep: a backup must not pin content that is being deleted
	defer r.pins.mu.RUnlock()

	throttle := newThrottle(r.ctx)
	live := func(c mail.Content) bool {
		throttle.pause()
		if r.ctx.Err() != nil {
			return true // the member is stopping, so keep everything
		}
		if _, ok := v.HasContent(c.ID); ok || r.pins.contains(c.ID) {
			return true
		}
		// A content is uploaded before its message is proposed. The state machine accepts the
		// message only until NotAfter, and answers each submission only once.
		_, answered := v.Submitted(c.ID)
		return !answered && now < c.NotAfter
	}

	syncState := func() error { // so that a crash does not bring back messages whose content is deleted
		r.Rows.Sync()
		return nil
	}

	stats, err := r.Content.Sweep(live, syncState)
	for _, c := range stats.Damaged {
		r.Refetch(c)
	}
	if stats.Removed > 0 {
		r.Logger.Info("deleted old content", "segments", stats.Removed, "bytes", stats.Freed)
	}
	return stats, err
}

// pins are the states that are being written to backups. Their content must not be
// deleted.
type pins struct {
	mu    sync.RWMutex // held for reading during a whole sweep
	views map[*tables.View]struct{}
}

// Pin opens a view of the state, and keeps its content from being deleted until unpin is
// called. Both wait for a running sweep.
func (r *Repairer) Pin() (v *tables.View, unpin func()) {
	p := &r.pins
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

// contains reports whether a backup that is being written needs a content. The caller
// holds mu for reading.
func (p *pins) contains(id mail.ContentID) bool {
	for v := range p.views {
		if _, ok := v.HasContent(id); ok {
			return true
		}
	}
	return false
}
