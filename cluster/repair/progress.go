package repair

import (
	"time"

	"mailraft/internal/mail"
)

// survey counts all content that this member lacks, so that the status can tell an operator how
// long a new or returning member needs to catch up. The scan that finds content to fetch cannot
// give this number, because it pauses when a few thousand contents are queued.
type survey struct {
	round    int     // number of this survey; older ones that still run are ignored
	next     mail.ID // it has looked at the messages with lower IDs
	done     bool    // the survey has looked at all messages
	exact    bool    // the scan is complete, so the queues contain all missing content
	contents int64   // this many are still missing
	bytes    int64
	began    time.Time
	got      int64 // this many bytes were fetched since began
}

// fetched records that a content is no longer missing. It subtracts only what the survey has counted. That excludes
// content that arrives before the survey reaches its message, and new mail.
func (s *survey) fetched(message mail.ID, size int64) {
	if message.Compare(s.next) < 0 {
		s.contents--
		s.bytes -= size
	}
	s.got += size
}

// startSurvey counts missing content in the messages before end, in the background.
func (r *Repairer) startSurvey(end mail.ID) {
	r.mu.Lock()
	round := r.survey.round + 1
	r.survey = survey{round: round, began: time.Now()}
	r.mu.Unlock()
	r.spawn(func() {
		for low := (mail.ID{}); low != end && r.ctx.Err() == nil; {
			low = r.countMissing(round, low, end)
		}
	})
}

// countMissing counts missing content in as many messages as fit into one view. It
// returns the ID to continue with.
// A view is a snapshot of the state. It must not stay open for long, so it is used for scanMax messages at most.
func (r *Repairer) countMissing(round int, low, high mail.ID) mail.ID {
	v := r.State.View()
	defer v.Close()

	n := 0
	var contents, bytes int64
	next := high
	lookup := r.Content.Lookup()
	throttle := newThrottle(r.ctx)
	for id, c := range v.MessageContents(low) {
		if n++; n > scanMax {
			next = id
			break
		}
		if id.Compare(high) >= 0 {
			break
		}

		throttle.pause()
		if r.findMissing(v, lookup, id, c) != nil {
			contents++
			bytes += c.Size
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.survey.round == round {
		r.survey.contents += contents
		r.survey.bytes += bytes
		r.survey.next, r.survey.done = next, next == high
	}
	return next
}

// Progress describes how far a member is with fetching missing content. Counts of work
// begin with the start of the member.
type Progress struct {
	Missing       int64 // it counts contents
	MissingBytes  int64
	Unavailable   int64         // those of Missing whose fetch has failed, because of the peers or of the own disk
	Undelivered   int64         // those of Unavailable that may belong to queued messages
	Counting      bool          // more may be missing than was counted yet
	RemainingTime mail.Duration // estimated time until nothing is missing
	Fetched       int64         // contents fetched from other members
	FetchedBytes  int64
	Damaged       int64 // contents on this member with a wrong checksum
	Repaired      int64 // damaged contents that were replaced
}

// Progress returns the progress for administrators. The survey may have counted content
// that was fetched meanwhile. The figures are never lower than the content that
// is known to be missing. Only the scan proves that nothing is missing, so until its end Missing or Counting is set.
func (r *Repairer) Progress() Progress {
	r.mu.Lock()
	defer r.mu.Unlock()

	s := r.counts
	s.Missing = int64(len(r.missing))
	s.Unavailable = int64(r.unavailable)
	for _, item := range r.missing {
		s.MissingBytes += item.content.Size
		if item.active && item.tries > 0 {
			s.Undelivered++
		}
	}

	if r.survey.exact {
		return s
	}
	s.Missing = max(s.Missing, r.survey.contents)
	s.MissingBytes = max(s.MissingBytes, r.survey.bytes)
	s.Counting = !r.survey.done || r.survey.contents <= 0

	if r.survey.got > 0 && !s.Counting {
		took := time.Since(r.survey.began)
		s.RemainingTime = mail.Duration(float64(s.MissingBytes) / float64(r.survey.got) * float64(took.Milliseconds()))
	}
	return s
}
