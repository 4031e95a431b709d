package repair

import (
	"time"

	"mailraft/internal/mail"
)

// survey counts all the content that this member is missing, so that the status
// report can estimate how long a new or returning member will take to catch up.
// The scan can't provide this total because it pauses once a few thousand fetches
// are queued. The survey goes through the same messages, but only counts.
type survey struct {
	round          int     // identifies this survey, so that results from older ones are ignored
	next           mail.ID // messages with lower IDs have been counted
	done           bool    // all messages have been counted
	isScanComplete bool    // set by the scan when Repairer.missing lists everything, so no estimate is needed
	missingItems   int64   // content items counted as missing and not fetched since
	missingBytes   int64
	started        time.Time
	fetchedBytes   int64 // bytes fetched since the survey started
}

// recordFetch updates the survey after a message's content has been fetched. It
// reduces the totals only if the survey has counted the message, which isn't
// the case for new mail or for messages that it hasn't reached yet.
func (s *survey) recordFetch(message mail.ID, size int64) {
	if message.Compare(s.next) < 0 {
		s.missingItems--
		s.missingBytes -= size
	}
	s.fetchedBytes += size
}

// startSurvey starts counting the missing content of messages with IDs below
// end in the background. It supersedes any previous survey.
func (r *Repairer) startSurvey(end mail.ID) {
	r.mu.Lock()
	round := r.survey.round + 1
	r.survey = survey{round: round, started: time.Now()}
	r.mu.Unlock()
	r.spawn(func() {
		for low := (mail.ID{}); low != end && r.ctx.Err() == nil; {
			low = r.countMissing(round, low, end)
		}
	})
}

// countMissing counts the missing content of messages in [low, high), adds it
// to the survey for the given round, and returns the ID to resume from. It
// stops after scanBatchSize messages to avoid keeping a view open for too long.
func (r *Repairer) countMissing(round int, low, high mail.ID) mail.ID {
	v := r.State.View()
	defer v.Close()

	n := 0
	var contents, bytes int64
	next := high
	lookup := r.Content.Lookup()
	throttle := newThrottle(r.ctx)
	for id, c := range v.Placements(low) {
		if n++; n > scanBatchSize {
			next = id
			break
		}
		if id.Compare(high) >= 0 {
			break
		}

		throttle.yield()
		if r.missingContentOf(v, lookup, id, c) != nil {
			contents++
			bytes += c.Size
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.survey.round == round {
		r.survey.missingItems += contents
		r.survey.missingBytes += bytes
		r.survey.next, r.survey.done = next, next == high
	}
	return next
}

// Progress reports how far a member has got with fetching missing content.
// Counts refer to content items rather than messages. Fetched, FetchedBytes,
// Damaged and Repaired are totals since the member started.
type Progress struct {
	Missing       int64 // content items still to be fetched
	MissingBytes  int64
	Unavailable   int64         // subset of Missing that we've failed to fetch, because of a peer or the local disk
	Undelivered   int64         // subset of Unavailable that may belong to undelivered messages
	Counting      bool          // the count is incomplete, so more may be missing
	RemainingTime mail.Duration // estimated time until nothing is missing; zero if there's no estimate
	Fetched       int64         // items fetched from other members
	FetchedBytes  int64
	Damaged       int64 // local items found to be corrupt
	Repaired      int64 // corrupt items that have been replaced
	Unrepaired    int64 // corrupt items that are still needed and haven't been replaced
}

// Progress returns the current progress, for status reports.
//
// Until the scan finishes, Missing and MissingBytes are estimates. They may
// include content that has since been fetched, but are never less than what's
// known to be missing. Only a finished scan proves that nothing is missing, so
// before then either Missing is nonzero or Counting is true.
func (r *Repairer) Progress() Progress {
	r.mu.Lock()
	defer r.mu.Unlock()

	s := r.counts
	s.Missing = int64(len(r.missing))
	s.Unavailable = int64(r.unavailable)
	s.Unrepaired = int64(len(r.corrupt))
	for _, item := range r.missing {
		s.MissingBytes += item.content.Size
		if item.active && item.tries > 0 {
			s.Undelivered++
		}
	}

	if r.survey.isScanComplete {
		return s
	}
	s.Missing = max(s.Missing, r.survey.missingItems)
	s.MissingBytes = max(s.MissingBytes, r.survey.missingBytes)
	// The survey's count can reach zero too early, because recordFetch also
	// subtracts items that weren't counted, such as replacements for corrupt
	// content. Keep reporting Counting until the scan confirms it.
	s.Counting = !r.survey.done || r.survey.missingItems <= 0

	// Extrapolate from the fetch rate so far. A mail.Duration is in milliseconds.
	if r.survey.fetchedBytes > 0 && !s.Counting {
		elapsed := time.Since(r.survey.started)
		s.RemainingTime = mail.Duration(float64(s.MissingBytes) / float64(r.survey.fetchedBytes) * float64(elapsed.Milliseconds()))
	}
	return s
}
