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

// scrub slowly reads everything that is stored on this member, pass after pass. It
// finds damage while other members still have the content intact. Damaged content is
// fetched again from another member. Damage in the log or in the state stops the
// process, so that the next one can replace them.
//
// A pass reads the content (in numbered files called segments), then the Raft log, then the rows of the replicated state. Then it
// has the scan look for content that is missing. Only the position in the segments is saved for a restart.
//
// A disk that has damaged one place has often damaged its neighbours too. So any damage makes the scrub urgent: it
// reads as fast as a refill, even if it is switched off, until it has read all content without finding new damage.
//
// A segment that cannot be checked, for example because of its permissions, does not hold up the pass. It is reported,
// and tried again until the check succeeds.
type scrub struct {
	r             *Repairer
	limiter       rateLimiter
	urgentLimiter rateLimiter
	unpaid        int64         // bytes read since the last pause; owned by run
	wake          chan struct{} // ends the pause between two passes
	saving        sync.Mutex    // keeps an older row from replacing a newer one; unlike mu, it may wait for the disk

	mu sync.Mutex
	// All below are guarded by mu.
	at           savedScrub       // how far the pass is
	out          ScrubProgress    // the damage that was found
	hasNewDamage bool             // damage was found since the last pass began, so another pass must follow
	isFollowUp   bool             // the pass began because of damage, and has not read all content yet
	unchecked    map[uint32]error // why the last check of a segment has failed, by its number
}

// ScrubProgress is the progress of a member's check of its stored content.
type ScrubProgress struct {
	Pass           int64     // number of the current pass, or of the last one
	Bytes          int64     // read in this pass
	TotalBytes     int64     // about how many bytes the current pass will read
	Finished       mail.Time // end of the last pass; zero while a pass is running
	Damaged        int64     // damaged contents since the member was started
	LastDamage     string    // error of the last damage, also if it was not found by a check
	LastDamageTime mail.Time
	Urgent         bool   // damage was found, and not all content was checked since
	Unchecked      int    // number of segments whose check has failed
	Error          string // why the check of the oldest of these segments has failed
}

// ScrubProgress returns the progress of the check for damage.
func (r *Repairer) ScrubProgress() ScrubProgress { return r.scrub.progress() }

// savedScrub is the saved progress. After a restart, the pass continues from there.
type savedScrub struct {
	Pass    int64     `json:"pass"`
	Segment uint32    `json:"segment"` // next segment to read
	Last    uint32    `json:"last"`    // newest segment when the pass began; newer ones belong to the next pass
	Bytes   int64     `json:"bytes"`
	Done    mail.Time `json:"done"` // end of the last pass by the wall clock; zero while a pass is running
	// FoundDamage makes the next process begin an urgent pass. It stays set until the damaged contents are
	// replaced and the unchecked segments are checked, because a restart forgets both.
	FoundDamage bool `json:"found_damage,omitempty"`
}

const (
	keyScrub   = "scrub"
	scrubCheck = 10 * time.Second // between two checks whether a pass is due
	scrubBatch = 1000             // log entries or rows between two pauses
	scrubPiece = 256 << 10        // bytes of content between two pauses; a pause after each content would cost too much
	entryBytes = 4 << 10          // a log entry takes as long to read as so many bytes of content
	rowBytes   = 1 << 10          // a row takes as long to read as so many bytes of content
)

func newScrub(r *Repairer) *scrub {
	s := &scrub{
		r:             r,
		limiter:       rateLimiter{rate: r.ScrubRate},
		urgentLimiter: rateLimiter{rate: max(r.ScrubRate, r.FetchRate)},
		wake:          make(chan struct{}, 1),
		unchecked:     map[uint32]error{},
	}

	if b, ok := r.Rows.Own(keyScrub); ok {
		if err := json.Unmarshal(b, &s.at); err != nil {
			r.Logger.Warn("cannot read the saved scrub position, starting over", "error", err)
		}
	}
	if s.at.FoundDamage {
		s.requestUrgentPass()
	}
	return s
}

// run starts a pass when one is due, until the member stops.
func (s *scrub) run() {
	for {
		select {
		case <-s.wake:
		case <-time.After(min(scrubCheck, s.r.ScrubEvery)):
		case <-s.r.ctx.Done():
			return
		}

		s.forgetRepairedDamage()
		isDue := s.r.ScrubRate > 0 && !s.endedRecently()
		if isDue || s.isPassRequested() {
			s.readAll()
		} else {
			s.retryUnchecked()
		}
	}
}

// isPassRequested reports whether damage was found since the last pass began.
func (s *scrub) isPassRequested() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hasNewDamage
}

// requestUrgentPass has all content checked at once, also by the next process if this one ends first. A running pass
// speeds up and continues, because a pass that began again after each damage might never reach the last segment.
func (s *scrub) requestUrgentPass() {
	isSaved := false
	s.updateRow(func(row *savedScrub) {
		isSaved = row.FoundDamage
		row.FoundDamage, s.hasNewDamage = true, true
	})
	if !isSaved {
		s.r.Rows.Sync()
	}

	select {
	case s.wake <- struct{}{}:
	default: // run will wake up already
	}
}

// isUrgent reports whether damage was found, and not all content was checked since.
func (s *scrub) isUrgent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hasNewDamage || s.isFollowUp
}

// forgetRepairedDamage spares the next process the urgent pass, when this one has checked and replaced everything.
func (s *scrub) forgetRepairedDamage() {
	isChecked := !s.isUrgent() && len(s.listUnchecked()) == 0
	if !s.row().FoundDamage || !isChecked || s.r.Progress().Missing > 0 {
		return
	}
	s.updateRow(func(row *savedScrub) { row.FoundDamage = s.hasNewDamage }) // more may have been found just now
}

// endedRecently reports whether no new pass is due yet. It ignores an end in the
// future, because the clock was wrong then.
func (s *scrub) endedRecently() bool {
	row := s.row()
	age := cluster.WallNow().Sub(row.Done)
	return row.Done != 0 && age >= 0 && age < s.r.ScrubEvery
}

func (s *scrub) row() savedScrub {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.at
}

// readAll continues the current pass, or begins a new one. It returns when the pass
// has ended or the member stops.
func (s *scrub) readAll() {
	s.r.Content.Seal() // only sealed segments are read
	s.updateRow(func(r *savedScrub) {
		isUnfinished := r.Done == 0 && r.Last != 0
		if isUnfinished && !s.hasNewDamage {
			return
		}
		*r = savedScrub{Pass: r.Pass + 1, Last: s.r.Content.Newest(), FoundDamage: r.FoundDamage}
		s.isFollowUp, s.hasNewDamage = s.isFollowUp || s.hasNewDamage, false
	})

	for at := s.row(); at.Segment <= at.Last; at = s.row() {
		next := s.readSegment(at.Segment)
		if s.r.ctx.Err() != nil {
			return
		}
		if next == 0 {
			break // there is no further segment
		}
		s.updateRow(func(r *savedScrub) { r.Segment = next })
	}
	s.endFollowUp()

	// Reading known damage again would only stop a member that the others still need.
	if s.r.ScrubRate > 0 && !s.r.HasKnownDamage {
		if !s.readLog() || !s.readState() {
			return // the member is stopping
		}
	}

	s.r.Rescan()
	s.updateRow(func(r *savedScrub) { r.Done = cluster.WallNow() })
	if len(s.listUnchecked()) == 0 {
		s.r.Logger.Info("scrub pass complete", "pass", s.row().Pass, "bytes", s.row().Bytes)
	}
}

// readSegment checks the first segment whose number is at least from, and records whether the check has failed. It returns
// the number to continue with, or 0 if there is no such segment.
func (s *scrub) readSegment(from uint32) (next uint32) {
	next, err := s.r.Content.ReadThrough(from, s.limitRead, s.reportDamage)
	if s.r.ctx.Err() != nil {
		return next
	}
	number := next - 1

	s.mu.Lock()
	isNewFailure := err != nil && s.unchecked[number] == nil
	delete(s.unchecked, from) // differs from number if a sweep has deleted that segment
	delete(s.unchecked, number)
	if err != nil {
		s.unchecked[number] = err
	}
	s.mu.Unlock()

	if isNewFailure {
		s.r.Logger.Error("cannot check stored content for corruption, will retry", "error", err)
		s.updateRow(func(r *savedScrub) { r.FoundDamage = true })
	}
	return next
}

// retryUnchecked reads the segments again whose check has failed.
func (s *scrub) retryUnchecked() {
	for _, number := range s.listUnchecked() {
		s.readSegment(number)
		s.endFollowUp()
	}
}

// listUnchecked returns the numbers of the segments whose check has failed, in ascending order.
func (s *scrub) listUnchecked() []uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.unchecked))
}

// endFollowUp ends the urgency after a pass has reached its last segment, unless some segments are still unchecked.
func (s *scrub) endFollowUp() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isFollowUp = s.isFollowUp && len(s.unchecked) > 0
}

// limitRead counts bytes that are read, and pauses to keep to the configured rate. It
// returns false if the member is stopping.
func (s *scrub) limitRead(size int64) bool {
	s.mu.Lock()
	s.at.Bytes += size
	s.mu.Unlock()
	s.unpaid += size
	if s.unpaid < scrubPiece {
		return s.r.ctx.Err() == nil
	}
	size, s.unpaid = s.unpaid, 0
	if s.isUrgent() {
		return s.urgentLimiter.wait(s.r.ctx, size)
	}
	return s.limiter.wait(s.r.ctx, size)
}

// reportDamage counts a damaged content, and has it fetched again.
func (s *scrub) reportDamage(c mail.Content, err error) {
	s.mu.Lock()
	s.out.Damaged++
	s.mu.Unlock()
	s.r.Refetch(err)
}

// recordDamage records the last damage that was found, by a check or when the content was needed. It has all
// other content checked.
func (s *scrub) recordDamage(err error) {
	s.requestUrgentPass()

	s.mu.Lock()
	defer s.mu.Unlock()
	s.out.LastDamage, s.out.LastDamageTime = err.Error(), cluster.WallNow()
}

// readLog reads the entries that are in the log when it is called. The store stops
// the process if an entry is damaged. It returns false if the member is stopping.
func (s *scrub) readLog() bool {
	i, firstErr := s.r.Log.FirstIndex() // 0 if the log is empty
	last, lastErr := s.r.Log.LastIndex()
	hasEntries := firstErr == nil && lastErr == nil && i > 0

	for n := 1; hasEntries && i <= last; n++ {
		var l raft.Log
		if err := s.r.Log.GetLog(i, &l); errors.Is(err, raft.ErrLogNotFound) {
			first, _ := s.r.Log.FirstIndex()
			if first <= i {
				break // the end of the log was reached
			}
			i = first // old entries were deleted meanwhile
			continue
		} else if err != nil {
			break // the store has reported the damage, and the process stops
		}

		i++
		if n%scrubBatch == 0 && !s.limitRead(scrubBatch*entryBytes) {
			return false
		}
	}
	return s.r.ctx.Err() == nil
}

// readState reads every row of the state, in several views. The store stops the
// process if a row is damaged. It returns false if the member is stopping.
func (s *scrub) readState() bool {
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

// updateRow changes the progress and saves it. It holds mu while it calls f.
func (s *scrub) updateRow(f func(*savedScrub)) {
	s.saving.Lock()
	defer s.saving.Unlock()

	s.mu.Lock()
	f(&s.at)
	b, _ := json.Marshal(s.at) // cannot fail for this type
	s.mu.Unlock()

	s.r.Rows.SetOwn(keyScrub, b)
}

// progress returns the progress for administrators.
func (s *scrub) progress() ScrubProgress {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := s.out
	out.Pass, out.Bytes, out.Finished = s.at.Pass, s.at.Bytes, s.at.Done
	out.Urgent = s.hasNewDamage || s.isFollowUp
	if out.Unchecked = len(s.unchecked); out.Unchecked > 0 {
		oldest := slices.Min(slices.Collect(maps.Keys(s.unchecked)))
		out.Error = s.unchecked[oldest].Error()
	}
	if s.at.Done == 0 {
		out.TotalBytes = s.r.Content.Stats().Bytes
	}
	return out
}
