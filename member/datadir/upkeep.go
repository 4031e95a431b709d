package datadir

import (
	"context"
	"errors"
	"time"

	"mailraft/internal/await"
	"mailraft/store/raftlog"
)

// This file contains the background tasks that maintain a running member's
// stores. Each one runs until its context is canceled.

// SyncState periodically flushes the applied state to disk, to limit how much
// of the log has to be replayed after a crash. It syncs once more when ctx is
// canceled.
//
// It syncs every second while entries are arriving steadily. The occasional
// entries of an idle cluster can wait for up to a minute, which lets the disk
// stay idle. Even a single message counts as steady activity, because the
// leader proposes a Tick entry every second while mail is queued and for a
// short time afterward.
func (s *Stores) SyncState(ctx context.Context) {
	const maxActivityGap = 2500 * time.Millisecond // entries closer together than this count as steady activity
	var lastApplied uint64
	var changedAt, syncedAt time.Time
	for await.Sleep(ctx, time.Second) {
		isDue := time.Since(syncedAt) >= time.Minute
		if applied, _ := s.FSM.Applied(); applied != lastApplied {
			isDue = isDue || time.Since(changedAt) < maxActivityGap
			lastApplied, changedAt = applied, time.Now()
		}
		if isDue {
			s.FSM.Sync()
			syncedAt = time.Now()
		}
	}
	s.FSM.Sync()
}

// CountDeliveries rebuilds FSM.Coverage, the Safety Net's delivery totals, when
// necessary. The totals are only kept in memory, so all deliveries have to be
// scanned after startup and after installing a snapshot. The scan is throttled
// to 20% of one CPU so that it doesn't slow down mail.
func (s *Stores) CountDeliveries(ctx context.Context) {
	for await.Sleep(ctx, time.Second) {
		if s.FSM.Coverage().Complete() {
			continue
		}
		start := time.Now()
		err := s.FSM.Coverage().Rebuild(s.FSM.View, func() error {
			// Sleep four times as long as Rebuild has worked since the last call.
			await.Sleep(ctx, 4*time.Since(start))
			start = time.Now()
			return ctx.Err()
		})
		if err == nil {
			s.logger.Debug("counted Safety Net deliveries")
		}
	}
}

// CompactState reclaims the disk space used by deleted rows. It checks once a
// minute, and only compacts when enough messages have been deleted to justify
// rewriting the remaining rows.
func (s *Stores) CompactState(ctx context.Context) {
	const (
		interval     = time.Minute
		bytesPerBlob = 256 // bytes of state we're willing to rewrite per freed blob
	)
	var compacted int64 // value of freed at the last compaction
	for await.Sleep(ctx, interval) {
		freed := s.FSM.FreedCount()
		// freed counts the blobs (message contents) released since startup,
		// which approximates the number of deleted messages. Compaction
		// rewrites the whole state, so wait until enough have accumulated
		// relative to its size.
		if freed == compacted || s.State.LiveSize() > bytesPerBlob*(freed-compacted) {
			continue
		}
		if err := s.State.Compact(ctx); err != nil && ctx.Err() == nil {
			s.logger.Error("state compaction failed; disk space has not been reclaimed yet", "error", err)
		}
		compacted = freed
	}
}

// EraseExpired periodically erases expired mail from the stores' files, because
// it's personal data. A busy member soon overwrites it anyway, but a small site
// could otherwise keep it on disk for months. deleteEntries must delete the log
// entries that are older than age.
func (s *Stores) EraseExpired(ctx context.Context, id *Identity, deleteEntries func(age time.Duration) error) {
	const (
		maxAttempts = 10 // a log that stays busy this long will overwrite its free pages anyway
		passesKept  = 4  // log entries are kept for this many intervals (one day by default)
	)

	interval := s.config.Log.EraseInterval
	for delay := s.firstEraseDelay(); await.Sleep(ctx, delay); delay = interval {
		// Seal the content file that's being appended to, since expired content
		// can't be removed from it while it's open.
		s.Content.Roll()
		deleteErr := deleteEntries(passesKept * interval)

		// Deleted entries remain in the log file's free pages until they're
		// erased. Erasing fails with ErrBusy if the log is written to in the
		// meantime.
		err := s.Log.EraseDeleted()
		for n := 1; n < maxAttempts && errors.Is(err, raftlog.ErrBusy); n++ {
			if !await.Sleep(ctx, time.Second) {
				break
			}
			err = s.Log.EraseDeleted()
		}

		// Compaction erases deleted rows from the state.
		err = errors.Join(deleteErr, err, s.State.Compact(ctx), id.ExpireHealing(s.config))
		if err == nil {
			err = s.recordErasure()
		}
		if err != nil && ctx.Err() == nil {
			s.logger.Warn("cannot erase expired mail from disk, will retry", "error", err, "in", interval)
		}
	}
}

// keyErased is the key for the time of the last successful EraseExpired pass,
// in Unix milliseconds. It's stored alongside Raft's current term. If it
// weren't persisted, a member that restarts frequently would never erase
// anything.
var keyErased = []byte("ErasedAt")

func (s *Stores) recordErasure() error {
	return s.Log.SetUint64(keyErased, uint64(time.Now().UnixMilli()))
}

// firstEraseDelay returns how long to wait after startup before the first
// EraseExpired pass.
func (s *Stores) firstEraseDelay() time.Duration {
	const minDelayDivisor = 360 // an overdue pass waits interval/360 (one minute by default) so that startup can finish
	interval := s.config.Log.EraseInterval
	last, err := s.Log.GetUint64(keyErased)
	if err != nil { // no time has been saved, as on a new member
		_ = s.recordErasure() // the log store reports write failures
		return interval
	}
	remaining := interval - time.Since(time.UnixMilli(int64(last)))
	return min(max(remaining, interval/minDelayDivisor), interval) // capped in case the clock was set back
}
