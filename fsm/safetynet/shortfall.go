package safetynet

import (
	"maps"
	"slices"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

const (
	// overdueAfter is how long an activation's request may take before its remaining mail counts as missing.
	overdueAfter = time.Hour
	// maxShortfallRows limits the deliveries that FindShortfall reads from each index.
	maxShortfallRows = 5000
)

// Shortfall is the mail that users may lack after an activation, because its request could not restore it. No sender learns of
// that, so the status must tell the operator. Mail that the copy was known to have is no part of it (tables.Copied).
type Shortfall struct {
	Refused int // deliveries that have failed, and that no later request has repeated
	Unsent  int // deliveries that a stalled or ended request hasn't resubmitted
	Queued  int // resubmissions that are overdue
	Gaps    []tables.RequestGap
	Aliases []tables.RequestAlias

	Mailboxes []string    // recipients of the refused and unsent mail still in the Safety Net, sorted
	Reply     *mail.Reply // one of the refusals, or nil
	IsPartial bool        // there was too much unsent mail to check, so Unsent is a lower bound
}

// Exists reports whether any mail may be missing.
func (s Shortfall) Exists() bool {
	return s.IsPartial || s.Refused+s.Unsent+s.Queued+len(s.Gaps)+len(s.Aliases) > 0
}

// FindShortfall sums up the request of an activation and its shadow requests. It returns the zero value for any other
// request, and for one that was dismissed. An open request counts too, because one full mailbox keeps it open for days.
func FindShortfall(t tables.Tables, root tables.Request, now mail.Time) (s Shortfall) {
	if root.Activation == 0 || root.Parent != 0 || root.Dismissed {
		return s
	}

	isOverdue := now.Sub(root.Created) >= overdueAfter
	mailboxes := map[string]bool{}
	for _, r := range partsOf(t, root) {
		s.Refused += r.Counts.Unrestored
		s.Gaps = append(s.Gaps, cutGaps(r.Gaps, 0, root.Copied.Before)...)
		s.Aliases = append(s.Aliases, r.Aliases...)
		if isOverdue {
			s.Queued += r.Counts.Awaited
		}
		if r.Counts.Unrestored > 0 {
			s.readRefused(t, r.ID, mailboxes)
		}
	}

	// Judge a stalled request as if it had ended now.
	if Pins(&root) && (isOverdue || root.State == tables.RequestSuspended) {
		root.UnsentFrom, _ = findUnsent(t, &root)
	}
	if root.UnsentFrom != 0 {
		s.readUnsent(loadActivation(t, root, now), mailboxes)
	}

	s.Mailboxes = slices.Sorted(maps.Keys(mailboxes))
	return s
}

func (s *Shortfall) readRefused(t tables.Tables, request uint64, mailboxes map[string]bool) {
	rows := 0
	for m := range t.Unrestored(request) {
		for _, rc := range m.Recipients {
			if rc.Unrestored && rc.Held() {
				mailboxes[rc.Address], s.Reply = true, rc.Reply
			}
		}
		if rows += len(m.Recipients); rows >= maxShortfallRows {
			return
		}
	}
}

func (s *Shortfall) readUnsent(a *activation, mailboxes map[string]bool) {
	r := *a.request
	r.Start, r.Cursor, r.Scanned = min(max(r.UnsentFrom, r.Copied.Before), r.End), nil, false
	found := nextDeliveries(a.Tables, &r, maxShortfallRows)
	s.IsPartial = !r.Scanned

	for n, m := range readMessages(a.Tables, found) {
		for _, i := range found[n].recipients {
			if m != nil && !r.Owns(m) && a.isMissing(m, i) {
				mailboxes[m.Recipients[i].Address] = true
				s.Unsent++
			}
		}
	}
}
