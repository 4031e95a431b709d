package queue

import (
	"cmp"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// An operator can redirect pending recipients to another address, or to the database that
// their mailboxes are in now. The old recipient stays in the message, in the state
// Redirected, and a replacement is added. So if a delivery to the old recipient had already begun, its outcome is
// recorded for the old recipient. If that delivery succeeds, the replacement is dropped, to avoid a duplicate.
//
// Recipient.RedirectedTo is the position of the replacement, counted from 1. It stays zero if the new address was
// an ordinary recipient of the message already, because that recipient must never be dropped.

// redirectedMax limits the recipients of a message that is redirected repeatedly, because the
// old ones stay.
const redirectedMax = 4 * command.RecipientsPerRow

// Redirection returns where a redirect leads: to a database, with an empty address, or to a
// single mailbox or outside recipient. It refuses groups and unknown addresses.
func Redirection(t tables.Tables, c command.MessageChange) (to directory.Resolved, refusal *mail.Reply) {
	namesDatabase, namesAddress := c.Database != "", c.To != ""
	if namesDatabase == namesAddress {
		return to, mail.Replyf(501, "5.5.4", "redirect: specify either a database or an address")
	}

	if namesDatabase {
		d, ok := t.Database(c.Database)
		if !ok {
			return to, mail.Replyf(550, "5.1.0", "database %q not found", c.Database)
		}
		return directory.Resolved{Kind: directory.ToMailbox, Database: d.Name}, nil
	}

	found, ok := directory.ResolveOne(t, c.To)
	switch {
	case !ok:
		return to, mail.Replyf(501, "5.5.4", "cannot redirect to group %s; specify a single mailbox or external recipient", c.To)
	case found.Kind == directory.Failed:
		return to, found.Reply
	}
	return found, nil
}

// Redirectable reports whether a recipient is pending and can be redirected. A recipient that an operator has bounced cannot,
// although it stays pending until its failure is reported. Only mailboxes can be redirected to a database. A recipient that
// already leads to the new destination cannot be redirected there, unless it is Unrouted: it waits because the directory has no
// destination for it any more.
func Redirectable(r *tables.Recipient, to directory.Resolved) bool {
	switch {
	case r.State != tables.Pending || r.BouncedByOperator:
		return false
	case to.Address == "": // the redirect is to a database
		isMailbox := r.Database != ""
		isThereAlready := !r.Unrouted && tables.SameName(r.Database, to.Database)
		return isMailbox && !isThereAlready
	}
	return !leadsTo(r, to)
}

// leadsTo reports whether a recipient is pending with that address and destination.
func leadsTo(r *tables.Recipient, to directory.Resolved) bool {
	isDeliverable := r.State == tables.Pending && !r.BouncedByOperator && !r.Unrouted
	sameRoute := tables.SameName(r.Database, to.Database) && r.NextHop == to.NextHop
	return isDeliverable && sameRoute && r.Address == to.Address
}

// redirectMessage replaces the recipients of a message that c names, or all that can be
// redirected. It does not change a resubmission, which repeats delivered mail, because the resubmit request decides
// about its recipients. Nor does it change a message whose groups are still being expanded, because not all
// recipients are known yet.
func redirectMessage(t *tables.Tx, e *tables.Edit, c command.MessageChange) bool {
	if e.Request != 0 || e.Status == tables.StatusExpanding {
		return false
	}

	target, _ := Redirection(t.Tables, c) // Message has checked it
	var from []int                        // positions of the recipients to redirect
	for i := range e.Recipients {
		r := &e.Recipients[i]
		isNamed := len(c.Recipients) == 0 || slices.Contains(c.Recipients, r.Address)
		if isNamed && Redirectable(r, target) {
			from = append(from, i)
		}
	}
	if len(from) == 0 || len(e.Recipients)+len(from) > redirectedMax {
		return false
	}

	for _, i := range from {
		n, isOrdinary := addReplacement(t, e.Message, i, target)
		r, to := &e.Recipients[i], &e.Recipients[n]
		if !isOrdinary {
			r.RedirectedTo = n + 1
		}
		r.State, r.Done = tables.Redirected, t.Now()
		r.Next, r.PendingNotices = 0, 0
		r.Reply = mail.Replyf(250, "2.1.5", "redirected to %s in %s%s", to.Address, to.Destination(), describeOrder(c))

		if len(from) <= recipientEventsMax {
			e.Note(tables.Event{
				Kind:      tables.EventRedirected,
				At:        t.Now(),
				Recipient: r.Address,
				Text:      to.Address + " in " + string(to.Destination()),
			})
		}
	}
	return true
}

// addReplacement returns the index of the recipient that replaces the i-th one. If several
// recipients are redirected to one address, they share a replacement, so the message is
// delivered there once. isOrdinary is true if the address was a recipient already, and not as a replacement.
func addReplacement(t *tables.Tx, m *tables.Message, i int, target directory.Resolved) (n int, isOrdinary bool) {
	n = slices.IndexFunc(m.Recipients, func(r tables.Recipient) bool { return target.Address != "" && leadsTo(&r, target) })
	if n >= 0 {
		return n, len(findReplaced(m, n)) == 0
	}

	r := &m.Recipients[i]
	to := tables.Recipient{
		Address:        r.Address,
		Detail:         r.Detail,
		Original:       cmp.Or(r.Original, r.Address),
		Database:       target.Database,
		NextHop:        target.NextHop,
		Next:           t.Now(),
		Via:            r.Via,
		DSNPosition:    r.DSNPosition,
		DelayNotified:  r.DelayNotified,
		HasDomainRoute: target.Listed,
	}
	if target.Address != "" {
		to.Address, to.Detail = target.Address, target.Detail
	}
	m.Recipients = append(m.Recipients, to)
	return len(m.Recipients) - 1, false
}

// findReplaced returns the indexes of the recipients that the n-th one replaces.
func findReplaced(m *tables.Message, n int) (from []int) {
	for i := range m.Recipients {
		if m.Recipients[i].RedirectedTo == n+1 {
			from = append(from, i)
		}
	}
	return from
}

// dropReplacement is called when r was delivered. If r had been redirected, its replacement
// may not be necessary any more: it is deleted if all recipients that it replaces have the
// message.
func dropReplacement(t *tables.Tx, m *tables.Message, r *tables.Recipient) {
	// The replacement may have been redirected, too. RedirectedTo counts from 1.
	for r.RedirectedTo != 0 && m.Recipients[r.RedirectedTo-1].State == tables.Redirected {
		r = &m.Recipients[r.RedirectedTo-1]
	}

	if r.RedirectedTo == 0 {
		return
	}
	to := &m.Recipients[r.RedirectedTo-1]
	if to.State != tables.Pending || !isUnnecessary(m, r.RedirectedTo-1) {
		return
	}

	to.State, to.Done = tables.Deleted, t.Now()
	to.Next, to.PendingNotices = 0, 0
	to.Reply = mail.Replyf(250, "2.1.5", "delivered before it could be redirected")
}

// isUnnecessary reports whether all recipients that the n-th one replaces have the message.
func isUnnecessary(m *tables.Message, n int) bool {
	from := findReplaced(m, n)
	lacksMessage := func(i int) bool {
		switch m.Recipients[i].State {
		case tables.Delivered, tables.Relayed:
			return false
		case tables.Redirected: // it may be a replacement itself, and the recipients that it replaces may have the message
			return !isUnnecessary(m, i)
		default:
			return true
		}
	}
	return len(from) > 0 && !slices.ContainsFunc(from, lacksMessage)
}
