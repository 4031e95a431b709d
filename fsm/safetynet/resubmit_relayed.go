package safetynet

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A request for relayed mail differs from one for mailboxes in two ways. Nobody can
// check for duplicates, so only an administrator creates one, and it skips whatever
// an earlier request has resent. And the mail is routed afresh, since the old next
// hop may be the very reason for sending it again.

// checkRelayFilter returns a rejection if r's filter for relayed mail conflicts
// with its other settings, or is too wide to be intended.
func checkRelayFilter(r *tables.Request, resubmitTo string) *mail.Reply {
	switch {
	case r.Relay == tables.RelayFilter{}:
		return nil
	case !r.Relay.Relayed:
		return mail.Replyf(501, "5.5.4", "a next hop or application only selects relayed mail; add --relayed")
	case r.Database != "" || r.UnrestoredRequest != 0 || r.OwnMail || resubmitTo != "":
		return mail.Replyf(501, "5.5.4", "--relayed cannot be combined with --database, --unrestored or --resubmit-to")
	case r.Start == 0 && !r.SelectsByID():
		return mail.Replyf(501, "5.5.4", "--relayed requires --start, --message-id or queue IDs")
	}
	return nil
}

// selectRelayed addresses the new message to the previous external recipients,
// through their current routes.
func (d *decider) selectRelayed(c *choice) {
	routes, policy := d.DirectoryFor(c.message), d.PolicyFor(c.message)
	for _, i := range c.matchedIndexes {
		rc := &c.message.Recipients[i]
		to, _ := directory.Relocate(directory.ForResolved(routes, rc.IsSubaddress), rc.Address, rc.HasDomainRoute)

		switch prior := c.prior.recipients[directory.AddressKey(rc.Address)]; {
		case prior == resentByOtherRequest:
			c.relaySkips.Resent++
		case prior == pendingInOtherRequest:
			c.alreadySent++
			c.underway++
		case d.hasPriorSend(c, rc.Address):
			c.alreadySent++
		case rc.IsUnknown:
			c.relaySkips.Unknown++
		case !policy.MaySendTo(rc.Address):
			c.relaySkips.Forbidden++
		case to.Kind != directory.ToRelay:
			c.relaySkips.Unrouted++
		default:
			c.selectedIndexes = append(c.selectedIndexes, i)
			c.addRecipient(tables.Recipient{
				Address:        rc.Address,
				IsSubaddress:   rc.IsSubaddress,
				Original:       rc.Original,
				Via:            rc.Via,
				NextHop:        to.NextHop,
				HasDomainRoute: to.HasDomainRoute,
			}, d.now)
		}
	}
}

// recordsResend reports whether m is the only record that a message which is still
// stored has been resent. Without it, repeating the request would send a duplicate.
// That message is m's original, or an earlier copy of it that failed.
func recordsResend(t tables.Tables, m *tables.Message) bool {
	isResent := func(rc tables.Recipient) bool { return rc.MayResend && rc.State == tables.Relayed }
	if m.Request == 0 || !slices.ContainsFunc(m.Recipients, isResent) {
		return false
	}
	if t.Has(tables.Tab(tables.TabMessage).ID(m.Origin)) {
		return true
	}

	hasFailed := func(rc tables.Recipient) bool { return rc.MayResend && rc.State != tables.Relayed }
	for other := range t.Resubmissions(m.Origin) {
		if other.Request < m.Request && slices.ContainsFunc(other.Recipients, hasFailed) {
			return true
		}
	}
	return false
}
