package tracker

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/tracking"
)

// This file implements searching on a single member. The index can't match
// substrings or wildcards, so a search may have to scan millions of records.
// Each call therefore stops after a short time and returns a cursor for the
// next page.
//
// Message IDs sort by time, so they serve as cursors. mail.NewID(t, 0, 0) is
// the zero ID if t is zero.
//
// A search reads several sources, each from newest to oldest. If one stops
// early, the page ends at that point (completeFrom), and older matches from the
// other sources are left for the next page.

// Page is one page of search results.
type Page struct {
	Messages []*tables.Message // matches with IDs at or above Next, newest first
	Next     mail.ID           // Filter.Before for the next page, or zero if this is the last
}

// Search returns one page of this member's messages that match q. The page
// size, q.Limit, must be positive, and q.IDs may hold at most one ID. A page
// can be empty even if more pages follow.
//
// It merges three sources:
//
//  1. messages in the replicated state that are too new to have a record;
//  2. the tracking records;
//  3. messages in the state that have outlived their records, such as suspended
//     ones, unless q.Records asks for the records only.
//
// If tracking-subjects is false, subjects are neither matched nor returned,
// even where they're still stored.
func (t *Tracker) Search(ctx context.Context, q api.Filter) (Page, error) {
	if _, hasShard := t.Shard(); !hasShard {
		return Page{}, nil // a witness has no shard and no records, and would end up scanning its entire state
	}

	v := t.State.View()
	defer v.Close()
	// Records of rejected mail are updated in memory. Write out the modified
	// ones so that the search can find them. If this fails, flushPeriodically
	// will log the error.
	_ = t.writeRejections(dirtyRecords)
	selection, err := view.NewTrackingSelection(v, q)
	if err != nil {
		return Page{}, err
	}

	p := v.Params()
	s := searcher{tracker: t, view: v, query: q, selection: selection, tracksSubjects: p.TrackingSubjects, budget: t.sourceBudget}
	now := v.Applied().Time
	// The filter asks for messages that are newer than q.NewerThan, older than
	// q.OlderThan and below the cursor, q.Before. Each is zero if unset.
	s.since, s.until = q.NewerThan.Resolve(now), q.OlderThan.Resolve(now)
	if !slices.ContainsFunc(q.States, isFailure) { // otherwise a message of any age may have failed since then
		s.oldest = s.since
	}
	if len(q.IDs) > 0 {
		s.onlyID = q.IDs[0]
	}

	before := mail.NewID(endOfTime, 0, 0)
	if !q.OlderThan.IsZero() {
		before = mail.NewID(s.until, 0, 0)
	}
	if !q.Before.IsZero() {
		before = olderID(before, q.Before)
	}

	pos := t.currentPosition()
	recorded := pos.LastMessage // all messages up to this ID have been recorded
	if s.oldest < s.since {     // a poll for failures won't ask again, so it can't wait for the records
		s.readOutcomes(max(pos.RecordedUntil, s.since), now, olderID(before, mail.NewID(recorded.Time()+1, 0, 0)))
	}
	// If the filter's states only apply to active (undelivered) messages, we
	// can skip the records. ActiveOnly can also be true for a filter without
	// states, but a tracking search then includes finished messages.
	if len(q.States) > 0 && q.ActiveOnly() {
		s.readQueue(before) // active messages are always in the replicated state
	} else {
		s.readState(recorded, before)
		err = s.readRecords(before)
		// Records older than the hold time may be gone, so go back to the state
		// for messages that old.
		if expired := now.Add(-p.TrackingHoldTime); expired > 0 && !q.Records {
			s.readState(mail.ID{}, olderID(before, mail.NewID(expired, 0, 0)))
		}
	}

	return s.finishPage(), errors.Join(err, ctx.Err())
}

// endOfTime is later than any message, but still within the range of days that
// the store can represent.
const endOfTime mail.Time = 1 << 42

func olderID(a, b mail.ID) mail.ID { return slices.MinFunc([]mail.ID{a, b}, mail.ID.Compare) }

// searcher holds the state for building one Page.
type searcher struct {
	tracker        *Tracker
	view           *tables.View
	query          api.Filter
	selection      *view.Selection
	onlyID         mail.ID   // if nonzero, match only this message, its pieces and its resubmissions
	since, until   mail.Time // when a message must have arrived or failed; zero if unbounded
	oldest         mail.Time // earliest arrival that can match
	tracksSubjects bool
	budget         time.Duration // for each source

	found        []*tables.Message
	completeFrom mail.Time // results before this time may be incomplete; zero if no source stopped early
}

// beginSource starts the clock for reading one source. The caller passes each
// ID to mayRead, newest first, and stops when it returns false, which happens
// once the source has filled a page or run out of time.
//
// mayRead only stops at a millisecond boundary, because records within a
// millisecond aren't sorted by ID. It also reads at least one ID below the
// cursor (before), so that every page makes progress.
func (s *searcher) beginSource(before mail.ID) (mayRead func(mail.ID) bool) {
	start, foundEarlier := time.Now(), len(s.found)
	// lastRead is the time of the previous ID, or zero until we're below the cursor.
	var lastRead mail.Time
	return func(id mail.ID) bool {
		isDone := len(s.found)-foundEarlier > s.query.Limit || time.Since(start) >= s.budget
		if isDone && id.Time() < lastRead {
			s.completeFrom = max(s.completeFrom, id.Time()+1)
			return false
		}
		if id.Compare(before) < 0 {
			lastRead = id.Time()
		}
		return true
	}
}

// readState collects matching messages from the replicated state, with IDs
// strictly between after and before.
func (s *searcher) readState(after, before mail.ID) {
	if after.Compare(before) >= 0 {
		return
	}

	mayRead := s.beginSource(before)
	low, high := tables.Tab(tables.TabMessage).ID(after), tables.Tab(tables.TabMessage).ID(before)
	for k, row := range s.view.ScanBack(tables.KeyAfter(low), high) {
		id := tables.LastID(k)
		if id.Time() < max(s.oldest, s.completeFrom) || !mayRead(id) {
			return
		}
		if !s.selection.MayMatch(row) {
			continue
		}
		if m := s.view.DecodeMessage(k, row); s.matches(m) {
			s.found = append(s.found, m)
		}
	}
}

// readQueue collects matching active messages with IDs below before. Each primary
// server's messages are a source of their own.
func (s *searcher) readQueue(before mail.ID) {
	members := s.view.Settings().Members
	s.budget /= time.Duration(max(len(members), 1))
	for _, member := range members {
		mayRead := s.beginSource(before)
		owned := tables.Tab(tables.TabOwner).Member(member.ID)
		for k := range s.view.ScanBack(owned, slices.Clone(owned).ID(before)) {
			id := tables.LastID(k)
			if id.Time() < max(s.oldest, s.completeFrom) || !mayRead(id) {
				break
			}
			if m, ok := s.view.Message(id); ok && s.matches(m) {
				s.found = append(s.found, m)
			}
		}
	}
}

// readOutcomes collects matching messages from the replicated state that had an
// outcome between from and until, with IDs below before.
func (s *searcher) readOutcomes(from, until mail.Time, before mail.ID) {
	for m := range tables.LoadEach(s.view.FinishedBetween(from, until), s.view.Message) {
		if m.ID.Compare(before) < 0 && s.matches(m) {
			s.found = append(s.found, m)
		}
	}
}

// readRecords collects matching messages from the tracking records, with IDs
// below before.
func (s *searcher) readRecords(before mail.ID) error {
	mayRead := s.beginSource(before)
	// Widen both bounds, and apply the exact ones to each record. A record of
	// rejected mail covers up to an hour, so it can match even if it was
	// created before s.oldest. The upper bound includes the cursor's whole
	// millisecond.
	query := tracking.Query{
		Terms:  chooseTerms(s.query),
		Since:  max(hourOf(s.oldest), s.completeFrom),
		Before: mail.NewID(before.Time()+1, 0, 0),
	}
	if s.since > s.tracker.resumedAt {
		query.Terms = append(query.Terms, chooseFailureTerms(s.query.States, s.since, s.view.Applied().Time)...)
	}

	var decodeErr error
	err := s.tracker.searchStore(s.onlyID, query, func(r tracking.Record) bool {
		if !mayRead(r.ID) {
			return false
		}

		if r.ID.Compare(before) >= 0 || !s.selection.MayMatch(r.Body) {
			return true
		}

		m, ok := s.view.Message(r.ID) // prefer the state, since the record may be out of date
		if !ok {
			if m, decodeErr = tables.DecodeMessage(r.ID, r.Body); decodeErr != nil {
				return false
			}
		}
		if s.matches(m) {
			s.found = append(s.found, m)
		}
		return true
	})
	return errors.Join(err, decodeErr)
}

// matches reports whether m satisfies the query, including its start time. If
// subjects aren't tracked, it also clears m's subject, which is safe because
// each read decodes a new Message.
func (s *searcher) matches(m *tables.Message) bool {
	if !s.tracksSubjects {
		m.Fields.Subject = ""
	}
	last := m.ID.Time()
	if isRejection(m.ID) {
		last = m.Finished // time of the latest rejected attempt
	}
	hasID := s.onlyID.IsZero() || m.ID == s.onlyID || tables.OriginOf(m) == s.onlyID
	return hasID && s.selection.Match(m) && (last >= s.since || s.failedInInterval(m))
}

// failedInInterval reports whether the query asks for failures, and one of the
// recipients that it selects in m failed between s.since and s.until.
func (s *searcher) failedInInterval(m *tables.Message) bool {
	selection := s.selection.ForRecipientsOf(m)
	return slices.ContainsFunc(m.Recipients, func(r tables.Recipient) bool {
		state := api.State(r.State.String())
		isInInterval := r.Done >= s.since && (s.until == 0 || r.Done < s.until)
		return isInInterval && isFailure(state) && slices.Contains(s.query.States, state) && selection.MatchRecipient(&r)
	})
}

func isFailure(s api.State) bool {
	return s == api.StateFailed || s == api.StateExpired || s == api.StateResubmitFailed
}

// finishPage merges and deduplicates the matches from all sources, and trims
// them to one page. Resubmissions that repeat their original are dropped after
// Next has been chosen, so the page may be short.
func (s *searcher) finishPage() (p Page) {
	found := slices.DeleteFunc(s.found, func(m *tables.Message) bool { return m.ID.Time() < s.completeFrom })
	slices.SortFunc(found, func(a, b *tables.Message) int { return b.ID.Compare(a.ID) })
	found = slices.CompactFunc(found, func(a, b *tables.Message) bool { return a.ID == b.ID })
	p.Next = mail.NewID(s.completeFrom, 0, 0)
	if limit := s.query.Limit; len(found) > limit {
		found, p.Next = found[:limit], found[limit-1].ID
	}
	p.Messages = slices.DeleteFunc(found, s.repeatsOriginal)
	return p
}

// repeatsOriginal reports whether m is a resubmission whose original message
// also matches the search. Users think of the two as one message, so we list
// only the original, unless the search is for a specific ID or for the raw
// records.
func (s *searcher) repeatsOriginal(m *tables.Message) bool {
	if m.Request == 0 || s.query.Records || !s.onlyID.IsZero() {
		return false
	}
	original, ok := s.view.Message(m.Origin)
	if !ok {
		original, _ = s.tracker.loadRecord(m.Origin) // on error, list the resubmission
	}
	return original != nil && s.matches(original)
}

// searchStore calls yield for each record that might match q, newest first. If
// id is nonzero, it ignores q.Terms, the keys to look up in the index, and
// yields that message's resubmissions and pieces, followed by its own record.
// There can be false positives, so yield must check both the terms and the time.
func (t *Tracker) searchStore(id mail.ID, q tracking.Query, yield func(tracking.Record) bool) error {
	if id.IsZero() {
		return t.Store.Search(q, yield)
	}
	// Those are indexed under their original message's ID.
	q.Terms = [][]string{{termOrigin + id.String()}}
	wantsMore := true
	err := t.Store.Search(q, func(r tracking.Record) bool {
		wantsMore = r.ID == id || yield(r) // a hash collision can return id's own record, which we yield below
		return wantsMore
	})
	if err != nil || !wantsMore {
		return err
	}
	body, err := t.Store.Get(id)
	if body != nil {
		yield(tracking.Record{ID: id, Body: body})
	}
	return err
}

// loadRecord returns the message stored in the record with the given ID, or nil
// if there is no such record.
func (t *Tracker) loadRecord(id mail.ID) (*tables.Message, error) {
	b, err := t.Store.Get(id)
	if err != nil || b == nil {
		return nil, err
	}
	return tables.DecodeMessage(id, b)
}

// Oldest returns the time that this member's records go back to, or zero if
// there are none. Read errors are logged rather than returned.
func (t *Tracker) Oldest() mail.Time {
	at, err := t.Store.Oldest()
	if err != nil {
		t.Logger.Warn("cannot read tracking records", "error", err)
	}
	return at
}
