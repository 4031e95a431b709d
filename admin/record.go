package admin

import (
	"math/rand/v2"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// logChanges writes a line to the log of this member for each object that an administrator has
// changed: the old and the new value, who changed it, and why. index is the log entry of the
// change. All changes through the API pass here, and no value contains a password, because the
// state has none.
func (s *Server) logChanges(o api.Order, index uint64, items ...api.ChangeItem) {
	for _, i := range items {
		if !isRecorded(i) {
			continue
		}
		from, to := shortenValues(i.From, i.To)
		s.Logger.Info("changed by an administrator", "kind", i.Kind, "name", i.Name, "action", i.Action, "from", from, "to", to, "by", o.By, "reason", o.Reason, "index", index)
	}
}

// isRecorded reports whether an item belongs into the log and the events. Reports about copies do not,
// because programs send them every few seconds.
func isRecorded(i api.ChangeItem) bool { return isChange(i) && i.Action != ops.Report }

// addRecord adds to a command which objects it changes, so that this becomes part of the events of the
// boundary. It returns the command itself if it changes none.
func addRecord(o api.Order, body any, items []api.ChangeItem) any {
	r := newRecord(o, items)
	if len(r.Changes) == 0 {
		return body
	}
	return command.Recorded{Command: body, Record: r}
}

// Limits of the record in one log entry.
const (
	recordedChanges = 1000      // objects; only their number is recorded for the others
	recordedValues  = 64 * 1024 // bytes of old and new values; for the other objects only their names are recorded
)

func newRecord(o api.Order, items []api.ChangeItem) command.Record {
	r := command.Record{Order: max(rand.Uint64(), 1), By: tables.Short(o.By), Reason: tables.Short(o.Reason)}
	size := 0
	for _, i := range items {
		switch {
		case !isRecorded(i):
			continue
		case len(r.Changes) == recordedChanges:
			r.Omitted++
			continue
		}
		e := tables.BoundaryEvent{Object: i.Kind, Name: tables.Short(i.Name), Action: i.Action}
		from, to := shortenValues(i.From, i.To)
		if size += len(from) + len(to); size <= recordedValues {
			e.From, e.To = from, to
		}
		r.Changes = append(r.Changes, e)
	}
	return r
}

const (
	valueMax    = 2000 // bytes of a value in the log; a group can have 100,000 members
	valueBefore = 100  // bytes of the unchanged part that are kept on both sides of a difference
)

// shortenValues shortens long values to the part in which they differ.
func shortenValues(from, to string) (string, string) {
	if max(len(from), len(to)) <= valueMax {
		return from, to
	}
	start, end := 0, 0
	for start < min(len(from), len(to)) && from[start] == to[start] {
		start++
	}
	for end < min(len(from), len(to))-start && from[len(from)-1-end] == to[len(to)-1-end] {
		end++
	}
	start, end = max(start-valueBefore, 0), max(end-valueBefore, 0)
	return shortenValue(from, start, end), shortenValue(to, start, end)
}

// shortenValue removes start bytes at the beginning and end bytes at the end, and what exceeds valueMax.
func shortenValue(s string, start, end int) string {
	short := s[start : len(s)-end]
	if start > 0 {
		short = "…" + short
	}
	if len(short) > valueMax {
		short, end = short[:valueMax], 1
	}
	if end > 0 {
		short += "…"
	}
	return strings.ToValidUTF8(short, "")
}
