package safetynet

import (
	"cmp"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// When another copy of a mailbox database becomes active, a resubmit request sends it the delivered mail that it lacks.
// Suppose that replication has failed for Ann's mailbox since Monday, and has worked for all others until today. Then the
// request must begin on Monday. But the other mailboxes have that mail, and sending it again could bring back messages that
// their users have deleted. So this file spares them: the request skips their older deliveries.
//
// Request.Spared has what the replication has reported: the healthy mailboxes, which are complete up to Spared.Before,
// and the exceptions such as Ann's, each with a time of its own. Skipping a delivery wrongly would lose mail. So a
// delivery is spared only if the report names its mailbox. All other addresses get the mail.

// loadHealthy returns the healthy mailboxes that a request spares. It returns none if a later report has replaced them.
func loadHealthy(t tables.Tables, r *tables.Request) tables.NameSet {
	report := cmp.Or(r.Copied.Healthy, r.Spared)
	if report == nil {
		return nil
	}
	set := t.HealthyMailboxes(r.Database, report.Copy)
	if set.Digest() != report.Digest {
		return nil
	}
	return set
}

// isSpared reports whether the copy is known to have a delivery, so that the request can skip it.
func (d *decider) isSpared(rc *tables.Recipient) bool { return d.isCovered(d.request.Spared, rc) }

// isCopied reports whether the user loses nothing if the request of an activation cannot repeat a delivery. A delivery that had
// failed before counts too, because its own request has reported it.
func (d *decider) isCopied(rc *tables.Recipient) bool {
	if d.request.Activation == 0 {
		return false
	}
	copied := d.request.Copied
	return rc.State == tables.Undelivered || rc.Done < copied.Before || d.isCovered(copied.Healthy, rc)
}

// isCovered reports whether the times of a report, which may be nil, include a delivery.
func (d *decider) isCovered(spared *tables.Spared, rc *tables.Recipient) bool {
	if spared == nil {
		return false
	}
	address, err := mail.ParseAddress(rc.Address)
	if err != nil {
		return false
	}

	// The detail is the "+news" of ann+news@example.org. A member sends it, and leaves it out if the server refuses it.
	// So either address may have got the message, and both must be known to have it.
	withDetail := address
	withDetail.Local += rc.Detail
	return d.hasDelivery(spared, address, rc.Done) && d.hasDelivery(spared, withDetail, rc.Done)
}

// hasDelivery reports whether the mailbox of an address is known to have the mail that was delivered at a time.
func (d *decider) hasDelivery(spared *tables.Spared, address mail.Address, at mail.Time) bool {
	switch {
	case at < spared.ComparedBefore && d.compared.Covers(address, at):
		return true
	case spared.Naming.IsUnknown: // an address cannot be translated into the name that the report has for its mailbox
		return false
	case at >= spared.Before: // even a healthy mailbox may lack this delivery
		return false
	}

	name := spared.Naming.NameOf(address)
	isComplete := func(m tables.Exception) bool { return m.Mailbox == name && at < m.Through }
	return d.healthy.Has(name) || slices.ContainsFunc(spared.Named, isComplete)
}
