package admin

import (
	"math/rand/v2"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// This file keeps the audit trail, which tells who changed what, and why. Each change is recorded twice: in
// the log of the member that got the request, and in the events of the boundary, which are replicated and so
// must stay small.

// logChanges writes a line to the log of this member for each object that an administrator has changed.
// index is the log entry of the change. The values may be logged, because the state contains no passwords.
func (c *call) logChanges(index uint64, items ...api.ChangeItem) {
	for _, i := range items {
		if !isRecorded(i) {
			continue
		}
		from, to := shortenValues(i.From, i.To)
		c.Logger.Info("changed by an administrator", "kind", i.Kind, "name", i.Name, "action", i.Action,
			"from", from, "to", to, "by", c.order.By, "reason", c.order.Reason, "index", index)
	}
}

// isRecorded reports whether an item belongs into the log and the events. Reports about copies do not,
// because programs send them every few seconds.
func isRecorded(i api.ChangeItem) bool { return isChange(i) && i.Action != ops.Report }

// Limits of the record in one log entry.
const (
	recordedChanges = 1000      // objects; only their number is recorded for the others
	recordedValues  = 64 * 1024 // bytes of old and new values; for the other objects only their names are recorded
)

// newRecord returns the record for the items, within the limits above. Its field Nonce is a random number, by which
// the state machine recognizes a repeated log entry.
func newRecord(o api.Order, items []api.ChangeItem) command.Record {
	r := command.Record{Nonce: max(rand.Uint64(), 1), By: tables.Short(o.By), Reason: tables.Short(o.Reason)}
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
		size += len(from) + len(to)
		if size <= recordedValues {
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
	start, end := 0, 0 // lengths of the common prefix and the common suffix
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
	isTooLong := len(short) > valueMax
	if isTooLong {
		short = short[:valueMax]
	}
	if end > 0 || isTooLong {
		short += "…"
	}
	return strings.ToValidUTF8(short, "")
}
