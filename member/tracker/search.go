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

// This file finds messages on one member. The index has no parts of words and no patterns, so a search may have to
// read millions of records. It therefore returns after a short time, and says where the next page begins.

// Page is a part of the result of a search.
type Page struct {
	Messages []*tables.Message // all matches from Next on, the newest first
	Next     mail.ID           // Filter.Before for the next page; zero if there is none
}

// Search returns a page of the messages that a query selects. The page may be empty, although there is a next one.
//
// It reads three sources: the newest messages of the replicated state, which have no record yet, the records of this
// member, and messages that the state keeps for longer than their records, such as suspended ones.
// If tracking-subjects is false, no subject is found or returned, although the state and older records have them.
func (t *Tracker) Search(ctx context.Context, q api.Filter) (Page, error) {
	if _, hasShard := t.Shard(); !hasShard {
		return Page{}, nil // a witness has no records, and would read its whole state instead
	}

	v := t.State.View()
	defer v.Close()
	// Write the latest rejections first, so that they are found. If that fails, flushRegularly reports the error.
	_ = t.writeRejections(changedRecords)
	selection, err := view.SelectRecords(v, q)
	if err != nil {
		return Page{}, err
	}

	p := v.Params()
	s := searcher{tracker: t, view: v, query: q, selection: selection, subjects: p.TrackingSubjects}
	now := v.Applied().Time
	s.start = q.Newer.Of(now)
	if len(q.IDs) > 0 {
		s.id = q.IDs[0]
	}

	before := mail.NewID(endOfTime, 0, 0)
	if !q.Older.IsZero() {
		before = mail.NewID(q.Older.Of(now), 0, 0)
	}
	if !q.Before.IsZero() {
		before = olderID(before, q.Before)
	}

	recorded := t.reached().Created // the newest message that has a record
	if len(q.States) > 0 && q.ActiveOnly() {
		s.readState(mail.ID{}, before) // all active messages are in the state
	} else {
		s.readState(recorded, before)
		err = s.readRecords(before)
		if expired := now.Add(-p.TrackingHoldTime); expired > 0 && !q.Records {
			s.readState(mail.ID{}, olderID(before, mail.NewID(expired, 0, 0)))
		}
	}

	return s.finishPage(), errors.Join(err, ctx.Err())
}

// endOfTime is later than all messages, and still a day that the store can name.
const endOfTime mail.Time = 1 << 42

func olderID(a, b mail.ID) mail.ID { return slices.MinFunc([]mail.ID{a, b}, mail.ID.Compare) }

// searcher collects one page.
type searcher struct {
	tracker   *Tracker
	view      *tables.View
	query     api.Filter
	selection *view.Selection
	id        mail.ID   // selects a message with its resubmissions; zero selects all
	start     mail.Time // of the period
	subjects  bool      // the parameter tracking-subjects

	found    []*tables.Message
	complete mail.Time // from this time on, all sources were read; zero if they were read to their end
}

// beginSource returns a function that the reader of a source calls with each ID, the newest first. The function returns
// false when the source has filled a page or has used up its time. It does so only between two milliseconds, because
// the records of one millisecond are not in the order of their IDs, and only after some progress.
func (s *searcher) beginSource(before mail.ID) (mayRead func(mail.ID) bool) {
	began, foundEarlier := time.Now(), len(s.found)
	var lastRead mail.Time
	return func(id mail.ID) bool {
		isDone := len(s.found)-foundEarlier > s.query.Limit || time.Since(began) >= s.tracker.sourceTime
		if isDone && id.Time() < lastRead {
			s.complete = max(s.complete, id.Time()+1)
			return false
		}
		if id.Compare(before) < 0 {
			lastRead = id.Time()
		}
		return true
	}
}

// readState adds the matches among the messages of the state whose IDs are between after and before.
func (s *searcher) readState(after, before mail.ID) {
	if after.Compare(before) >= 0 {
		return
	}
	mayRead := s.beginSource(before)
	for m := range s.view.MessagesBack(after, before) {
		isTooOld := m.ID == after || m.ID.Time() < max(s.start, s.complete)
		if isTooOld || !mayRead(m.ID) {
			return
		}
		if s.selects(m) {
			s.found = append(s.found, m)
		}
	}
}

// readRecords adds the matches among the records whose IDs are lower than before.
func (s *searcher) readRecords(before mail.ID) error {
	mayRead := s.beginSource(before)
	query := tracking.Query{Terms: chooseTerms(s.query), Since: max(hourOf(s.start), s.complete), Before: mail.NewID(before.Time()+1, 0, 0)}
	var damaged error
	err := s.tracker.searchStore(s.id, query, func(r tracking.Record) bool {
		if !mayRead(r.ID) {
			return false
		}

		// A record has its texts as they are, so most records need not be decoded.
		if r.ID.Compare(before) >= 0 || !s.selection.HasParts(r.Body) {
			return true
		}

		m, ok := s.view.Message(r.ID) // prefer the state, because the record may be older
		if !ok {
			if m, damaged = tables.DecodeMessage(r.ID, r.Body); damaged != nil {
				return false
			}
		}
		if s.selects(m) {
			s.found = append(s.found, m)
		}
		return true
	})
	return errors.Join(err, damaged)
}

// selects reports whether a message matches the filter and is new enough. It removes a subject that must not be shown.
func (s *searcher) selects(m *tables.Message) bool {
	if !s.subjects {
		m.Fields.Subject = ""
	}
	last := m.ID.Time()
	if isRejection(m.ID) {
		last = m.Finished // the latest attempt of this client
	}
	hasID := s.id.IsZero() || m.ID == s.id || m.Request != 0 && m.Origin == s.id
	return hasID && last >= s.start && s.selection.Match(m)
}

// finishPage merges the matches of the sources.
func (s *searcher) finishPage() (p Page) {
	found := slices.DeleteFunc(s.found, func(m *tables.Message) bool { return m.ID.Time() < s.complete })
	slices.SortFunc(found, func(a, b *tables.Message) int { return b.ID.Compare(a.ID) })
	found = slices.CompactFunc(found, func(a, b *tables.Message) bool { return a.ID == b.ID })
	p.Next = mail.NewID(s.complete, 0, 0)
	if limit := s.query.Limit; len(found) > limit {
		found, p.Next = found[:limit], found[limit-1].ID
	}
	p.Messages = slices.DeleteFunc(found, s.repeatsOriginal)
	return p
}

// repeatsOriginal reports whether m is a resubmission, which is a repeated delivery with an ID of its own, and the search
// also finds the original message. To a user, both are the same mail.
func (s *searcher) repeatsOriginal(m *tables.Message) bool {
	if m.Request == 0 || s.query.Records || !s.id.IsZero() {
		return false
	}
	original, ok := s.view.Message(m.Origin)
	if !ok {
		original, _ = s.tracker.find(m.Origin) // after an error, the resubmission is listed
	}
	return original != nil && s.selects(original)
}

// searchStore calls yield with the records that may meet a query, the newest first. If an ID is given, these are its
// resubmissions, and then its own record. yield must check the terms and the time.
func (t *Tracker) searchStore(id mail.ID, q tracking.Query, yield func(tracking.Record) bool) error {
	if id.IsZero() {
		return t.Store.Search(q, yield)
	}
	q.Terms = [][]string{{termOrigin + id.String()}}
	wantsMore := true
	err := t.Store.Search(q, func(r tracking.Record) bool {
		wantsMore = r.ID == id || yield(r) // another term of the record can have the same hash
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

// find returns the recorded message with an ID, or nil if there is none.
func (t *Tracker) find(id mail.ID) (*tables.Message, error) {
	b, err := t.Store.Get(id)
	if err != nil || b == nil {
		return nil, err
	}
	return tables.DecodeMessage(id, b)
}

// Oldest returns the time from which on there are records, or zero if there are none.
func (t *Tracker) Oldest() mail.Time {
	at, err := t.Store.Oldest()
	if err != nil {
		t.Logger.Warn("cannot read tracking records", "error", err)
	}
	return at
}
