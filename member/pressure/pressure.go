// Package pressure measures the back pressure on a member: how much disk space is free, how
// much memory is in use, and how many messages are waiting.
//
// The package only measures. While the level is medium, package resubmit pauses the repeated delivery of old
// mail. While the level is high, the queue of the member accepts no new mail.
package pressure

import (
	"context"
	"math"
	"runtime"
	"runtime/metrics"
	"sync/atomic"
	"time"

	"mailraft/internal/await"
	"mailraft/member/config"
	"mailraft/resubmit"

	"github.com/hashicorp/go-hclog"
)

const (
	interval   = 2 * time.Second
	countShare = 200 // counting the queue may take 1/200 of the time
	unknown    = -1  // a resubmit.Meter takes a negative value as unknown
)

// Config contains what a Gauge needs from its member.
type Config struct {
	Disk   *config.Disk
	Levels *config.Pressure
	Free   func() int64           // disk space in bytes
	Active func(most int64) int64 // counts the active messages of the boundary, up to a number
	Change func()                 // called when the level has changed
	Logger hclog.Logger
}

// Gauge measures the back pressure. Only Run uses the meters, so they need no lock.
type Gauge struct {
	Config
	disk   resubmit.Meter
	memory resubmit.Meter
	queue  resubmit.Meter
	heap   []metrics.Sample
	last   atomic.Pointer[resubmit.Pressure]
}

// New returns a gauge that shows no pressure until Run has measured it.
func New(c Config) *Gauge {
	percent := func(n int) int64 {
		if c.Levels.MemoryBytes == 0 { // unknown or unlimited
			return math.MaxInt64
		}
		return c.Levels.MemoryBytes / 100 * int64(n)
	}
	g := &Gauge{
		Config: c,
		disk:   resubmit.Meter{Name: resubmit.Disk, Medium: c.Disk.MediumBytes, High: c.Disk.MinBytes, Falling: true},
		memory: resubmit.Meter{Name: resubmit.Memory, Medium: percent(c.Levels.MemoryMedium), High: percent(c.Levels.MemoryHigh)},
		queue:  resubmit.Meter{Name: resubmit.Queue, Medium: c.Levels.QueueMedium, High: c.Levels.QueueHigh},
		// The heap in use at the last garbage collection, because the whole heap
		// grows and shrinks with the collector.
		heap: []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/objects:bytes"}},
	}
	g.last.Store(&resubmit.Pressure{})
	return g
}

// Last returns the back pressure as it was measured last.
func (g *Gauge) Last() resubmit.Pressure { return *g.last.Load() }

// Run measures until ctx ends. Counting a long queue is costly, so the longer a count takes, the
// later the next count follows.
func (g *Gauge) Run(ctx context.Context) {
	var queue resubmit.Resource
	var nextCount time.Time
	for {
		if begin := time.Now(); !begin.Before(nextCount) {
			queue = g.queue.Read(g.Active(g.queue.High))
			nextCount = begin.Add(countShare * time.Since(begin))
		}

		now := resubmit.PressureOf(g.disk.Read(g.Free()), g.memory.Read(g.liveHeap()), queue)
		was := g.last.Swap(&now)
		if now.Level != was.Level {
			g.Change()
		}
		if now.Level > was.Level {
			g.Logger.Warn("back pressure increased", "level", now.Level, "reason", now.Reason())
		} else if now.Level < was.Level {
			g.Logger.Info("back pressure decreased", "level", now.Level, "reason", now.Reason())
		}

		if !await.Sleep(ctx, interval) {
			return
		}
	}
}

// liveHeap returns the bytes of heap in use, or unknown. The last garbage
// collection may be minutes ago, and much of the heap may be free since. So if the
// heap seems too large, liveHeap collects garbage first. Otherwise mail would be
// rejected without need.
func (g *Gauge) liveHeap() int64 {
	live, all := g.readHeap()
	if all >= g.memory.High {
		runtime.GC()
		live, _ = g.readHeap()
	}
	if live == 0 {
		return unknown // there was no garbage collection yet
	}
	return live
}

// readHeap returns the bytes in use at the last garbage collection, and the bytes in
// use or allocated since.
func (g *Gauge) readHeap() (live, all int64) {
	metrics.Read(g.heap)
	return int64(g.heap[0].Value.Uint64()), int64(g.heap[1].Value.Uint64())
}
