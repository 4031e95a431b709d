package safetynet

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// A resubmit request sends delivered mail again from the Safety Net, where members keep it for a while. An operator
// creates a request, or an activation does: the switch of a mailbox database to another of its copies. This file
// checks and stores a new request; resubmit.go then does the work.
//
// Normally the member that delivered a message sends it again, from its Primary Safety Net. Two exceptions are
// noted from the start, so that the operator sees them:
//
//  1. The mail at the beginning of the requested interval may have expired, or an operator may have purged
//     mail. Such a part is a gap (findGaps).
//  2. A member may have been removed without handing over its mail (lostParts). Shadow servers then send that mail from
//     their Shadow Safety Nets. A shadow request, a child of the request, counts this mail.

// RequestAdd applies RequestAdd. Answer.Text is the number of the request.
func RequestAdd(t *tables.Tx, c command.RequestAdd) command.Answer {
	if r, ok := requestByKey(t.Tables, c.IdempotencyKey); ok {
		return command.Answer{Count: 1, Text: r.Name()}
	}

	r, refusal := parseRequest(t.Tables, c, t.Now())
	if refusal != nil {
		return command.Answer{Refused: refusal}
	}

	open := len(slices.Collect(t.OpenIDs()))
	limit := requestsOpenMax
	if r.OwnMail { // the request comes from a helpdesk, which may only restore the mail of one mailbox
		limit = ownMailOpenMax
	}
	if open >= limit {
		return command.Refuse(452, "4.3.1", "too many open resubmit requests (%d); cancel some or wait for them to finish", open)
	}

	r = addRequest(t, r)
	t.AddEvent(tables.BoundaryEvent{
		Kind:   tables.BoundaryRequest,
		Object: ops.Request,
		Name:   r.Name(),
		To:     describeSelection(c),
		By:     tables.Short(r.By),
		Reason: tables.Short(r.Reason),
	})

	return command.Answer{Count: 1, Text: r.Name()}
}

// describeSelection returns the properties of the deliveries that a request sends again.
func describeSelection(c command.RequestAdd) string {
	text := ""
	if c.Returned {
		text = "bounced"
	}
	if c.Unrestored != 0 {
		text += fmt.Sprintf(" unrestored=%d", c.Unrestored)
	}
	for _, filter := range []struct{ name, value string }{
		{"database", c.Database},
		{"recipient", strings.Join(c.Recipients, ",")},
		{"sender", c.Sender},
		{"message-id", c.MessageID},
		{"resubmit-to", c.ResubmitTo},
	} {
		if filter.value != "" {
			text += " " + filter.name + "=" + filter.value
		}
	}
	for _, id := range c.IDs {
		text += " id=" + id.String()
	}
	return tables.Short(strings.TrimSpace(text))
}

// Limits of requests.
const (
	requestsOpenMax = 1000 // each expiry checks all open requests
	ownMailOpenMax  = 100  // leaves room for administrators, because a helpdesk cannot cancel its requests
	requestTextMax  = 1024 // length of each text in a request
	requestListMax  = 1000 // each change of a request rewrites its queue ids and recipients
)

// requestByKey finds the request that a command with the same key has created. Only
// the latest requests are checked, because a command with an unknown outcome is
// repeated at once.
func requestByKey(t tables.Tables, key string) (r tables.Request, ok bool) {
	const latest = 64 // including shadow requests
	if key == "" {
		return tables.Request{}, false
	}
	last := t.Settings().Boundary.LastRequest
	for n := range min(last, latest) {
		if r, ok := t.Request(last - n); ok && r.IdempotencyKey == key {
			return r, true
		}
	}
	return tables.Request{}, false
}

// parseRequest checks a command and returns the request that it asks for, with its gaps.
func parseRequest(t tables.Tables, c command.RequestAdd, now mail.Time) (r tables.Request, refusal *mail.Reply) {
	r = tables.Request{
		IDs:            slices.Compact(slices.SortedFunc(slices.Values(c.IDs), mail.ID.Compare)),
		Database:       c.Database,
		MessageID:      c.MessageID,
		OwnMail:        c.OwnMail,
		Returned:       c.Returned,
		Unrestored:     c.Unrestored,
		Start:          t.Settings().Boundary.Step.Rewind(c.Start),
		End:            now + 1, // includes deliveries of the current millisecond
		Correlation:    c.Correlation,
		Rate:           c.Rate,
		Again:          c.Again,
		Reason:         c.Reason,
		By:             c.By,
		IdempotencyKey: c.IdempotencyKey,
	}
	if c.End != 0 {
		r.End = min(c.End, r.End)
	}

	texts := []string{
		c.Database, c.Sender, c.MessageID, c.ResubmitTo,
		c.Unresponsive, c.Correlation, c.Reason, c.By, c.IdempotencyKey,
	}
	for _, s := range append(texts, c.Recipients...) {
		if len(s) > requestTextMax {
			return r, mail.Replyf(501, "5.5.4", "text too long: %d bytes (maximum %d)", len(s), requestTextMax)
		}
	}

	hasFilter := c.Database != "" || len(c.Recipients) > 0 || c.Sender != "" || r.NamesMessages() || c.Unrestored != 0
	hasNegativeValue := c.Rate < 0 || c.Start < 0 || c.End < 0
	switch {
	case !hasFilter:
		return r, mail.Replyf(501, "5.5.4", "specify a database, recipient, sender, Message-ID or queue IDs")
	case len(c.IDs) > requestListMax:
		return r, mail.Replyf(501, "5.5.4", "too many queue IDs: %d (maximum %d per request)", len(c.IDs), requestListMax)
	case len(c.Recipients) > requestListMax:
		return r, mail.Replyf(501, "5.5.4", "too many recipients: %d (maximum %d)", len(c.Recipients), requestListMax)
	case hasNegativeValue:
		return r, mail.Replyf(501, "5.5.4", "times and rates must not be negative")
	case r.Start >= r.End:
		return r, mail.Replyf(501, "5.5.4", "the interval from %s to %s is empty", r.Start, r.End)
	}

	if c.Database != "" {
		d, ok := t.Database(c.Database)
		if !ok {
			return r, mail.Replyf(550, "5.1.0", "database %q not found", c.Database)
		}
		r.Database = d.Name
	}

	if refusal = parseAddresses(t, c, &r); refusal != nil {
		return r, refusal
	}

	if c.Unresponsive != "" { // the operator names a member that the request must not wait for
		m, ok := t.MemberNamed(c.Unresponsive)
		if !ok {
			return r, mail.Replyf(550, "5.1.0", "member %s not found", c.Unresponsive)
		}
		r.Unresponsive = []mail.MemberID{m.ID}
	}

	if r.Unrestored != 0 { // this mail is retained, so the expiry of other mail leaves no gap
		refusal = limitToUnrestored(t, &r)
		return r, refusal
	}

	r.Gaps = findGaps(t, r, now)
	return r, nil
}

// parseAddresses sets the addresses of the request, in the form in which they are
// compared.
func parseAddresses(t tables.Tables, c command.RequestAdd, r *tables.Request) *mail.Reply {
	for _, recipient := range c.Recipients {
		a, err := mail.ParseAddress(recipient)
		if err != nil {
			return mail.Replyf(501, "5.1.3", "invalid recipient address %q", recipient)
		}
		r.Recipients = append(r.Recipients, directory.Key(a))
	}

	switch c.Sender {
	case "", tables.NullSender:
		r.Sender = c.Sender
	default:
		a, err := mail.ParseAddress(c.Sender)
		if err != nil {
			return mail.Replyf(501, "5.1.3", "invalid sender address %q", c.Sender)
		}
		r.Sender = directory.Key(a)
	}

	if c.ResubmitTo != "" {
		if _, refusal := resolveResubmitTo(t, c.ResubmitTo); refusal != nil {
			return refusal
		}
		r.ResubmitTo = c.ResubmitTo
	}
	return nil
}

// resolveResubmitTo returns the one mailbox that a request sends everything to.
func resolveResubmitTo(t tables.Tables, address string) (to directory.Resolved, refusal *mail.Reply) {
	switch found, ok := directory.ResolveOne(t, address); {
	case !ok:
		return to, mail.Replyf(550, "5.1.1", "cannot resubmit to group %s; specify a single mailbox", address)
	case found.Kind == directory.ToMailbox:
		return found, nil
	case found.Kind == directory.ToRelay:
		return to, mail.Replyf(550, "5.7.1", "cannot resubmit to %s: mail is never resubmitted to external recipients", address)
	default:
		return to, mail.Replyf(550, "5.1.1", "cannot resubmit to %s: %s", address, found.Reply)
	}
}

// addRequest numbers and stores a request that was checked before, together with its shadow requests.
func addRequest(t *tables.Tx, r tables.Request) tables.Request {
	r.Created, r.State = t.Now(), tables.RequestRunning
	e := t.NewRequest(r)
	for _, part := range lostParts(t.Tables, r, t.Now()) {
		addShadowRequest(t, e, part)
	}
	return *e.Request
}

// addShadowRequest stores a shadow request of r.
func addShadowRequest(t *tables.Tx, r *tables.RequestEdit, part lostPart) *tables.RequestEdit {
	s := shadowRequest(r.Request, part)
	s.Created = t.Now()
	e := t.NewRequest(s)
	r.Children = append(r.Children, e.ID)
	return e
}

// shadowRequest returns the shadow request that counts the messages sent by Shadow
// Safety Nets in place of a lost Primary Safety Net.
func shadowRequest(r *tables.Request, part lostPart) tables.Request {
	return tables.Request{
		Parent:      r.ID,
		OnBehalfOf:  part.member,
		IDs:         r.IDs,
		Database:    r.Database,
		Recipients:  r.Recipients,
		OwnMail:     r.OwnMail,
		Returned:    r.Returned,
		Unrestored:  r.Unrestored,
		Sender:      r.Sender,
		MessageID:   r.MessageID,
		Start:       part.start,
		End:         part.end,
		ResubmitTo:  r.ResubmitTo,
		Activation:  r.Activation,
		Again:       r.Again,
		Correlation: r.Correlation,
		Reason:      r.Reason,
		By:          r.By,
		State:       tables.RequestRunning,
	}
}

// lostPart is a part of a request's interval in which a member delivered mail that it cannot send again, for example
// because it was removed together with its Primary Safety Net.
type lostPart struct {
	member     mail.MemberID // this member had the Safety Net
	start, end mail.Time
}

// lostParts returns one part of a request's interval for each former member that was removed without handing over
// its Primary Safety Net. The part is the time in which it was a member. Parts whose mail has expired are left out.
func lostParts(t tables.Tables, r tables.Request, now mail.Time) (parts []lostPart) {
	held := HeldSinceFor(t, r.Database, r.Recipients, now)
	for f := range t.Formers() {
		start, end := max(r.Start, f.Joined), min(r.End, f.At) // f.At is when the member left
		isStillHeld := start < end && end > held
		if f.SafetyNetLost && isStillHeld {
			parts = append(parts, lostPart{member: f.ID, start: start, end: end})
		}
	}
	return parts
}

// findGaps returns the parts of a request's interval whose mail the Safety Net does not hold any more, because it has
// expired or was purged. A request without a start asks for all that has not expired, so expiry makes no gap in it.
func findGaps(t tables.Tables, r tables.Request, now mail.Time) (gaps []tables.RequestGap) {
	held := HeldSinceFor(t, r.Database, r.Recipients, now)
	start := max(r.Start, t.Settings().Boundary.Created)
	end := min(held, r.End)
	if r.Start != 0 && start < end {
		gaps = append(gaps, tables.RequestGap{Start: start, End: end})
	}
	return append(gaps, purgedGaps(t, r, held)...)
}
