package safetynet

import (
	"maps"
	"slices"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

const (
	// overdueAfter is how long an activation's request may take before its
	// remaining mail counts as missing.
	overdueAfter = time.Hour
	// maxShortfallRows limits the number of deliveries that each call to
	// addFailed or addUnsent reads.
	maxShortfallRows = 5000
)

// Shortfall describes the mail that users may be missing after a database copy
// was activated, because the activation's resubmit request couldn't restore it.
// Senders don't get a bounce for this mail, so the status has to alert the
// administrator. Mail that the copy was known to have (tables.Copied) is
// excluded.
type Shortfall struct {
	Failed int // resubmissions that failed, and that no later request has delivered
	Unsent int // deliveries that a stalled or ended request hasn't resubmitted
	Queued int // resubmissions still queued after overdueAfter
	// Gaps lists the periods whose mail was no longer available. Aliases lists
	// the addresses that were skipped because they've become aliases, and so
	// may now lead to someone else.
	Gaps    []tables.RequestGap
	Aliases []tables.RequestAlias

	Mailboxes []string    // sorted recipients of the failed and unsent mail that's still in the Safety Net
	Reply     *mail.Reply // reply to one of the failed resubmissions, or nil
	IsPartial bool        // there was too much unsent mail to check, so Unsent is a lower bound
}

// Exists reports whether any mail may be missing.
func (s Shortfall) Exists() bool {
	return s.IsPartial || s.Failed+s.Unsent+s.Queued+len(s.Gaps)+len(s.Aliases) > 0
}

// ComputeShortfall returns the combined shortfall of an activation's request
// and its shadow requests. It returns the zero value for any other kind of
// request, or if the warning has been dismissed. Open requests are included,
// because a single full mailbox can keep one open for days.
func ComputeShortfall(t tables.Tables, root tables.Request, now mail.Time) (s Shortfall) {
	if root.Activation == 0 || root.Parent != 0 || root.Dismissed {
		return s
	}

	isOverdue := now.Sub(root.Created) >= overdueAfter
	mailboxes := map[string]bool{}
	for _, r := range withChildren(t, root) {
		// Unrestored and Awaited count the failed and the pending
		// resubmissions, leaving out mail that the copy was known to have.
		s.Failed += r.Counts.Unrestored
		// Every mailbox on the copy already had the mail delivered before
		// Copied.Before, so gaps in that period are harmless.
		s.Gaps = append(s.Gaps, subtractInterval(r.Gaps, 0, root.Copied.Before)...)
		s.Aliases = append(s.Aliases, r.Aliases...)
		if isOverdue {
			s.Queued += r.Counts.Awaited
		}
		if r.Counts.Unrestored > 0 {
			s.addFailed(t, r.ID, mailboxes)
		}
	}

	// Only root can have unsent mail, since its shadow requests just keep
	// counts. UnsentFrom, the time of the earliest unsent delivery, is normally
	// set when a request ends. If root is still open with mail left to send,
	// and is overdue or suspended, set it in our copy as if the request had
	// just ended.
	if MayStillSend(&root) && (isOverdue || root.State == tables.RequestSuspended) {
		root.UnsentFrom, _ = earliestUnsent(t, &root)
	}
	if root.UnsentFrom != 0 {
		s.addUnsent(loadActivation(t, root, now), mailboxes)
	}

	s.Mailboxes = slices.Sorted(maps.Keys(mailboxes))
	return s
}

// addFailed adds the recipients of a request's failed resubmissions to
// mailboxes, and sets s.Reply.
func (s *Shortfall) addFailed(t tables.Tables, request uint64, mailboxes map[string]bool) {
	rows := 0
	for m := range t.Unrestored(request) {
		for _, rc := range m.Recipients {
			if rc.Unrestored && rc.InSafetyNet() {
				mailboxes[rc.Address], s.Reply = true, rc.Reply
			}
		}
		if rows += len(m.Recipients); rows >= maxShortfallRows {
			return
		}
	}
}

// addUnsent counts the deliveries that the activation's request left unsent,
// and adds their recipients to mailboxes. The activation a wraps that request.
// Its isMissing method rules out mail that the copy is known to have, or that
// has since been resubmitted.
func (s *Shortfall) addUnsent(a *activation, mailboxes map[string]bool) {
	// Repeat the request's scan on a copy of it, from its first unsent
	// delivery. Skip the period for which every mailbox is known to have its
	// mail. nextDeliveries sets r.Scanned if it reaches the end within the
	// limit.
	r := *a.request
	r.Start, r.Cursor, r.Scanned = min(max(r.UnsentFrom, r.Copied.Before), r.End), nil, false
	found := nextDeliveries(a.Tables, &r, maxShortfallRows)
	s.IsPartial = !r.Scanned

	for n, m := range readMessages(a.Tables, found) {
		for _, i := range found[n].recipientIndexes {
			// m is nil if it has been deleted. The request's own resubmissions
			// are kept in the Safety Net too, but any that failed are already
			// counted in Failed.
			if m != nil && !r.HasCreated(m) && a.isMissing(m, i) {
				mailboxes[m.Recipients[i].Address] = true
				s.Unsent++
			}
		}
	}
}
