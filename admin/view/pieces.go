package view

import (
	"cmp"
	"iter"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A message with many recipients may be split into pieces, but the sender and the
// administrator only know the queue ID under which it was accepted. This file
// makes that ID stand for the whole message.

// AddPieces extends a selection by ID with the unfinished pieces of those messages.
func (s *Selection) AddPieces() {
	others := *s
	others.IDs = nil
	pieces := WithPieces(s.view, s.IDs...)[len(s.IDs):]
	for m := range tables.LoadEach(slices.Values(pieces), s.view.Message) {
		if m.Active() && others.Match(m) {
			s.IDs = append(s.IDs, m.ID)
		}
	}
}

// WithPieces returns ids followed by the IDs of those messages' pieces, whether
// or not they're finished.
func WithPieces(v *tables.View, ids ...mail.ID) []mail.ID {
	all := slices.Clone(ids)
	for parent := range tables.LoadEach(slices.Values(ids), v.Message) {
		for piece := range piecesOf(v, parent) {
			if !slices.Contains(all, piece.ID) {
				all = append(all, piece.ID)
			}
		}
	}
	return all
}

// piecesOf iterates over parent's pieces. Format 1 doesn't list them, so it
// searches for them if parent was sent to a group.
func piecesOf(v *tables.View, parent *tables.Message) iter.Seq[*tables.Message] {
	isFromGroup := func(r tables.Recipient) bool { return len(r.Via) > 0 }
	mayBeSplit := len(parent.Recipients) == 0 || slices.ContainsFunc(parent.Recipients, isFromGroup)
	if len(parent.Pieces) > 0 || !mayBeSplit {
		return tables.LoadEach(slices.Values(parent.Pieces), v.Message)
	}

	candidates := stopAfter(v.Messages(parent.ID), parent.Finished) // a message can't finish while it's being split
	if parent.Fields.MessageID != "" {
		candidates = v.ByMessageID(parent.Fields.MessageID)
	}
	return func(yield func(*tables.Message) bool) {
		for m := range candidates {
			if m.Parent == parent.ID && !yield(m) {
				return
			}
		}
	}
}

// Whole returns m as if it hadn't been split, for display. It has the recipients
// and events of m.Pieces too, and is queued for as long as any of them is.
func Whole(v *tables.View, m *tables.Message) *tables.Message {
	if len(m.Pieces) == 0 {
		return m
	}

	whole := *m
	whole.Recipients, whole.Events = slices.Clone(m.Recipients), slices.Clone(m.Events)
	for piece := range tables.LoadEach(slices.Values(m.Pieces), v.Message) {
		offset := len(whole.Recipients)
		for _, r := range piece.Recipients {
			if r.RedirectedTo > 0 {
				r.RedirectedTo += offset
			}
			whole.Recipients = append(whole.Recipients, r)
		}
		whole.Events = append(whole.Events, piece.Events[1:]...) // the first only records the split

		switch {
		case whole.Active():
		case piece.Active():
			whole.Status, whole.Finished, whole.Suspension = piece.Status, 0, piece.Suspension
			whole.Primary, whole.Shadow, whole.GraceUntil = piece.Primary, piece.Shadow, piece.GraceUntil
		default:
			whole.Finished = max(whole.Finished, piece.Finished)
		}
	}

	slices.SortStableFunc(whole.Events, func(a, b tables.Event) int { return cmp.Compare(a.At, b.At) })
	return &whole
}
