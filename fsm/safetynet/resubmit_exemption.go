package safetynet

import (
	"cmp"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file lets an activation's resubmit request skip deliveries that the
// newly active copy already has. Suppose replication has been failing for Ann's
// mailbox since Monday, but worked for everyone else until today. The request
// has to start on Monday. The other mailboxes already have that mail, though,
// and resending it could restore messages that their users have deleted.
//
// Request.Exemption holds what replication reported: the healthy mailboxes,
// which are in sync as of Exemption.Before, and exceptions like Ann's
// (Exemption.Named), each with its own time. Skipping the wrong delivery would
// lose mail, so a delivery is only exempt if the report explicitly covers its
// mailbox.

// loadHealthyMailboxes returns the set of healthy mailboxes from the
// replication report that r is based on, for use as decider.healthyMailboxes.
// The request only stores a digest of the set. If there was no report, or a
// later one has replaced the set, the result is nil and no mailbox counts as
// healthy.
func loadHealthyMailboxes(t tables.Tables, r *tables.Request) tables.NameSet {
	// Both come from the same report, and either may be nil. Prefer
	// Copied.Healthy, because a planned activation may have an Exemption with
	// no digest, created only to hold ComparedBefore.
	report := cmp.Or(r.Copied.Healthy, r.Exemption)
	if report == nil {
		return nil
	}
	set := t.HealthyMailboxes(r.Database, report.Copy)
	if set.Digest() != report.Digest {
		return nil
	}
	return set
}

// isExempt reports whether the request can skip a delivery because the copy is
// known to have it.
func (d *decider) isExempt(rc *tables.Recipient) bool { return d.isCovered(d.request.Exemption, rc) }

// isReplicated reports whether a delivery is known to have reached the
// activated copy. Unlike isExempt, it decides whether a failure deserves a
// warning, not whether to send the message. It uses Request.Copied, which has
// one time for all mailboxes (Before) and, optionally, a second Exemption with
// later times for some of them (Healthy). These times have no safety margin, so
// a delivery may be replicated and still be resubmitted as a precaution.
//
// It's also true if rc is ResubmitFailed, meaning that an earlier request failed
// to resubmit it and has already reported that. It's always false unless the
// request is automatic.
func (d *decider) isReplicated(rc *tables.Recipient) bool {
	if !d.request.IsAutomatic() {
		return false
	}
	copied := d.request.Copied
	return rc.State == tables.ResubmitFailed || rc.Done < copied.Before || d.isCovered(copied.Healthy, rc)
}

// isCovered reports whether the exemption, which may be nil,
// shows that the copy has the delivery to rc.
func (d *decider) isCovered(exemption *tables.Exemption, rc *tables.Recipient) bool {
	if exemption == nil {
		return false
	}
	address, err := mail.ParseAddress(rc.Address)
	if err != nil {
		return false
	}

	// Whether we deliver with the subaddress detail depends on the next hop's
	// KeepDetail setting. Either address may have received the message, so both
	// must be covered.
	withDetail := address
	withDetail.Local += rc.Detail
	return d.hasDelivery(exemption, address, rc.Done) && d.hasDelivery(exemption, withDetail, rc.Done)
}

// hasDelivery reports whether address's mailbox is known to have the mail
// delivered at the given time.
func (d *decider) hasDelivery(exemption *tables.Exemption, address mail.Address, at mail.Time) bool {
	switch {
	// A comparison after the delivery only helps if the old active copy had the
	// message, which is known for deliveries before ComparedBefore. It's zero
	// for any other activation.
	case at < exemption.ComparedBefore && d.compared.Covers(address, at):
		return true
	case exemption.Naming.IsUnknown: // we can't map addresses to the report's mailbox names
		return false
	case at >= exemption.Before: // too recent for a healthy mailbox, let alone an exception
		return false
	}

	name := exemption.Naming.Username(address)
	isExceptionInSync := func(m tables.Exception) bool { return m.Mailbox == name && at < m.Through }
	return d.healthyMailboxes.Has(name) || slices.ContainsFunc(exemption.Named, isExceptionInSync)
}
