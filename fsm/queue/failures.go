package queue

import (
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file records relay outcomes in their next hop's tables.HopRecord.

const (
	// maxFailures limits each list in a record. It leaves some to spare, so that a
	// stall doesn't start over when one of its messages is deleted or expires.
	maxFailures = 10
	// pruneInterval limits how often we read the listed messages, which can be large.
	pruneInterval = time.Minute
)

// updateHopRecord records the outcomes of an attempt that member by made for m.
// Call it before applying them to m. An attempt only has one destination.
func updateHopRecord(t *tables.Tx, m *tables.Message, outcomes []mail.Outcome, by mail.MemberID) {
	var deferred, relayed []int // recipients
	for _, o := range outcomes {
		if !hasRecipient(m, o.Recipient) {
			continue
		}
		switch r := &m.Recipients[o.Recipient]; {
		case r.State != tables.Pending || directory.HopOf(r.Destination()) == "" || hasMoved(r, o):
		case o.Result == mail.Deferred:
			deferred = append(deferred, o.Recipient)
		case o.Result.IsSuccess() && !m.HasNullSender():
			relayed = append(relayed, o.Recipient)
		}
	}

	if len(relayed) > 0 {
		recordSuccess(t, &m.Recipients[relayed[0]], by)
	}
	if len(deferred) > 0 {
		recordDeferrals(t, m, deferred, by, len(relayed) > 0)
	}
}

// recordSuccess ends the stalls that relaying r has disproved.
func recordSuccess(t *tables.Tx, r *tables.Recipient, by mail.MemberID) {
	h := t.HopRecord(r.RecordedHop())
	own := h.Member(by)
	hasFailures := func(m tables.MemberRecord) bool { return len(m.Failures) > 0 }
	if !own.IsDeferring && len(h.Failures) == 0 && !slices.ContainsFunc(h.Members, hasFailures) {
		return // the usual case, which must not cost a write
	}

	if n := h.MinFailures(); len(h.Failures) >= n && t.Now().Sub(h.Failures[n-1].At) >= tables.LongStall {
		h.StallEnded, h.LastShared = t.Now(), t.Now()
	}
	if len(own.Failures) > 1 {
		h.LastShared = t.Now()
	}
	if own.IsDeferring {
		own.Worked = t.Now()
	}
	if r.Attempts == 0 {
		h.WorkedAtOnce = t.Now()
	}
	h.Failures, own.Failures, own.IsDeferring = nil, nil, false
	prune(t, &h)
	t.PutHopRecord(h)
}

// recordDeferrals adds m to the lists of failures, given the indexes of its
// deferred recipients. A message that was partly relayed is no sign of a stall.
func recordDeferrals(t *tables.Tx, m *tables.Message, recipients []int, by mail.MemberID, isPartlyRelayed bool) {
	h := t.HopRecord(m.Recipients[recipients[0]].RecordedHop())
	prune(t, &h)
	own := h.Member(by)
	own.IsDeferring = true
	if m.HasNullSender() || isPartlyRelayed {
		recipients = nil
	}

	for _, i := range recipients {
		r := &m.Recipients[i]
		f := tables.Failure{ID: m.ID, Origin: tables.OriginOf(m), Index: i, At: t.Now()}
		isNew := r.Attempts == 0
		own.Deferred = t.Now()
		switch {
		case h.NextHop != directory.AnyMX:
			f.Target = xxhash.Sum64String(directory.AddressKey(mail.WithoutDetail(r.Address)))
			isRelated := func(x tables.Failure) bool { return x.Origin == f.Origin || x.Target == f.Target }
			h.Failures = addFailure(h.Failures, f, isRelated)
			if isNew {
				own.Failures = addFailure(own.Failures, f, isRelated)
			}
		case isNew: // on a quiet night, the only attempts are retries for dead domains
			f.Target = xxhash.Sum64String(string(r.NextHop))
			h.Failures = addFailure(h.Failures, f, func(x tables.Failure) bool { return x.Target == f.Target })
		}
	}
	t.PutHopRecord(h)
}

// addFailure appends f to list, unless that's full or has a related failure.
func addFailure(list []tables.Failure, f tables.Failure, isRelated func(tables.Failure) bool) []tables.Failure {
	if len(list) >= maxFailures || slices.ContainsFunc(list, isRelated) {
		return list
	}
	return append(list, f)
}

// prune removes former members, and makes room by removing the failures that are over.
func prune(t *tables.Tx, h *tables.HopRecord) {
	if t.Now().Sub(h.Pruned) < pruneInterval {
		return
	}
	isOver := func(f tables.Failure) bool { return t.FailingReply(h.NextHop, f) == nil }
	h.Failures = slices.DeleteFunc(h.Failures, isOver)
	h.Members = slices.DeleteFunc(h.Members, func(m tables.MemberRecord) bool { return t.Settings().Member(m.ID) == nil })
	for i := range h.Members {
		h.Members[i].Failures = slices.DeleteFunc(h.Members[i].Failures, isOver)
	}
	h.Pruned = t.Now()
}
