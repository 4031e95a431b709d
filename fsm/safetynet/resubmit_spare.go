package safetynet

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// If some mailboxes of a copy are behind the others, the request of its activation begins at the earliest of them. This file
// spares the other mailboxes that older mail, which could bring back messages that their users have deleted. A delivery is spared
// only if its address leads to a name whose time the replication has reported. All other addresses get the mail.

// loadHealthy returns the healthy mailboxes that a request spares. It returns none if they are not stored any more.
func loadHealthy(t tables.Tables, r *tables.Request) tables.NameSet {
	if r.Spared == nil {
		return nil
	}
	set := t.HealthyMailboxes(r.Database, r.Spared.Copy)
	if set.Digest() != r.Spared.Digest {
		return nil
	}
	return set
}

// isSpared reports whether the copy is known to have a delivery that lies in the interval of the request.
func (d *decider) isSpared(rc *tables.Recipient) bool {
	spared := d.request.Spared
	if spared == nil || spared.Naming.IsUnknown || rc.Done >= spared.Before {
		return false
	}
	address, err := mail.ParseAddress(rc.Address)
	if err != nil {
		return false
	}

	hasDelivery := func(name string) bool {
		isComplete := func(m tables.Exception) bool { return m.Mailbox == name && rc.Done < m.Through }
		return d.healthy.Has(name) || slices.ContainsFunc(spared.Named, isComplete)
	}

	// A member sends the detail, and leaves it out if the server refuses it. So either address may have got the message.
	withDetail := address
	withDetail.Local += rc.Detail
	return hasDelivery(spared.Naming.NameOf(address)) && hasDelivery(spared.Naming.NameOf(withDetail))
}
