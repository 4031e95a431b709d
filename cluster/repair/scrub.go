package repair

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"mailraft/cluster"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// scrub slowly reads everything this member has stored, to detect corruption
// while other members still have intact copies. Corrupt content is fetched
// again. A corrupt log or state stops the process, and is replaced on restart.
//
// Each pass reads the content, the Raft log and the replicated state, then
// triggers a rescan for missing content. Only the position within the segments
// survives a restart. Routine passes read ScrubRate bytes per second, and are
// disabled if that's zero.
//
// Disks tend to corrupt neighboring blocks together, so any corruption makes
// the scrub urgent. It then runs at FetchRate or faster, even if routine passes
// are disabled, until it has read all content without finding anything new.
// Three flags track this:
//
//   - hasNewCorruption is set when corruption is found, and requests a pass.
//   - isUrgentPass takes over when that pass starts, and is cleared once it has
//     checked every segment.
//   - saved.FoundCorruption sets hasNewCorruption again after a restart. It's
//     cleared last, once nothing is left to replace.
//
// A segment that can't be checked, for example because of its permissions,
// doesn't block the pass. It's reported as "unchecked", and retried until the
// check succeeds.
type scrub struct {
	r *Repairer
	// limiter paces routine passes. It mustn't be used if ScrubRate is zero, in
	// which case every pass is urgent.
	limiter        rateLimiter
	urgentLimiter  rateLimiter
	unchargedBytes int64         // bytes read but not yet charged to a limiter; owned by run
	wake           chan struct{} // interrupts the wait between passes
	saving         sync.Mutex    // keeps saves in order; unlike mu, may be held during disk I/O

	mu sync.Mutex
	// The remaining fields are guarded by mu.
	saved            savedScrub       // position in the current pass
	stats            ScrubProgress    // only the corruption statistics are set
	hasNewCorruption bool             // found since this pass started, so another pass is needed
	isUrgentPass     bool             // this pass was triggered by corruption and hasn't read all content yet
	unchecked        map[uint32]error // errors for segments that couldn't be checked, by segment number
}

// ScrubProgress reports the status of the scrub.
type ScrubProgress struct {
	Pass           int64     // number of the current or most recent pass
	Bytes          int64     // bytes read in this pass
	TotalBytes     int64     // estimated size of the current pass; zero between passes
	Finished       mail.Time // when the last pass finished; zero while one is running
	Damaged        int64     // corrupt content items that the scrub has found since startup
	LastDamage     string    // most recent corruption error, whether or not the scrub found it
	LastDamageTime mail.Time
	Urgent         bool   // corruption was found, and not all content has been checked since
	Unchecked      int    // number of segments that couldn't be checked
	Error          string // error for the oldest unchecked segment
}

// ScrubProgress returns the current status of the scrub.
func (r *Repairer) ScrubProgress() ScrubProgress { return r.scrub.progress() }

// savedScrub is the scrub state that is persisted so that a pass can resume
// after a restart. It's stored under keyScrub in Repairer.LocalRows, which
// isn't replicated.
type savedScrub struct {
	Pass    int64  `json:"pass"`
	Segment uint32 `json:"segment"` // the next segment to read is the first with this number or higher
	// Last is the newest segment when the pass started. The pass ends after
	// reading it or any later one.
	Last   uint32    `json:"last"`
	Bytes  int64     `json:"bytes"`
	DoneAt mail.Time `json:"done"` // wall clock time when the last pass finished; zero while one is running
	// FoundCorruption is set while any corrupt content awaits replacement or
	// any segment is unchecked. Both are only tracked in memory, so after a
	// restart it takes an urgent pass to find them again.
	FoundCorruption bool `json:"found_damage,omitempty"`
}

const (
	keyScrub          = "scrub"
	scrubPollInterval = 10 * time.Second // how often to check whether a pass is due
	scrubBatch        = 1000             // log entries or rows to read between rate limit checks
	scrubBatchBytes   = 256 << 10        // bytes to read between rate limit checks; checking every item is too costly
	entryBytes        = 4 << 10          // cost of reading a log entry, in equivalent bytes of content
	rowBytes          = 1 << 10          // cost of reading a row, in equivalent bytes of content
)

func newScrub(r *Repairer) *scrub {
	s := &scrub{
		r:             r,
		limiter:       rateLimiter{rate: r.ScrubRate},
		urgentLimiter: rateLimiter{rate: max(r.ScrubRate, r.FetchRate)},
		wake:          make(chan struct{}, 1),
		unchecked:     map[uint32]error{},
	}

	if b, ok := r.LocalRows.LocalRow(keyScrub); ok {
		if err := json.Unmarshal(b, &s.saved); err != nil {
			r.Logger.Warn("cannot read the saved scrub position, starting over", "error", err)
		}
	}
	if s.saved.FoundCorruption {
		s.requestUrgentPass()
	}
	return s
}

// run starts passes as they become due or are requested, and retries unchecked
// segments in between. It returns when the member stops.
func (s *scrub) run() {
	for {
		select {
		case <-s.wake:
		case <-time.After(min(scrubPollInterval, s.r.ScrubInterval)):
		case <-s.r.ctx.Done():
			return
		}

		s.clearRepairedCorruption()
		isDue := s.r.ScrubRate > 0 && !s.finishedRecently()
		if isDue || s.isPassRequested() {
			s.runPass()
		} else {
			s.retryUnchecked()
		}
	}
}

func (s *scrub) isPassRequested() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hasNewCorruption
}

// requestUrgentPass schedules an immediate check of all content. The request is
// persisted, so it survives a restart.
//
// If a pass is already running, it speeds up and another follows it. Starting
// over after every error could keep the scrub from ever reaching the last
// segment.
func (s *scrub) requestUrgentPass() {
	wasAlreadySet := false
	s.updateSaved(func(row *savedScrub) {
		wasAlreadySet = row.FoundCorruption
		row.FoundCorruption, s.hasNewCorruption = true, true
	})
	// Only sync when the flag is first set, since corruption tends to be
	// reported in bursts.
	if !wasAlreadySet {
		s.r.LocalRows.Sync()
	}

	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// isUrgent reports whether corruption has been found and not all content has
// been checked since.
func (s *scrub) isUrgent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hasNewCorruption || s.isUrgentPass
}

// clearRepairedCorruption clears the saved FoundCorruption flag once everything
// has been checked and replaced, so that a restart doesn't trigger a needless
// urgent pass.
func (s *scrub) clearRepairedCorruption() {
	isChecked := !s.isUrgent() && len(s.listUnchecked()) == 0
	// Corrupt content counts as missing until its replacement has been fetched.
	if !s.savedState().FoundCorruption || !isChecked || s.r.Progress().Missing > 0 {
		return
	}
	s.updateSaved(func(row *savedScrub) { row.FoundCorruption = s.hasNewCorruption }) // more may have just been found
}

// finishedRecently reports whether the last pass finished less than
// ScrubInterval ago. A finish time in the future means that the clock was
// wrong, and doesn't count.
func (s *scrub) finishedRecently() bool {
	row := s.savedState()
	age := cluster.WallNow().Sub(row.DoneAt)
	return row.DoneAt != 0 && age >= 0 && age < s.r.ScrubInterval
}

func (s *scrub) savedState() savedScrub {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.saved
}

// runPass resumes an interrupted pass or starts a new one. It returns when the
// pass finishes or the member stops.
func (s *scrub) runPass() {
	s.r.Content.RollAndWait() // close the segment being written, since only closed ones can be verified
	s.updateSaved(func(r *savedScrub) {
		// Last is zero if there has never been a pass with segments to read.
		// New corruption forces a fresh start, because it may affect segments
		// that the interrupted pass has already read.
		isUnfinished := r.DoneAt == 0 && r.Last != 0
		if isUnfinished && !s.hasNewCorruption {
			return
		}
		*r = savedScrub{Pass: r.Pass + 1, Last: s.r.Content.NewestSegment(), FoundCorruption: r.FoundCorruption}
		s.isUrgentPass, s.hasNewCorruption = s.isUrgentPass || s.hasNewCorruption, false
	})

	for at := s.savedState(); at.Segment <= at.Last; at = s.savedState() {
		next := s.readSegment(at.Segment)
		if s.r.ctx.Err() != nil {
			return
		}
		if next == 0 {
			break
		}
		s.updateSaved(func(r *savedScrub) { r.Segment = next })
	}
	s.endUrgentPass()

	// If routine passes are disabled, we only check content. Also skip the log
	// and state if the member started with corruption in them that it couldn't
	// repair. Reading them would only stop a member that the cluster still
	// needs.
	if s.r.ScrubRate > 0 && !s.r.HasKnownCorruption {
		if !s.readLog() || !s.readState() {
			return
		}
	}

	// The pass can't notice a file that has disappeared altogether, so check
	// the messages in the state against the disk.
	s.r.Rescan()
	s.updateSaved(func(r *savedScrub) { r.DoneAt = cluster.WallNow() })
	if len(s.listUnchecked()) == 0 {
		s.r.Logger.Info("scrub pass complete", "pass", s.savedState().Pass, "bytes", s.savedState().Bytes)
	}
}

// readSegment verifies the first segment numbered from or higher, and updates
// s.unchecked with the outcome. It returns that segment's number plus one, or 0
// if there is no such segment.
func (s *scrub) readSegment(from uint32) (next uint32) {
	next, err := s.r.Content.VerifySegment(from, s.limitRead, s.handleCorruptContent)
	if s.r.ctx.Err() != nil {
		return next
	}
	// If next is 0, number is meaningless, but then err is nil and nothing is
	// recorded for it.
	number := next - 1

	s.mu.Lock()
	isNewFailure := err != nil && s.unchecked[number] == nil
	delete(s.unchecked, from) // differs from number if segment "from" has been deleted
	delete(s.unchecked, number)
	if err != nil {
		s.unchecked[number] = err
	}
	s.mu.Unlock()

	// s.unchecked isn't saved, so set FoundCorruption to get another pass after
	// a restart. This doesn't make the scrub urgent now.
	if isNewFailure {
		s.r.Logger.Error("cannot check stored content for corruption, will retry", "error", err)
		s.updateSaved(func(r *savedScrub) { r.FoundCorruption = true })
	}
	return next
}

// retryUnchecked runs between passes. An urgent pass that left segments
// unchecked ends here, once they've all been read.
func (s *scrub) retryUnchecked() {
	for _, number := range s.listUnchecked() {
		s.readSegment(number)
	}

	// Retrying a deleted segment reads the next one, so s.unchecked can empty
	// before the loop ends. Stay urgent until then, because the routine limiter
	// can't be used if ScrubRate is zero.
	s.endUrgentPass()
}

// listUnchecked returns the numbers of the segments that couldn't be checked,
// in ascending order.
func (s *scrub) listUnchecked() []uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.unchecked))
}

// endUrgentPass clears isUrgentPass unless some segments are still unchecked.
// Call it only after a pass has reached its last segment.
func (s *scrub) endUrgentPass() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isUrgentPass = s.isUrgentPass && len(s.unchecked) > 0
}

// limitRead accounts for size bytes read, sleeping as needed to stay within the
// rate limit. It returns false if the member is stopping.
func (s *scrub) limitRead(size int64) bool {
	s.mu.Lock()
	s.saved.Bytes += size
	s.mu.Unlock()
	s.unchargedBytes += size
	if s.unchargedBytes < scrubBatchBytes {
		return s.r.ctx.Err() == nil
	}
	size, s.unchargedBytes = s.unchargedBytes, 0
	if s.isUrgent() {
		return s.urgentLimiter.wait(s.r.ctx, size)
	}
	return s.limiter.wait(s.r.ctx, size)
}

// handleCorruptContent counts corrupt content found by the scrub and has it
// fetched again. It ignores c because HandleCorruption identifies the content
// from err.
func (s *scrub) handleCorruptContent(c mail.Content, err error) {
	s.mu.Lock()
	s.stats.Damaged++
	s.mu.Unlock()
	s.r.HandleCorruption(err)
}

// recordCorruption saves err as the most recent corruption error and requests
// an urgent pass. It's called for corruption found by any means, not just by
// the scrub.
func (s *scrub) recordCorruption(err error) {
	s.requestUrgentPass()

	s.mu.Lock()
	defer s.mu.Unlock()
	s.stats.LastDamage, s.stats.LastDamageTime = err.Error(), cluster.WallNow()
}

// readLog reads every entry currently in the Raft log, relying on the store to
// stop the process if one is corrupt. It returns false if the member is
// stopping.
func (s *scrub) readLog() bool {
	i, firstErr := s.r.Log.FirstIndex() // 0 if the log is empty
	last, lastErr := s.r.Log.LastIndex()
	hasEntries := firstErr == nil && lastErr == nil && i > 0

	for n := 1; hasEntries && i <= last; n++ {
		var l raft.Log
		if err := s.r.Log.GetLog(i, &l); errors.Is(err, raft.ErrLogNotFound) {
			first, _ := s.r.Log.FirstIndex()
			if first <= i {
				break // reached the end of the log
			}
			i = first // the log was compacted while we were reading
			continue
		} else if err != nil {
			break // the store has reported the corruption and is stopping the process
		}

		i++
		if n%scrubBatch == 0 && !s.limitRead(scrubBatch*entryBytes) {
			return false
		}
	}
	return s.r.ctx.Err() == nil
}

// readState reads every row of the replicated state, relying on the store to
// stop the process if one is corrupt. It opens a new view for each batch,
// because deleted rows keep using disk space while a view is open. It returns
// false if the member is stopping.
func (s *scrub) readState() bool {
	// low is the key at which the next batch starts, or nil after the last batch.
	low := tables.ReplicatedLow
	for low != nil {
		v := s.r.State.View()
		n := 0
		from := low
		low = nil
		for k := range v.Scan(from, tables.ReplicatedHigh) {
			if n++; n > scrubBatch {
				low = append([]byte(nil), k...)
				break
			}
		}
		v.Close()
		if !s.limitRead(int64(n) * rowBytes) {
			return false
		}
	}
	return true
}

// updateSaved calls f with s.mu held to modify s.saved, then writes it to disk
// without syncing. f may also access the other fields that s.mu guards.
func (s *scrub) updateSaved(f func(*savedScrub)) {
	s.saving.Lock()
	defer s.saving.Unlock()

	s.mu.Lock()
	f(&s.saved)
	b, _ := json.Marshal(s.saved) // can't fail for this type
	s.mu.Unlock()

	s.r.LocalRows.SetLocalRow(keyScrub, b)
}

func (s *scrub) progress() ScrubProgress {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := s.stats
	out.Pass, out.Bytes, out.Finished = s.saved.Pass, s.saved.Bytes, s.saved.DoneAt
	out.Urgent = s.hasNewCorruption || s.isUrgentPass
	if out.Unchecked = len(s.unchecked); out.Unchecked > 0 {
		oldest := slices.Min(slices.Collect(maps.Keys(s.unchecked)))
		out.Error = s.unchecked[oldest].Error()
	}
	if s.saved.DoneAt == 0 {
		out.TotalBytes = s.r.Content.Stats().Bytes
	}
	return out
}
