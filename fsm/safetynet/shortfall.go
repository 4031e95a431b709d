package safetynet

import (
	"maps"
	"slices"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

const (
	// overdueAfter is how long an automatic request may take before its
	// remaining mail counts as missing.
	overdueAfter = time.Hour
	// maxShortfallRows limits the number of deliveries that each call to
	// addFailed or scanUnsent reads. The latter also runs in log entries.
	maxShortfallRows = mail.RecipientsPerEntry
)

// Shortfall describes the mail that users may be missing after an activation or
// a remount, because the automatic resubmit request couldn't restore it.
// Senders don't get a bounce for this mail, so the status has to alert the
// administrator.
//
// As a precaution, the request also resends some mail that the copy is known to
// have, which its Copied field describes. That mail never counts as missing.
type Shortfall struct {
	Failed int // resubmissions that failed, and that no later request has delivered
	Unsent int // deliveries that a stalled or ended request hasn't resubmitted
	Queued int // resubmissions still queued after overdueAfter
	// Gaps lists the periods whose mail was no longer available. Aliases lists
	// the addresses that were skipped because they've become aliases or been
	// reused, and so may now lead to someone else.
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

// RetainsMail reports whether any of the missing mail may still be in the Safety
// Net, where dismissing the warning would let it expire.
func (s Shortfall) RetainsMail() bool { return s.IsPartial || len(s.Mailboxes)+len(s.Aliases) > 0 }

// isMonitored reports whether r can have a shortfall. A manual request only
// does if an automatic one relies on it for mail that failed or is still queued.
func isMonitored(t tables.Tables, r *tables.Request) bool {
	if r.Parent != 0 {
		return false
	}
	if r.IsAutomatic() || slices.Contains(slices.Collect(t.IncompleteRequestIDs()), r.ID) {
		return true
	}
	return slices.ContainsFunc(withChildren(t, *r), func(part tables.Request) bool { return part.Counts.Awaited > 0 })
}

// ComputeShortfall returns the combined shortfall of a request and its shadow
// requests, or the zero value if the warning has been dismissed. Open requests
// are included, because a single full mailbox can keep one open for days.
func ComputeShortfall(t tables.Tables, root tables.Request, now mail.Time) (s Shortfall) {
	if !isMonitored(t, &root) || root.Dismissed {
		return s
	}

	isOverdue := now.Sub(root.Created) >= overdueAfter
	mailboxes := map[string]bool{}
	for _, r := range withChildren(t, root) {
		// Unrestored and Awaited both leave out mail that the copy is known to
		// have.
		s.Failed += r.Counts.Unrestored
		if r.Counts.Unrestored > 0 {
			s.addFailed(t, r.ID, mailboxes)
		}
		if isOverdue {
			s.Queued += r.Counts.Awaited
		}
		if !root.IsAutomatic() {
			continue
		}

		// Drop the parts of the gaps before Copied.Before, since every mailbox
		// on the copy has the mail delivered until then.
		s.Gaps = append(s.Gaps, subtractInterval(r.Gaps, 0, root.Copied.Before)...)
		s.Aliases = append(s.Aliases, r.Aliases...)
	}

	// Only root can have unsent mail, since its shadow requests just keep
	// counts. UnsentFrom is normally set when a request ends. If root has
	// stalled, meaning that it's overdue or suspended with mail left to send,
	// set the field in our copy as if it had just ended.
	if root.IsAutomatic() && MayStillSend(&root) && (isOverdue || root.State == tables.RequestSuspended) {
		root.UnsentFrom, _ = earliestUnsent(t, &root)
	}
	if root.UnsentFrom != 0 {
		s.IsPartial = !loadActivation(t, root, now).scanUnsent(func(address string) bool {
			mailboxes[address] = true
			s.Unsent++
			return true
		})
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
			// A failed resubmission stays in the Safety Net so that it can be
			// sent again.
			if rc.Unrestored && rc.InSafetyNet() {
				mailboxes[rc.Address], s.Reply = true, rc.Reply
			}
		}
		if rows += len(m.Recipients); rows >= maxShortfallRows {
			return
		}
	}
}

// scanUnsent calls yield with the recipient of each delivery that a.request left
// unsent, until yield returns false. It leaves out mail that the copy is known
// to have or that has since been resubmitted, which a.isMissing checks. It
// reports whether it checked every delivery.
func (a *activation) scanUnsent(yield func(address string) bool) (isComplete bool) {
	// Repeat the request's scan on a copy of it, from its first unsent
	// delivery. Skip the period for which every mailbox is known to have its
	// mail.
	r := *a.request
	r.Start, r.Cursor, r.Scanned = min(max(r.UnsentFrom, r.Copied.Before), r.End), nil, false

	messages := map[mail.ID]*tables.Message{} // a large group's row can be found many times
	for _, f := range nextDeliveries(a.Tables, &r, maxShortfallRows) {
		if messages[f.id] == nil {
			messages[f.id], _ = a.Message(f.id)
		}

		m := messages[f.id]
		for _, i := range f.recipientIndexes {
			// The request's own resubmissions are kept in the Safety Net too,
			// but any that failed are already counted in Shortfall.Failed.
			if m != nil && !r.HasCreated(m) && a.isMissing(m, i) && !yield(m.Recipients[i].Address) {
				return false
			}
		}
	}
	return r.Scanned
}
