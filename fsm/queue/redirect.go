package queue

import (
	"cmp"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// An administrator can redirect pending recipients to another address, or to
// the database that now has their mailboxes. We add a replacement recipient and
// keep the old one, in the Redirected state, so that we can still record the
// outcome of a delivery that was already in progress. If that delivery
// succeeds, the replacement is dropped to avoid a duplicate.
//
// The old recipient's RedirectedTo is its replacement's index plus one, so zero
// means none. It's left at zero if the new address was already an ordinary
// recipient of the message. For example, if a message is addressed to Ann and
// Bob, and Ann is redirected to Bob, a late delivery to Ann must not cancel
// Bob's.

// maxRecipientsAfterRedirect keeps repeated redirects from growing a message
// indefinitely, since the old recipients are never removed.
const maxRecipientsAfterRedirect = 4 * command.RecipientsPerRow

// RedirectTarget resolves the target of the redirect c. That's either a
// database, in which case to.Address is empty, or a single mailbox or external
// recipient. It returns a rejection for a group, for an unknown address or
// database, and unless exactly one of c.Database and c.To is set.
func RedirectTarget(t tables.Tables, c command.MessageChange) (to directory.Resolved, rejection *mail.Reply) {
	hasDatabase, hasAddress := c.Database != "", c.To != ""
	if hasDatabase == hasAddress {
		return to, mail.Replyf(501, "5.5.4", "redirect: specify either a database or an address")
	}

	if hasDatabase {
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

// Redirectable reports whether r can be redirected to the given target. r must
// be pending and not bounced by an administrator (a bounced recipient stays
// pending until its failure is reported). Only mailbox recipients can be
// redirected to a database.
//
// Redirecting a recipient to its current destination is only allowed if it's
// Unrouted. An event can't be redirected, since it isn't mail.
func Redirectable(r *tables.Recipient, to directory.Resolved) bool {
	switch {
	case r.State != tables.Pending || r.BouncedByOperator || r.NextHop.IsWebhook():
		return false
	case to.Address == "": // the target is a database
		isMailbox := r.Database != ""
		isThereAlready := !r.Unrouted && tables.SameName(r.Database, to.Database)
		return isMailbox && !isThereAlready
	}
	return !isRoutedTo(r, to)
}

// isRoutedTo reports whether r is awaiting delivery to the given address and
// destination.
func isRoutedTo(r *tables.Recipient, to directory.Resolved) bool {
	isDeliverable := r.State == tables.Pending && !r.BouncedByOperator && !r.Unrouted
	sameRoute := tables.SameName(r.Database, to.Database) && r.NextHop == to.NextHop
	return isDeliverable && sameRoute && r.Address == to.Address
}

// redirectMessage redirects the recipients listed in c, or all eligible
// recipients if it lists none, and reports whether it changed any. It skips
// resubmitted messages, whose recipients are determined by their resubmit
// request (e.Request), and messages that are still being expanded, whose
// recipients aren't all known yet.
func redirectMessage(t *tables.Tx, e *tables.Edit, c command.MessageChange) bool {
	if e.Request != 0 || e.Status == tables.StatusExpanding {
		return false
	}

	target, _ := RedirectTarget(t.Tables, c) // already validated by ChangeMessage
	if target.Kind == directory.ToRelay {    // the message's sender may have a route of its own
		target, _ = directory.ResolveOne(t.DirectoryFor(e.Message), c.To)
	}

	var from []int // indexes of the recipients to redirect
	for i := range e.Recipients {
		r := &e.Recipients[i]
		isSelected := len(c.Recipients) == 0 || slices.Contains(c.Recipients, r.Address)
		if isSelected && Redirectable(r, target) {
			from = append(from, i)
		}
	}
	if len(from) == 0 || len(e.Recipients)+len(from) > maxRecipientsAfterRedirect {
		return false
	}

	e.WasRedirected = true
	e.GraceUntil = t.Now().Add(tables.GracePeriod) // the message may be about to expire
	for _, i := range from {
		n, isOrdinary := addReplacement(t, e.Message, i, target)
		r, to := &e.Recipients[i], &e.Recipients[n]
		if !isOrdinary {
			r.RedirectedTo = n + 1
		}
		r.State, r.Done = tables.Redirected, t.Now()
		// Cancel the next delivery attempt and any unsent delay warning.
		r.NextAttempt, r.PendingDSNs = 0, 0
		r.Reply = mail.Replyf(250, "2.1.5", "redirected to %s in %s%s", to.Address, to.Destination(), attribution(c))

		// Don't let a large redirect flood the message's history.
		if len(from) <= maxRecipientEvents {
			e.RecordEvent(tables.Event{
				Kind:      tables.EventRedirected,
				At:        t.Now(),
				Recipient: r.Address,
				Text:      to.Address + " in " + string(to.Destination()),
			})
		}
	}
	return true
}

// addReplacement returns the index of the replacement for recipient i, adding
// one if necessary. Recipients redirected to the same address share a
// replacement, so the message is only delivered there once. isOrdinary is true
// if the address was already a recipient in its own right, meaning that no
// RedirectedTo points to it.
func addReplacement(t *tables.Tx, m *tables.Message, i int, target directory.Resolved) (n int, isOrdinary bool) {
	// Look for a recipient that's already going to the target address. There's
	// nothing to share when the target is a database, since each recipient
	// keeps its own address.
	n = slices.IndexFunc(m.Recipients, func(r tables.Recipient) bool { return target.Address != "" && isRoutedTo(&r, target) })
	if n >= 0 {
		return n, len(replacedRecipients(m, n)) == 0
	}

	r := &m.Recipients[i]
	to := tables.Recipient{
		Address:        r.Address,
		Detail:         r.Detail,
		Original:       cmp.Or(r.Original, r.Address),
		Database:       target.Database,
		NextHop:        target.NextHop,
		NextAttempt:    t.Now(),
		Via:            r.Via,
		DSNPosition:    r.DSNPosition,
		DelayNotified:  r.DelayNotified,
		IsSubaddress:   r.IsSubaddress,
		HasDomainRoute: target.HasDomainRoute,
		KeepsDatabase:  target.Address == "",
	}
	if target.Address != "" {
		to.Address, to.Detail, to.IsSubaddress = target.Address, target.Detail, target.IsSubaddress
	}
	m.Recipients = append(m.Recipients, to)
	return len(m.Recipients) - 1, false
}

// replacedRecipients returns the indexes of the recipients that recipient n replaces.
func replacedRecipients(m *tables.Message, n int) (from []int) {
	for i := range m.Recipients {
		if m.Recipients[i].RedirectedTo == n+1 {
			from = append(from, i)
		}
	}
	return from
}

// dropRedundantReplacement is called after a successful delivery to r. If r had been
// redirected, it deletes the pending replacement, provided that all the
// recipients it replaces now have the message.
func dropRedundantReplacement(t *tables.Tx, m *tables.Message, r *tables.Recipient) {
	// Follow the chain in case the replacement was itself redirected.
	for r.RedirectedTo != 0 && m.Recipients[r.RedirectedTo-1].State == tables.Redirected {
		r = &m.Recipients[r.RedirectedTo-1]
	}

	if r.RedirectedTo == 0 {
		return
	}
	to := &m.Recipients[r.RedirectedTo-1]
	if to.State != tables.Pending || !isRedundant(m, r.RedirectedTo-1) {
		return
	}

	to.State, to.Done = tables.Deleted, t.Now()
	to.NextAttempt, to.PendingDSNs = 0, 0
	to.Reply = mail.Replyf(250, "2.1.5", "delivered before it could be redirected")
}

// isRedundant reports whether recipient n is a replacement for recipients that
// have all received the message.
func isRedundant(m *tables.Message, n int) bool {
	from := replacedRecipients(m, n)
	isUndelivered := func(i int) bool {
		switch m.Recipients[i].State {
		case tables.Delivered, tables.Relayed:
			return false
		case tables.Redirected: // it may be a redundant replacement itself
			return !isRedundant(m, i)
		default:
			return true
		}
	}
	return len(from) > 0 && !slices.ContainsFunc(from, isUndelivered)
}
