package datadir

import (
	"context"
	"errors"
	"time"

	"mailraft/internal/await"
	"mailraft/store/raftlog"
)

// This file has the background tasks that maintain the stores while a member runs.

// SyncState writes the applied state to disk every second while entries keep coming, so that little of the log must be
// replayed after a crash. The single entries of an idle boundary wait for up to a minute, so that the disk can rest.
// An entry with real work is not single, because the leader then appends a tick each second.
func (s *Stores) SyncState(ctx context.Context) {
	const seriesGap = 2500 * time.Millisecond // entries that come sooner after each other are a series
	var index uint64
	var changed, synced time.Time
	for await.Sleep(ctx, time.Second) {
		isDue := time.Since(synced) >= time.Minute
		if applied, _ := s.FSM.Applied(); applied != index {
			isDue = isDue || time.Since(changed) < seriesGap
			index, changed = applied, time.Now()
		}
		if isDue {
			s.FSM.Sync()
			synced = time.Now()
		}
	}
	s.FSM.Sync()
}

// CountDeliveries maintains the totals of the Safety Net. The totals are only in memory, so all deliveries must be read
// once after the start, and after a snapshot was installed. Because mail is more urgent, counting uses at most a fifth
// of one processor.
func (s *Stores) CountDeliveries(ctx context.Context) {
	for await.Sleep(ctx, time.Second) {
		if s.FSM.Coverage().Complete() {
			continue
		}
		began := time.Now()
		err := s.FSM.Coverage().Count(s.FSM.View, func() error {
			await.Sleep(ctx, 4*time.Since(began))
			began = time.Now()
			return ctx.Err()
		})
		if err == nil {
			s.logger.Debug("counted Safety Net deliveries")
		}
	}
}

// CompactState frees the disk space of deleted rows, once enough messages have been
// deleted to make rewriting the remaining rows worthwhile.
func (s *Stores) CompactState(ctx context.Context) {
	const (
		interval = time.Minute
		share    = 256 // bytes that may be rewritten for each content that has lost its last message
	)
	var compacted int64 // value of freed at the last compaction
	for await.Sleep(ctx, interval) {
		freed := s.FSM.Freed()
		// Freed counts the contents that have lost their last message, which stands for the number of deleted
		// messages.
		if freed == compacted || s.State.LiveSize() > share*(freed-compacted) {
			continue
		}
		if err := s.State.Compact(ctx); err != nil && ctx.Err() == nil {
			s.logger.Error("state compaction failed; disk space has not been reclaimed yet", "error", err)
		}
		compacted = freed
	}
}

// EraseExpired removes expired mail from the files, because it is personal data. A busy member soon rewrites its
// files anyway, but a small site would keep expired mail for months.
// deleteEntries deletes the log entries that are older than an age.
func (s *Stores) EraseExpired(ctx context.Context, id *Identity, deleteEntries func(age time.Duration) error) {
	const (
		attemptsMax = 10 // a log that is busy for so long overwrites its free pages by itself
		passesKept  = 4  // a log entry is kept for so many passes, which makes a day
	)

	interval := s.config.Log.EraseEvery
	for pause := s.firstErasePause(); await.Sleep(ctx, pause); pause = interval {
		s.Content.Roll()
		deleteErr := deleteEntries(passesKept * interval)

		err := s.Log.EraseDeleted()
		for n := 1; n < attemptsMax && errors.Is(err, raftlog.ErrBusy); n++ {
			if !await.Sleep(ctx, time.Second) {
				break
			}
			err = s.Log.EraseDeleted()
		}

		err = errors.Join(deleteErr, err, s.State.Compact(ctx), id.ForgetHealing(s.config))
		if err == nil {
			err = s.recordErasure()
		}
		if err != nil && ctx.Err() == nil {
			s.logger.Warn("cannot erase expired mail from disk, will retry", "error", err, "in", interval)
		}
	}
}

// keyErased is the key of the time of the last complete pass of EraseExpired, beside Raft's term. The time is on disk,
// because a member that restarts often would otherwise never erase anything.
var keyErased = []byte("ErasedAt")

func (s *Stores) recordErasure() error {
	return s.Log.SetUint64(keyErased, uint64(time.Now().UnixMilli()))
}

// firstErasePause returns the time from the start of the process until the next pass is due.
func (s *Stores) firstErasePause() time.Duration {
	const startShare = 360 // an overdue pass waits for this part of the interval, a minute, because the start is more urgent
	interval := s.config.Log.EraseEvery
	last, err := s.Log.GetUint64(keyErased)
	if err != nil { // the member is new
		_ = s.recordErasure() // the log reports a failed write itself
		return interval
	}
	left := interval - time.Since(time.UnixMilli(int64(last)))
	return min(max(left, interval/startShare), interval) // the clock may have been set back
}
