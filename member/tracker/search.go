package tracker

import (
	"bytes"
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/tracking"
)

// Search returns the messages that a query of "mailraft track" selects, the newest first. The newest messages
// have no record yet, so Search reads the replicated state first, and then the records of this member.
//
// If more messages match than q.Limit allows, it returns one more. A message that is selected by its ID comes
// with its resubmissions. If tracking-subjects is false, no subject is found or returned, although messages in
// the state, and older records, still have theirs.
//
// A resubmission is a repeated delivery of a message, with an ID of its own. A term is a key of the index, such as a
// sender or a word of the subject (record.go).
func (t *Tracker) Search(ctx context.Context, q api.TrackingQuery) (found []*tables.Message, err error) {
	v := t.State.View()
	defer v.Close()
	// Write the latest rejections first, so that they are found. If that fails, flushRegularly reports the error.
	_ = t.writeRejections(changedRecords)
	wanted, patterns, err := conditionsOf(q)
	if err != nil {
		return nil, err
	}
	subjects := v.Params().TrackingSubjects
	before := q.Before // zero: no limit
	if q.End != 0 && (before.IsZero() || q.End <= before.Time()) {
		before = mail.NewID(q.End, 0, 0)
	}
	isBefore := func(id mail.ID) bool { return before.IsZero() || bytes.Compare(id[:], before[:]) < 0 }
	// add keeps a message if the query selects it, and returns whether more are wanted. Within a millisecond, the
	// records are not in the order of their IDs, so a search reads all of its first and its last millisecond.
	add := func(m *tables.Message) bool {
		if len(found) > q.Limit && m.ID.Time() < found[q.Limit].ID.Time() {
			return false
		}
		if !subjects {
			m.Fields.Subject = ""
		}
		last := m.ID.Time()
		if isRejection(m.ID) {
			last = m.Finished // the latest attempt of this client
		}
		if last >= q.Start && isBefore(m.ID) && meetsAll(m, wanted) && matchesAll(m, patterns) {
			found = append(found, m)
		}
		return true
	}
	t.mu.Lock()
	recorded := t.at.Created // the newest message that has a record
	t.mu.Unlock()
	pending := slices.Equal(q.States, []api.State{api.StatePending})
	if pending {
		recorded = mail.ID{} // all pending messages are in the state, so read all of the state and no records
	}
	if isBefore(recorded) {
		for m := range v.MessagesBack(recorded, before) {
			if m.ID != recorded && !add(m) {
				break
			}
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
		}
	}
	if pending {
		return found[:min(len(found), q.Limit+1)], nil
	}
	// Rejected mail can be newer than the messages without a record, so both lists get the full limit, and are merged.
	unrecorded := found
	found = nil
	var damaged error
	query := tracking.Query{Terms: wanted, Since: hourOf(q.Start)}
	if !before.IsZero() {
		query.Before = mail.NewID(before.Time()+1, 0, 0)
	}
	err = t.searchStore(q.ID, query, func(r tracking.Record) bool {
		m, ok := v.Message(r.ID) // prefer the state, because the record may be older
		if ok && bytes.Compare(r.ID[:], recorded[:]) > 0 {
			return true // recorded a moment ago, so it was found above
		}
		if !ok {
			if m, damaged = tables.DecodeMessage(r.ID, r.Body); damaged != nil {
				return false
			}
		}
		return add(m) && ctx.Err() == nil
	})
	found = append(found, unrecorded...)
	slices.SortFunc(found, func(a, b *tables.Message) int { return bytes.Compare(b.ID[:], a.ID[:]) })
	return found[:min(len(found), q.Limit+1)], errors.Join(err, damaged, ctx.Err())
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

// pattern is a condition with "*". The index cannot find it, so each record must be read and compared.
type pattern struct {
	kinds []string // beginnings of the terms that are compared
	text  *regexp.Regexp
}

// conditionsOf translates a query into lists of terms, which are the keys of the index, and patterns. A message
// must have at least one term of each list, and match each pattern.
func conditionsOf(q api.TrackingQuery) (all [][]string, patterns []pattern, err error) {
	add := func(value string, terms ...string) {
		if value != "" {
			all = append(all, terms)
		}
	}
	addName := func(value string, kinds ...string) {
		if strings.Contains(value, "*") {
			text, invalid := api.CompileAddress(value)
			err = errors.Join(err, invalid)
			patterns = append(patterns, pattern{kinds: kinds, text: text})
			return
		}
		var terms []string
		for _, kind := range kinds {
			terms = append(terms, kind+strings.ToLower(strings.Trim(value, "<>")))
		}
		add(value, terms...)
	}
	if !q.ID.IsZero() {
		all = append(all, []string{termID + q.ID.String(), termOrigin + q.ID.String()})
	}
	addName(q.Address, termSender, termRecipient)
	addName(q.Sender, termSender)
	addName(q.Recipient, termRecipient)
	add(q.MessageID, termMessageID+q.MessageID, termMessageID+"<"+q.MessageID+">")
	add(q.Client, termClient+q.Client, termClient+"IPv6:"+strings.ToLower(q.Client))
	addName(q.User, termUser)
	var outcomes []string
	for _, state := range q.States {
		outcomes = append(outcomes, termOutcome+string(state))
	}
	if len(outcomes) > 0 {
		all = append(all, outcomes)
	}
	for _, word := range subjectWords(q.Subject) {
		add(word, termSubject+word)
	}
	return all, patterns, err
}

func matchesAll(m *tables.Message, patterns []pattern) bool {
	for _, p := range patterns {
		if !slices.ContainsFunc(termsOf(m), p.matches) {
			return false
		}
	}
	return true
}

func (p pattern) matches(term string) bool {
	return slices.ContainsFunc(p.kinds, func(kind string) bool {
		value, ok := strings.CutPrefix(term, kind)
		return ok && p.text.MatchString(value)
	})
}

// meetsAll reports whether a message has at least one term of each list.
func meetsAll(m *tables.Message, wanted [][]string) bool {
	if len(wanted) == 0 {
		return true
	}
	terms := append(termsOf(m), termID+m.ID.String())
	for _, alternatives := range wanted {
		if !slices.ContainsFunc(alternatives, func(term string) bool { return slices.Contains(terms, term) }) {
			return false
		}
	}
	return true
}

// Oldest returns the time from which on there are records, or zero if there are none.
func (t *Tracker) Oldest() mail.Time {
	at, err := t.Store.Oldest()
	if err != nil {
		t.Logger.Warn("cannot read tracking records", "error", err)
	}
	return at
}
