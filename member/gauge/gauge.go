// Package gauge measures a member's back pressure: its free disk space, its
// memory use and the length of the queue. A [Gauge] samples these in the
// background, and converts them to the levels of package pressure.
//
// Acting on the level is left to other packages. At the medium level, package
// resubmit pauses manual requests. At the high level, the member's queue also
// stops accepting new mail.
package gauge

import (
	"context"
	"math"
	"runtime"
	"runtime/metrics"
	"sync/atomic"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/pressure"
	"mailraft/member/config"

	"github.com/hashicorp/go-hclog"
)

const (
	interval            = 2 * time.Second
	countIntervalFactor = 200         // spend at most 1/200 of the time counting the queue
	maxCountDelay       = time.Minute // overrides countIntervalFactor, so that one stalled count can't freeze the level for hours
	unknown             = -1          // pressure.Meter treats negative values as unknown
)

// Config holds a Gauge's thresholds and dependencies.
type Config struct {
	Disk        *config.Disk
	Levels      *config.Pressure
	FreeSpace   func() int64            // returns the free disk space in bytes
	CountActive func(limit int64) int64 // counts the cluster's queued messages, stopping at limit
	OnChange    func()                  // called from Run when the level changes
	Logger      hclog.Logger
}

// Gauge measures back pressure. It has a meter for each resource, which
// converts a measurement into a level. Last is safe for concurrent use. The
// meters aren't locked, because only Run touches them.
type Gauge struct {
	Config
	disk   pressure.Meter
	memory pressure.Meter
	queue  pressure.Meter
	heap   []metrics.Sample
	last   atomic.Pointer[pressure.Pressure]
}

// New returns a Gauge. It reports no pressure until Run takes the first measurement.
func New(c Config) *Gauge {
	percent := func(n int) int64 {
		if c.Levels.MemoryBytes == 0 { // the memory limit is unknown or unlimited, so never reach the threshold
			return math.MaxInt64
		}
		return c.Levels.MemoryBytes / 100 * int64(n)
	}
	g := &Gauge{
		Config: c,
		disk:   pressure.Meter{Name: pressure.Disk, Medium: c.Disk.MediumBytes, High: c.Disk.MinBytes, LowerIsWorse: true},
		memory: pressure.Meter{Name: pressure.Memory, Medium: percent(c.Levels.MemoryMedium), High: percent(c.Levels.MemoryHigh)},
		queue:  pressure.Meter{Name: pressure.Queue, Medium: c.Levels.QueueMedium, High: c.Levels.QueueHigh},
		// The level is based on the live heap as of the last GC, because the
		// total heap size fluctuates with each GC cycle.
		heap: []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/objects:bytes"}},
	}
	g.last.Store(&pressure.Pressure{})
	return g
}

// Last returns the most recent measurement.
func (g *Gauge) Last() pressure.Pressure { return *g.last.Load() }

// Run takes a measurement every two seconds until ctx is done. Counting a long
// queue is expensive, so the delay between counts grows in proportion to how
// long they take, up to a minute.
func (g *Gauge) Run(ctx context.Context) {
	var queue pressure.Resource
	var nextCount time.Time
	for {
		if begin := time.Now(); !begin.Before(nextCount) {
			queue = g.queue.Update(g.CountActive(g.queue.High))
			nextCount = time.Now().Add(min(countIntervalFactor*time.Since(begin), maxCountDelay))
		}

		current := pressure.Of(g.disk.Update(g.FreeSpace()), g.memory.Update(g.liveHeap()), queue)
		previous := g.last.Swap(&current)
		if current.Level != previous.Level {
			g.OnChange()
		}
		if current.Level > previous.Level {
			g.Logger.Warn("back pressure increased", "level", current.Level, "reason", current.Reason())
		} else if current.Level < previous.Level {
			g.Logger.Info("back pressure decreased", "level", current.Level, "reason", current.Reason())
		}

		if !await.Sleep(ctx, interval) {
			return
		}
	}
}

// liveHeap returns the size of the live heap in bytes, or unknown. The
// runtime's figure dates from the last GC, which may have been minutes ago. To
// avoid rejecting mail based on a stale value, liveHeap forces a GC if the heap
// appears to have reached the high threshold.
func (g *Gauge) liveHeap() int64 {
	live, all := g.readHeap()
	if all >= g.memory.High {
		runtime.GC()
		live, _ = g.readHeap()
	}
	if live == 0 {
		return unknown // no GC has run yet
	}
	return live
}

// readHeap returns the live heap size as of the last GC, and the current heap
// size including uncollected garbage. Both are in bytes.
func (g *Gauge) readHeap() (live, all int64) {
	metrics.Read(g.heap)
	return int64(g.heap[0].Value.Uint64()), int64(g.heap[1].Value.Uint64())
}
