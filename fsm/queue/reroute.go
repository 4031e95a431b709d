package queue

import (
	"cmp"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// The directory can change while mail is queued. If a mailbox moves to another
// database or a domain gets a new next hop, pending recipients have to follow.
// The primary server checks for this before each attempt and after each
// directory change, and proposes Reroute. If the directory no longer has a
// destination for a recipient, it's marked Unrouted and waits.
//
// A recipient can be rerouted during an attempt, so each outcome identifies the
// queue where the attempt started. Report still counts a success, and records
// it against the database that received the message. It ignores a failure if
// the recipient hasMoved, because the new destination may accept the message.
//
// Groups aren't expanded again. Resubmissions to mailboxes are never rerouted,
// because their purpose is to restore mail to one particular database. Nor are
// events, which only make sense to their webhook.

// Reroute updates the listed messages' pending recipients to match the current
// directory. It saves and counts only the messages that changed.
func Reroute(t *tables.Tx, c command.Reroute) command.Result {
	return editMessages(t, c.IDs, func(e *tables.Edit) (moved bool) {
		for i := range e.Recipients {
			moved = rerouteRecipient(t, e.Message, i) || moved
		}
		return moved
	})
}

// NeedsReroute reports whether Reroute would change recipient i of m.
func NeedsReroute(t tables.Tables, m *tables.Message, i int) bool {
	_, moved := resolveRoute(t, m, i)
	return moved
}

// rerouteRecipient moves recipient i to its current destination in the
// directory and makes it due immediately. It does nothing and returns false if
// the destination is unchanged.
func rerouteRecipient(t *tables.Tx, m *tables.Message, i int) bool {
	to, moved := resolveRoute(t.Tables, m, i)
	if !moved {
		return false
	}

	text := string(to.Destination()) + " after a directory change"
	if to.Unrouted {
		text = "waiting: the directory no longer has a destination for this recipient"
	}
	m.RecordEvent(tables.Event{Kind: tables.EventRedirected, At: t.Now(), Recipient: m.Recipients[i].Address, Text: text})
	to.NextAttempt = t.Now()
	m.Recipients[i] = to
	return true
}

// resolveRoute returns a copy of recipient i, updated with its current
// destination in the directory. moved reports whether the destination changed,
// which includes gaining or losing one.
func resolveRoute(t tables.Tables, m *tables.Message, i int) (to tables.Recipient, moved bool) {
	to = m.Recipients[i]
	// StatusQueued includes suspended messages, but not those whose groups are
	// still being expanded. A recipient that an administrator has bounced stays
	// Pending until the bounce is sent.
	isQueued := m.Status == tables.StatusQueued && (m.Request == 0 || to.NextHop != "") && !m.IsEvent()
	isPending := to.State == tables.Pending && !to.BouncedByOperator
	// An Unrouted recipient keeps its last Database or NextHop, so
	// hadDestination is only false for an address that never had one and is
	// waiting to fail.
	hadDestination := to.Database != "" || to.NextHop != ""
	mayMove := isQueued && isPending && hadDestination
	if !mayMove {
		return to, false
	}

	// hadOwnDomain means that the address was routed by its domain's entry in
	// the directory, rather than by the default route. If that entry has been
	// removed, Relocate fails and the mail waits. Falling back to the default
	// route would send it outside the organization.
	lookup := directory.ForResolved(t.DirectoryFor(m), to.IsSubaddress)
	hadOwnDomain := to.Database != "" || to.HasDomainRoute
	// If notification-next-hop is set, DSNs use a directory that contains nothing
	// but a default route to that server, so they must be allowed to take it.
	if m.IsDSN() && t.Params().NotificationNextHop != "" {
		lookup, hadOwnDomain = t.DSNDirectory(), false
	}
	current, hasDestination := directory.Relocate(lookup, to.Address, hadOwnDomain)
	if hasDestination && !isSameAddress(to.Address, current.Address) { // a new alias must not lead around the application's policy
		current.Original = to.Address
		hasDestination = enforceRecipients(m, governingPolicy(t, m), current).Kind != directory.Failed
	}

	renamed := hasDestination && !isSameAddress(to.Address, current.Address)
	sameDestination := tables.SameName(to.Database, current.Database) && to.NextHop == current.NextHop
	// A relay domain that has become outgoing must let go of its mail, which could
	// otherwise not take the default route later.
	leftOwnDomain := to.HasDomainRoute && !current.HasDomainRoute && t.Settings().Boundary.UsesFormat(2)
	isUnchanged := !to.Unrouted && sameDestination && !renamed && !leftOwnDomain
	switch {
	case !hasDestination && to.Unrouted:
		return to, false
	case hasDestination && isUnchanged:
		return to, false
	// An administrator's redirect to a database stands, even if the directory
	// has no destination.
	case to.KeepsDatabase:
		return to, false
	}

	to.Unrouted = !hasDestination
	// Discard the results of attempts at the old destination, including a
	// rejection that wasn't final yet (RejectionDoubt).
	to.Attempts, to.Held = 0, false
	to.Reply, to.Remote, to.RejectionDoubt = nil, "", mail.Doubt{}
	if !hasDestination {
		return to, true
	}

	// The mailbox has a new address. Keep the envelope's address in Original,
	// and carry over any subaddress detail, such as "+shop", that's still
	// valid.
	if renamed {
		if to.Original == "" {
			to.Original = to.Address
		}
		to.Address, to.IsSubaddress = current.Address, current.IsSubaddress
		to.Detail = directory.UsableDetail(t, current.Address, cmp.Or(current.Detail, to.Detail))
	}
	to.Database, to.NextHop, to.HasDomainRoute = current.Database, current.NextHop, current.HasDomainRoute
	return to, true
}

func isSameAddress(a, b string) bool {
	return a == b || directory.AddressKey(a) == directory.AddressKey(b)
}

// rerouteResubmitFailed reroutes the recipients of unsuccessful outcomes, in case
// the directory changed during the attempt. If an outcome doesn't say which
// queue was tried, its Queue is set to the one from before the reroute. Call it
// before applying the outcomes, so that hasMoved can recognize those from an
// old destination.
func rerouteResubmitFailed(t *tables.Tx, m *tables.Message, outcomes []mail.Outcome) {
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

// hasMoved reports whether the pending recipient r has changed destination
// since the start of the attempt that produced o. Becoming Unrouted counts,
// since those recipients have a queue of their own.
func hasMoved(r *tables.Recipient, o mail.Outcome) bool {
	followsDirectory := r.State == tables.Pending && !r.BouncedByOperator
	hasOtherQueue := o.Queue != "" && o.Queue != r.Destination()
	return followsDirectory && hasOtherQueue
}
