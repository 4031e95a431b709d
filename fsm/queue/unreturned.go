package queue

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// If a message fails and so does its bounce, only the status can tell anyone.
// This file counts such mail in Boundary.Unreturned.
//
// In format 2, that's any mail from our own clients, unless they asked for no
// bounce or a server rejected their address. Format 1 counts held mail that
// expired, whoever sent it.

// isOwedBounce reports whether the failure o, from the report r, counts as
// unreturned unless a bounce arrives.
func isOwedBounce(t *tables.Tx, m *tables.Message, r mail.AttemptResult, o mail.Outcome) bool {
	recipient := &m.Recipients[o.Recipient]
	if !t.Settings().Boundary.UsesFormat(2) {
		return o.Result == mail.Expired && (o.Held || recipient.Held)
	}
	hasBounce := r.Bounce != nil && !m.SuppressesDSN()
	return hasBounce && t.IsOwn(m) && m.RequestedDSN(recipient).Notify.Wants(mail.NotifyFailure)
}

// awaitBounce keeps m for as long as its bounce is queued; see Tables.IsKeptForSender.
func awaitBounce(t *tables.Tx, m *tables.Message, bounce mail.ID) {
	if t.Settings().Boundary.UsesFormat(2) {
		m.Bounces = append(m.Bounces, bounce)
	}
}

// excuseBounce prevents a warning about m, a bounce, if its failure o is the
// fault of its sender's address. Nobody reads mail for noreply@.
func excuseBounce(t *tables.Tx, m *tables.Message, o mail.Outcome) {
	if o.RejectsAddress && t.Settings().Boundary.UsesFormat(2) {
		m.BouncedRecipients = 0
	}
}

// checkBounceArrived calls recordUnreturned if m, which has just finished, is a
// bounce that was owed and reached nobody. One that an administrator deleted
// needs no warning.
func checkBounceArrived(t *tables.Tx, m *tables.Message) {
	hasArrived := func(r tables.Recipient) bool { return r.State == tables.Delivered || r.State == tables.Relayed }
	if m.BouncedRecipients > 0 && m.HasFailures() && !slices.ContainsFunc(m.Recipients, hasArrived) {
		recordUnreturned(t, m.Origin, m.BouncedRecipients)
	}
}

// recordUnreturned records that the sender of message id will never learn that
// n of its recipients have failed.
func recordUnreturned(t *tables.Tx, id mail.ID, n int) {
	b, _ := t.Boundary()
	u := tables.Unreturned{Recipients: n, From: id.Time(), Until: id.Time()}
	if was := b.Unreturned; was != nil {
		u = tables.Unreturned{Recipients: was.Recipients + n, From: min(was.From, u.From), Until: max(was.Until, u.Until)}
	}
	b.Unreturned = &u
	t.PutBoundary(b)
}
