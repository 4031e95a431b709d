package datadir

import (
	"context"
	"errors"
	"time"

	"mailraft/cluster"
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
	for cluster.Sleep(ctx, time.Second) {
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

// CountDeliveries maintains the totals of the Safety Net, the delivered mail that is kept in case a mailbox
// server loses it. The totals are only in memory, so all deliveries must be read once after the start, and after
// a snapshot was installed. Because mail is more urgent, counting uses at most a fifth of one processor.
func (s *Stores) CountDeliveries(ctx context.Context) {
	for cluster.Sleep(ctx, time.Second) {
		if s.FSM.Coverage().Complete() {
			continue
		}
		began := time.Now()
		err := s.FSM.Coverage().Count(s.FSM.View, func() error {
			cluster.Sleep(ctx, 4*time.Since(began))
			began = time.Now()
			return ctx.Err()
		})
		if err == nil {
			s.logger.Debug("counted the deliveries in the Safety Net")
		}
	}
}

// CompactState releases the disk space of deleted rows, once enough messages have been
// deleted to make rewriting the remaining rows worthwhile.
func (s *Stores) CompactState(ctx context.Context) {
	const (
		interval = time.Minute
		share    = 256 // bytes that may be rewritten for each content that has lost its last message
	)
	var compacted int64 // value of freed at the last compaction
	for cluster.Sleep(ctx, interval) {
		freed := s.FSM.Freed()
		// Freed counts the contents that have lost their last message, which stands for the number of deleted
		// messages.
		if freed == compacted || s.State.LiveSize() > share*(freed-compacted) {
			continue
		}
		if err := s.State.Compact(ctx); err != nil && ctx.Err() == nil {
			s.logger.Error("cannot compact the state, disk space is not released yet", "error", err)
		}
		compacted = freed
	}
}

// EraseExpired removes expired mail from the files, because it is personal data. A busy member soon rewrites its
// files anyway, but a small site would keep expired mail for months.
func (s *Stores) EraseExpired(ctx context.Context) {
	const attemptsMax = 10 // a log that is busy for so long overwrites its free pages by itself
	for cluster.Sleep(ctx, s.config.Log.EraseEvery) {
		s.Content.Roll()
		err := s.Log.EraseDeleted()
		for n := 1; n < attemptsMax && errors.Is(err, raftlog.ErrBusy); n++ {
			if !cluster.Sleep(ctx, time.Second) {
				break
			}
			err = s.Log.EraseDeleted()
		}
		err = errors.Join(err, s.State.Compact(ctx))
		if err != nil && ctx.Err() == nil {
			s.logger.Warn("cannot erase expired mail from the files, will retry", "error", err, "in", s.config.Log.EraseEvery)
		}
	}
}
