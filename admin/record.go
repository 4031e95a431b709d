package admin

import (
	"math/rand/v2"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// This file maintains the audit trail of who changed what, and why. Each change
// is written both to the log of the member that handled the request and to the
// cluster's events. Events are replicated, so they have to be kept small.

// logChanges logs a line on this member for each changed object. index is the
// Raft log index of the change. Values are safe to log because the replicated
// state contains no passwords.
func (s *Server) logChanges(req *api.ChangeRequest, index uint64, items ...api.ChangeItem) {
	for _, i := range items {
		if !isAudited(i) {
			continue
		}
		from, to := shortenValues(i.From, i.To)
		s.Logger.Info("changed by an administrator", "kind", i.Kind, "name", i.Name, "action", i.Action,
			"from", from, "to", to, "by", req.By, "reason", req.Reason, "index", index)
	}
}

// isAudited reports whether i belongs in the audit trail. Replication progress
// reports for database copies (ops.Report) are excluded because they arrive
// every few seconds.
func isAudited(i api.ChangeItem) bool { return planning.IsChange(i) && i.Action != ops.Report }

// Limits on the audit record in a single log entry.
const (
	maxAuditChanges    = 1000      // further changes are only counted
	maxAuditValueBytes = 64 * 1024 // old and new values combined; further changes omit their values
)

// newAuditRecord builds the audit record for items, subject to maxAuditChanges
// and maxAuditValueBytes. The record is committed in the same log entry as the
// change. It has a random, nonzero nonce, which lets the state machine detect a
// duplicate log entry.
func newAuditRecord(req api.ChangeRequest, items []api.ChangeItem) command.Record {
	r := command.Record{Nonce: max(rand.Uint64(), 1), By: tables.Sanitize(req.By), Reason: tables.Sanitize(req.Reason)}
	size := 0
	for _, i := range items {
		switch {
		case !isAudited(i):
			continue
		case len(r.Changes) == maxAuditChanges:
			r.Omitted++
			continue
		}

		e := tables.BoundaryEvent{Object: i.Kind, Name: tables.Sanitize(i.Name), Action: i.Action}
		from, to := shortenValues(i.From, i.To)
		size += len(from) + len(to)
		if size <= maxAuditValueBytes {
			e.From, e.To = from, to
		}
		r.Changes = append(r.Changes, e)
	}

	return r
}

const (
	maxValueBytes = 2000 // per logged value; a group can have 100,000 members
	diffContext   = 100  // unchanged bytes kept on either side of a difference
)

// shortenValues trims an old and a new value to the region where they differ,
// plus some context. For example, adding one member to a huge group only logs
// the part of the list around that member. The values are left alone if both
// fit in maxValueBytes.
func shortenValues(from, to string) (string, string) {
	if max(len(from), len(to)) <= maxValueBytes {
		return from, to
	}
	start, end := 0, 0 // lengths of the common prefix and suffix
	for start < min(len(from), len(to)) && from[start] == to[start] {
		start++
	}
	for end < min(len(from), len(to))-start && from[len(from)-1-end] == to[len(to)-1-end] {
		end++
	}
	start, end = max(start-diffContext, 0), max(end-diffContext, 0)
	return shortenValue(from, start, end), shortenValue(to, start, end)
}

// shortenValue drops prefixLen bytes from the start of s and suffixLen bytes
// from the end, and truncates the result to maxValueBytes. Omissions are marked
// with an ellipsis.
func shortenValue(s string, prefixLen, suffixLen int) string {
	short := s[prefixLen : len(s)-suffixLen]
	if prefixLen > 0 {
		short = "…" + short
	}
	isTooLong := len(short) > maxValueBytes
	if isTooLong {
		short = short[:maxValueBytes]
	}
	if suffixLen > 0 || isTooLong {
		short += "…"
	}
	return strings.ToValidUTF8(short, "")
}
