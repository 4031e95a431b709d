package cluster

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"mailraft/internal/mail"
)

// BenchmarkPropose measures this package's overhead per proposal, using many
// concurrent proposers, a single voter and in-memory storage.
func BenchmarkPropose(b *testing.B) {
	m, disk := newTestMachine(), raft.NewInmemStore()
	_, trans := raft.NewInmemTransport("host0")
	n, err := Start(Config{
		ID: 1, Machine: m, Log: disk, Stable: disk, Snapshots: raft.NewInmemSnapshotStore(),
		Transport: trans, Link: &host{}, Logger: hclog.NewNullLogger(),
		TermEntry: func(term uint64) []byte { return testEntry(kindTerm, term) },
		Down:      m.isDown, TakeoverSpan: func() time.Duration { return 30 * time.Second }, Complete: func() (uint64, uint64) { return 0, 0 },
		LongestTakeoverSpan: func() time.Duration { return 30 * time.Second }, FollowJumpAt: func() mail.Time { return 0 },
		Yields: func(mail.MemberID) bool { return false }, Fatal: func(err error) { b.Error(err) },
	})
	if err != nil {
		b.Fatal(err)
	}
	ctx := context.Background()
	if err := n.Bootstrap(ctx, []raft.Server{{ID: "0000000000000001", Address: "host0"}}); err != nil {
		b.Fatal(err)
	}
	if _, err := n.Propose(ctx, testEntry(kindAdd, 1)); err != nil { // waits for the election
		b.Fatal(err)
	}
	b.ResetTimer()
	var key atomic.Uint64
	b.SetParallelism(256)
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			if _, err := n.Propose(ctx, testEntry(kindAdd, key.Add(1))); err != nil {
				b.Error(err)
			}
		}
	})
	if err := n.Shutdown(ctx); err != nil {
		b.Fatal(err)
	}
}
