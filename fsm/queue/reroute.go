package queue

import (
	"cmp"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Queued mail follows the directory, which says where the mail for each address goes. If a mailbox moves to another
// database, or a domain gets another next hop, the pending recipients get the new destination. The primary server looks
// for such changes before each attempt and after each change of the directory, and proposes Reroute. If the directory
// has no destination any more, the recipient is Unrouted, and waits.
//
// An attempt may be in progress meanwhile. Its outcome names the queue in which it began: a
// delivery counts, and is recorded with the database that has the message. A failure does not
// count, because the new destination may accept the message.
//
// Groups are not expanded again. Resubmissions (Message.Request is set) are not rerouted, because they send
// delivered mail again to restore one particular database.

// Reroute applies the command Reroute.
func Reroute(t *tables.Tx, c command.Reroute) command.Answer {
	return changeMessages(t, c.IDs, func(e *tables.Edit) (moved bool) {
		for i := range e.Recipients {
			moved = rerouteRecipient(t, e.Message, i) || moved
		}
		return moved
	})
}

// NeedsReroute reports whether the command Reroute would change recipient i of a message.
func NeedsReroute(t tables.Tables, m *tables.Message, i int) bool {
	_, moved := findRoute(t, m, i)
	return moved
}

// rerouteRecipient gives a recipient the destination that the directory has for it now. It
// returns false if that is unchanged.
func rerouteRecipient(t *tables.Tx, m *tables.Message, i int) bool {
	to, moved := findRoute(t.Tables, m, i)
	if !moved {
		return false
	}

	text := string(to.Destination()) + " after a directory change"
	if to.Unrouted {
		text = "waiting: the directory no longer has a destination for this recipient"
	}
	m.Note(tables.Event{Kind: tables.EventRedirected, At: t.Now(), Recipient: m.Recipients[i].Address, Text: text})
	to.Next = t.Now()
	m.Recipients[i] = to
	return true
}

// findRoute returns recipient i of a message with the destination that the directory has for
// it now. moved is false if the recipient keeps its destination.
func findRoute(t tables.Tables, m *tables.Message, i int) (to tables.Recipient, moved bool) {
	to = m.Recipients[i]
	isQueued := m.Status == tables.StatusQueued && m.Request == 0
	isPending := to.State == tables.Pending && !to.BouncedByOperator
	// An Unrouted recipient keeps its last Database or NextHop, so hasRoute is true for it too. hasRoute is false only for an
	// address that never had a destination, and waits to fail.
	hasRoute := to.Database != "" || to.NextHop != ""
	mayMove := isQueued && isPending && hasRoute
	if !mayMove {
		return to, false
	}

	// If the domain of the address was in the directory and has been removed, the mail must wait. It must not fall back
	// to the default route, which would send it out of the organisation.
	var lookup directory.Lookup = t
	hadOwnDomain := to.Database != "" || to.HasDomainRoute
	isNotice := !m.Origin.IsZero()
	if isNotice && t.Params().NoticeNextHop != "" { // our own notices to senders all go to one next hop
		lookup, hadOwnDomain = t.NoticeDirectory(), false
	}
	now, ok := directory.Relocate(lookup, to.Address, hadOwnDomain)

	renamed := ok && !isSameAddress(to.Address, now.Address)
	sameDestination := tables.SameName(to.Database, now.Database) && to.NextHop == now.NextHop
	isUnchanged := !to.Unrouted && sameDestination && !renamed
	switch {
	case !ok && to.Unrouted: // there is still no destination
		return to, false
	case ok && isUnchanged:
		return to, false
	case isDatabaseChosen(m, i): // the operator's choice overrides the directory
		return to, false
	}

	to.Unrouted = !ok
	// The results of earlier attempts were about the old destination.
	to.Attempts = 0
	to.Reply, to.Remote, to.Doubt = nil, "", mail.Doubt{}
	if !ok {
		return to, true
	}

	if renamed {
		if to.Original == "" {
			to.Original = to.Address
		}
		to.Address = now.Address
		to.Detail = directory.CheckDetail(t, now.Address, cmp.Or(now.Detail, to.Detail))
	}
	to.Database, to.NextHop, to.HasDomainRoute = now.Database, now.NextHop, now.Listed
	return to, true
}

// isSameAddress reports whether two addresses differ at most in their spelling.
func isSameAddress(a, b string) bool {
	return a == b || directory.AddressKey(a) == directory.AddressKey(b)
}

// isDatabaseChosen reports whether an operator has redirected a recipient to its database. If
// the recipient was redirected to another address, the directory decides about that one.
func isDatabaseChosen(m *tables.Message, i int) bool {
	for _, from := range findReplaced(m, i) {
		if m.Recipients[from].Address == m.Recipients[i].Address {
			return true
		}
	}
	return false
}

// followDirectory reroutes the recipients whose attempt has not succeeded, because the directory may have
// changed since the attempt began. It is called before the outcomes are applied, so that hasMoved can
// recognize an outcome from the old destination.
func followDirectory(t *tables.Tx, m *tables.Message, outcomes []mail.Outcome) {
	for i := range outcomes {
		o := &outcomes[i]
		if o.Result.IsSuccess() || !hasRecipient(m, o.Recipient) {
			continue
		}
		if o.Queue == "" {
			o.Queue = m.Recipients[o.Recipient].Destination()
		}
		rerouteRecipient(t, m, o.Recipient)
	}
}

// hasMoved reports whether a pending recipient has got another destination since the attempt
// with this outcome began.
func hasMoved(r *tables.Recipient, o mail.Outcome) bool {
	followsDirectory := r.State == tables.Pending && !r.BouncedByOperator
	hasOtherQueue := o.Queue != "" && o.Queue != r.Destination()
	return followsDirectory && hasOtherQueue
}
