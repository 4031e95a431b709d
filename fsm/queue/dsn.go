package queue

import (
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Besides bounces, senders get delivery status notifications (DSNs) for delays
// and, on request, for successful deliveries and group expansions (RFC 3461).
// Each of these DSNs is generated exactly once:
//
//  1. The log entry that triggers the DSN marks it as pending, in
//     Recipient.PendingDSNs or, for a group, in Message.PendingExpansionDSNs.
//  2. The primary server composes the DSN and includes it in a Report command.
//  3. Report accepts the DSN as a new message and clears the mark in the same
//     entry.
//
// Messages with a null sender and resubmitted messages never generate DSNs; see
// Message.SuppressesDSN.

// preventBounceLoop sets NOTIFY=NEVER for a recipient if its DSN would have the
// same envelope as e. That happens when a next hop hands one of our DSNs back,
// with alertSender in place of the null sender.
func preventBounceLoop(e *mail.Envelope, alertSender string) {
	if alertSender == "" || !strings.EqualFold(e.OriginalSender(), alertSender) {
		return
	}

	params := make([]mail.DSNParams, len(e.Recipients))
	copy(params, e.DSNParams)
	for i, address := range e.Recipients {
		if strings.EqualFold(address, e.ReversePath) {
			params[i].Notify = mail.NotifyNever
		}
	}
	e.DSNParams = params
}

// addExpansionDSNs marks an "expanded" DSN as pending for each envelope
// recipient that is a group and has NOTIFY=SUCCESS (RFC 3461 §5.2.7.3 (c)). We
// recognize a group by its presence in pendingGroups, which have yet to be
// expanded, or because one of m's recipients was reached through it.
func addExpansionDSNs(m *tables.Message, resolved []directory.Resolved, pendingGroups []directory.GroupRef) {
	if m.SuppressesDSN() {
		return
	}

	positions := dsnPositions(m)
	for i, address := range m.Envelope.Recipients {
		if !m.Envelope.DSNParamsOf(i).Notify.Wants(mail.NotifySuccess) {
			continue
		}

		position := i + 1 // DSNPosition is 1-based
		isThisGroup := func(g directory.GroupRef) bool { return g.Original == address }
		isGroupMember := func(r directory.Resolved) bool { return len(r.Via) > 0 && positions[r.Original] == position }
		if slices.ContainsFunc(pendingGroups, isThisGroup) || slices.ContainsFunc(resolved, isGroupMember) {
			m.PendingExpansionDSNs = append(m.PendingExpansionDSNs, i)
		}
	}
}

// Delays marks delay warnings as pending for any of the listed messages that
// have been queued for at least delay-notification-timeout.
func Delays(t *tables.Tx, c command.Delays) command.Result {
	cutoff := t.Now().Add(-t.Params().DelayNotificationTimeout)
	return editMessages(t, c.IDs, func(e *tables.Edit) bool { return addDelayWarnings(e.Message, t.Settings(), cutoff) })
}

// NeedsDelayWarning reports whether applying Delays at time now would change m.
// It doesn't modify m.
func NeedsDelayWarning(m *tables.Message, s *tables.Settings, now mail.Time) bool {
	trial := *m
	trial.Recipients = slices.Clone(m.Recipients)
	return addDelayWarnings(&trial, s, now.Add(-s.Params.DelayNotificationTimeout))
}

// addDelayWarnings marks a delay warning as pending for each pending recipient
// that wants one and hasn't had one, provided that m was accepted no later than
// cutoff. It reports whether it marked any.
func addDelayWarnings(m *tables.Message, s *tables.Settings, cutoff mail.Time) (added bool) {
	isLate := m.Active() && m.Accepted <= cutoff
	// Quarantined mail often has a forged sender, so a warning would be backscatter.
	// A piece that isn't queued yet may belong to a quarantined message.
	mayBeQuarantined := m.IsSuspended(tables.ByFilter) || m.Status == tables.StatusPiece
	// A suspended application may have a flood queued, and the warnings would be another.
	if !isLate || m.SuppressesDSN() || mayBeQuarantined || s.HoldsApplication(m.Trace.Application) {
		return false
	}

	for r := range m.PendingRecipients() {
		if !r.DelayNotified && !r.BouncedByOperator && m.RequestedDSN(r).Notify.Wants(mail.NotifyDelay) {
			r.DelayNotified = true
			r.PendingDSNs |= mail.NotifyDelay
			added = true
		}
	}
	return added
}

// applyPendingDSN performs step 3 above, for one result in a Report command. It
// accepts result.StatusDSN as a new message, and clears the pending marks for
// the events listed in result.Notified. If the sender can't be notified,
// result.StatusDSN is nil and the marks are simply cleared.
//
// If any of the events is no longer pending, or the DSN is rejected,
// applyPendingDSN changes nothing and returns the reason. The caller saves m.
func applyPendingDSN(t *tables.Tx, m *tables.Message, result mail.AttemptResult) *mail.Reply {
	for _, x := range result.Notified {
		if !isDSNPending(m, x) {
			return mail.Replyf(451, "4.3.0", "the DSN is no longer pending")
		}
	}

	var adm admission
	if result.StatusDSN != nil {
		var rejection *mail.Reply
		if adm, rejection = admitDSN(t, *result.StatusDSN); rejection != nil {
			return rejection
		}
	}

	for _, x := range result.Notified {
		if isGroupEvent(x) {
			m.PendingExpansionDSNs = slices.DeleteFunc(m.PendingExpansionDSNs, func(i int) bool { return i == x.Recipient })
		} else {
			m.Recipients[x.Recipient].PendingDSNs &^= x.Event
		}
	}

	if result.StatusDSN != nil {
		createDSN(t, m, *result.StatusDSN, adm)
	}
	return nil
}

// isGroupEvent reports whether x is a group expansion, which has no mail.Notify
// flag of its own and is represented by a zero Event. If so, x.Recipient is an
// index into the envelope's recipients rather than the message's.
func isGroupEvent(x mail.DSNEvent) bool { return x.Event == 0 }

// isDSNPending reports whether the DSN for x still has to be sent.
func isDSNPending(m *tables.Message, x mail.DSNEvent) bool {
	if isGroupEvent(x) {
		return slices.Contains(m.PendingExpansionDSNs, x.Recipient)
	}
	return hasRecipient(m, x.Recipient) && m.Recipients[x.Recipient].PendingDSNs&x.Event == x.Event
}

func dropPendingDSNs(m *tables.Message) {
	m.PendingExpansionDSNs = nil
	for i := range m.Recipients {
		m.Recipients[i].PendingDSNs = 0
	}
}

// The sender's DSN parameters (RFC 3461) are stored once, in
// Envelope.DSNParams, which is parallel to Envelope.Recipients. The message's
// recipients, including a group's members, refer to them by DSNPosition. This
// avoids storing a thousand copies for a group with a thousand members.

// dsnPositions maps each envelope address that has DSN parameters to its
// DSNPosition. If an address is listed more than once, its first set of
// parameters wins.
func dsnPositions(m *tables.Message) map[string]int {
	if len(m.Envelope.DSNParams) == 0 {
		return nil
	}
	positions := make(map[string]int, len(m.Envelope.Recipients))
	for i, address := range m.Envelope.Recipients {
		if _, seen := positions[address]; !seen && !m.Envelope.DSNParamsOf(i).IsZero() {
			positions[address] = i + 1
		}
	}
	return positions
}

// usedDSNParams returns a copy of Envelope.DSNParams containing only the
// entries that m's recipients refer to. Unused entries are zeroed so that
// positions don't change. This keeps the rows small when mail to a large group
// is split into several messages.
func usedDSNParams(m *tables.Message) (used []mail.DSNParams) {
	for i := range m.Recipients {
		n := m.Recipients[i].DSNPosition
		for len(used) < n {
			used = append(used, mail.DSNParams{})
		}
		if n > 0 {
			used[n-1] = m.Envelope.DSNParamsOf(n - 1)
		}
	}
	return used
}
