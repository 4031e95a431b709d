package datadir

import (
	"context"
	"time"

	"mailraft/cluster"
)

// SyncState writes the applied state to disk every second, so that little of the log
// must be replayed after a crash.
func (s *Stores) SyncState(ctx context.Context) {
	for cluster.Sleep(ctx, time.Second) {
		s.FSM.Sync()
	}
	s.FSM.Sync()
}

// CountDeliveries keeps the sums of the Safety Net complete. It must read all deliveries once after the start, and
// after a snapshot was installed. Because mail is more urgent, it uses at most a fifth of one processor.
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
	for compacted := int64(0); cluster.Sleep(ctx, interval); {
		freed := s.FSM.Freed()
		if freed == compacted || s.State.LiveSize() > share*(freed-compacted) {
			continue
		}
		if err := s.State.Compact(ctx); err != nil && ctx.Err() == nil {
			s.logger.Error("cannot compact the state, disk space is not released yet", "error", err)
		}
		compacted = freed
	}
}
