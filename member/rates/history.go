// Package rates keeps the numbers of accepted, delivered, deferred and rejected mail for each minute
// of the last seven days.
//
// Each member counts only its own mail, and writes one record a minute to a file of fixed size. It
// also has a file for each other member, and copies the minutes that it lacks from all of them. So a
// new member gets the history, and the history of a lost member remains known.
//
// The numbers are for charts. The files are not synced, so a crash may lose some minutes, and no
// fault of them keeps a member from starting.
package rates

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"mailraft/cluster"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

const (
	// copyDelay is how long after the end of a minute its records are copied. Until then, all members
	// have written them, although their clocks may differ a little.
	copyDelay = 5 * time.Second
	// settleTime is how long after its end a minute is shown. Until then, its records have been copied.
	settleTime = 2 * copyDelay
	// clockPause is how long to wait if the time of the boundary is a little behind.
	clockPause = time.Second
)

// Counts are totals since the start of the process.
type Counts struct {
	Accepted, Rejected  uint64 // messages
	Delivered, Deferred uint64 // recipients
}

// Config has the parts of a member that a History needs.
type Config struct {
	Self  mail.MemberID
	Dir   string // of the files
	Now   func() mail.Time
	Count func() Counts
	Queue func() int                      // active messages of the boundary, or -1 if it is unknown
	Peers func() map[mail.MemberID]string // addresses of the other members
	// Ask sends a request to another member, which answers it with HandleCopy.
	Ask    func(ctx context.Context, addr string, request []byte) ([]byte, error)
	Logger hclog.Logger
}

// History has the minutes of all members.
type History struct {
	Config

	mu      sync.Mutex
	rings   map[mail.MemberID]*ring
	counted Counts // up to here, everything is recorded
	minute  uint32 // to which the next counts belong
}

// Open opens the files in a directory. It starts damaged ones anew. If they cannot be used at all,
// the history stays in memory until the next start.
func Open(c Config) *History {
	h := &History{Config: c, rings: map[mail.MemberID]*ring{}, minute: minuteOf(c.Now())}
	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		c.Logger.Warn("cannot store the rates of mail, will keep them in memory", "error", err)
	}
	files, _ := filepath.Glob(filepath.Join(c.Dir, "*"+extension))
	for _, path := range files {
		if id, err := mail.ParseMemberID(strings.TrimSuffix(filepath.Base(path), extension)); err == nil {
			h.ringOf(id)
		}
	}
	return h
}

// ringOf returns the ring of a member, and opens its file if necessary. The caller holds mu, unless no
// other goroutine uses h yet.
func (h *History) ringOf(id mail.MemberID) *ring {
	r := h.rings[id]
	if r == nil {
		var err error
		if r, err = openRing(filepath.Join(h.Dir, id.String()+extension)); err != nil {
			h.Logger.Warn("cannot store the rates of mail, will keep them in memory", "member", id, "error", err)
		}
		h.rings[id] = r
	}
	return r
}

// Run records each minute, and copies the minutes of other members, until ctx ends.
func (h *History) Run(ctx context.Context) {
	defer h.close()
	for {
		h.copyMissing(ctx)
		h.dropOldRings()
		running := h.awaitNextMinute(ctx)
		h.record()
		if !running {
			return
		}
		cluster.Sleep(ctx, copyDelay)
	}
}

// awaitNextMinute returns false if ctx ends first.
func (h *History) awaitNextMinute(ctx context.Context) bool {
	for {
		now := h.Now()
		if minuteOf(now) != h.minute {
			return true
		}
		left := now.Std().Truncate(time.Minute).Add(time.Minute).Sub(now.Std())
		if !cluster.Sleep(ctx, max(left, clockPause)) {
			return false
		}
	}
}

// record stores the mail that was counted since the last call. It belongs to the minute of that call. If the
// member was restarted within a minute, the record has the sum of both processes.
func (h *History) record() {
	now, counts, queue := minuteOf(h.Now()), h.Count(), h.Queue()
	h.mu.Lock()
	defer h.mu.Unlock()
	own := h.ringOf(h.Self)
	r, ok := own.find(h.minute)
	if !ok {
		r = record{Minute: h.minute, Queue: -1}
	}
	r.Accepted += uint32(counts.Accepted - h.counted.Accepted)
	r.Delivered += uint32(counts.Delivered - h.counted.Delivered)
	r.Deferred += uint32(counts.Deferred - h.counted.Deferred)
	r.Rejected += uint32(counts.Rejected - h.counted.Rejected)
	if queue >= 0 {
		r.Queue = int32(queue)
	}
	h.put(own, r)
	h.counted, h.minute = counts, now
}

// put stores a record. The caller holds mu.
func (h *History) put(to *ring, r record) {
	if err := to.put(r); err != nil {
		h.Logger.Warn("cannot store the rates of mail, will keep them in memory", "error", err)
	}
}

// dropOldRings removes the files of members that have left the boundary long ago.
func (h *History) dropOldRings() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, r := range h.rings {
		if id != h.Self && r.newest+minutesKept < h.minute {
			if err := r.remove(); err != nil {
				h.Logger.Warn("cannot remove the rates of a former member", "member", id, "error", err)
			}
			delete(h.rings, id)
		}
	}
}

func (h *History) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, r := range h.rings {
		r.close()
	}
}
