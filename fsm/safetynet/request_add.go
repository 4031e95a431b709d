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

// This file validates and stores new resubmit requests. See resubmit.go for how
// they're processed.
//
// Two kinds of problem are recorded up front, so that the administrator sees
// them immediately:
//
//  1. Some mail in the requested interval may have expired or been purged. Each
//     such period is a gap (computeGaps).
//  2. A member may have been removed without being fully drained first, which
//     loses its Primary Safety Net (lostParts). Shadow servers will send that
//     mail instead, and it's counted in a child request called a shadow
//     request.

// RequestAdd applies a command.RequestAdd. The result's Text is the request's
// ID, and its Count of changed objects is 1. If a recent request has the same
// idempotency key, RequestAdd returns its ID instead of creating another.
//
// The command is rejected with a 5xx reply if it's invalid, or with 452 if too
// many requests are open.
func RequestAdd(t *tables.Tx, c command.RequestAdd) command.Result {
	if r, ok := requestByIdempotencyKey(t.Tables, c.IdempotencyKey); ok {
		return command.Result{Count: 1, Text: r.Name()}
	}

	if !t.Settings().Boundary.UsesFormat(2) {
		c.Relay = tables.RelayFilter{}
	}
	r, rejection := parseRequest(t.Tables, c, t.Now())
	if rejection != nil {
		return command.Result{Rejected: rejection}
	}

	open := len(slices.Collect(t.OpenRequestIDs()))
	limit := maxRequestsOpen
	if r.OwnMail { // a helpdesk request, restricted to one mailbox
		limit = maxOwnMailOpen
	}
	if open >= limit {
		return command.Reject(452, "4.3.1", "too many open resubmit requests (%d); cancel some or wait for them to finish", open)
	}

	r = addRequest(t, r)
	t.AddEvent(tables.BoundaryEvent{
		Kind:   tables.BoundaryRequest,
		Object: ops.Request,
		Name:   r.Name(),
		To:     describeSelection(c),
		By:     tables.Sanitize(r.By),
		Reason: tables.Sanitize(r.Reason),
	})

	return command.Result{Count: 1, Text: r.Name()}
}

// describeSelection summarizes c's filter for the event log.
func describeSelection(c command.RequestAdd) string {
	text := ""
	if c.Bounced {
		text = "bounced"
	}
	if c.Relay.Relayed {
		text += " relayed"
	}
	if c.Unrestored != 0 {
		text += fmt.Sprintf(" unrestored=%d", c.Unrestored)
	}

	for _, filter := range []struct{ name, value string }{
		{"database", c.Database},
		{"next-hop", c.Relay.NextHop.String()},
		{"application", c.Relay.Application},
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
	return tables.Sanitize(strings.TrimSpace(text))
}

const (
	maxRequestsOpen = 1000 // Expire has to check every open request
	// A helpdesk can't cancel its requests, so it's turned away once this many
	// are open, which leaves slots for administrators. Both limits count every
	// open request, including shadow requests.
	maxOwnMailOpen = 100
	maxRequestText = 1024 // bytes per text field
	maxRequestList = 1000 // queue IDs or recipients; both lists are rewritten on every update
)

// requestByIdempotencyKey returns the request that was created with key, if
// any. It only checks the most recent requests, because a command with an
// unknown outcome is retried immediately.
func requestByIdempotencyKey(t tables.Tables, key string) (r tables.Request, ok bool) {
	const maxLookback = 64 // includes shadow requests
	if key == "" {
		return tables.Request{}, false
	}
	last := t.Settings().Boundary.LastRequest
	for n := range min(last, maxLookback) {
		if r, ok := t.Request(last - n); ok && r.IdempotencyKey == key {
			return r, true
		}
	}
	return tables.Request{}, false
}

// parseRequest validates c and converts it to a request, including its gaps. It
// doesn't store the request.
//
// If the cluster's time has jumped forward (Boundary.ClockStep) and c.Start
// falls within the jump, the start is moved back to the corresponding time
// before the jump. Otherwise the request would skip deliveries that were
// recorded with the old time.
func parseRequest(t tables.Tables, c command.RequestAdd, now mail.Time) (r tables.Request, rejection *mail.Reply) {
	r = tables.Request{
		IDs:               slices.Compact(slices.SortedFunc(slices.Values(c.IDs), mail.ID.Compare)),
		Database:          c.Database,
		MessageID:         c.MessageID,
		OwnMail:           c.OwnMail,
		Bounced:           c.Bounced,
		UnrestoredRequest: c.Unrestored,
		Relay:             c.Relay,
		Start:             t.Settings().Boundary.ClockStep.Rewind(c.Start),
		End:               now + 1, // exclusive, so this includes the current millisecond
		Correlation:       c.Correlation,
		Rate:              c.Rate,
		AllowDuplicates:   c.AllowDuplicates,
		Reason:            c.Reason,
		By:                c.By,
		IdempotencyKey:    c.IdempotencyKey,
	}
	if c.End != 0 {
		r.End = min(c.End, r.End)
	}

	texts := []string{
		c.Database, c.Sender, c.MessageID, c.ResubmitTo, string(c.Relay.NextHop), c.Relay.Application,
		c.Unresponsive, c.Correlation, c.Reason, c.By, c.IdempotencyKey,
	}
	for _, s := range append(texts, c.Recipients...) {
		if len(s) > maxRequestText {
			return r, mail.Replyf(501, "5.5.4", "text too long: %d bytes (maximum %d)", len(s), maxRequestText)
		}
	}

	if rejection = checkRelayFilter(&r, c.ResubmitTo); rejection != nil {
		return r, rejection
	}

	// c.Bounced isn't a sufficient filter by itself.
	hasFilter := c.Database != "" || len(c.Recipients) > 0 || c.Sender != "" || r.SelectsByID() || c.Unrestored != 0 || c.Relay.Relayed
	hasNegativeValue := c.Rate < 0 || c.Start < 0 || c.End < 0
	switch {
	case !hasFilter:
		return r, mail.Replyf(501, "5.5.4", "specify a database, recipient, sender, Message-ID or queue IDs")
	case len(c.IDs) > maxRequestList:
		return r, mail.Replyf(501, "5.5.4", "too many queue IDs: %d (maximum %d per request)", len(c.IDs), maxRequestList)
	case len(c.Recipients) > maxRequestList:
		return r, mail.Replyf(501, "5.5.4", "too many recipients: %d (maximum %d)", len(c.Recipients), maxRequestList)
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

	if rejection = parseAddresses(t, c, &r); rejection != nil {
		return r, rejection
	}

	if c.Unresponsive != "" { // a member that the request shouldn't wait for
		m, ok := t.MemberNamed(c.Unresponsive)
		if !ok {
			return r, mail.Replyf(550, "5.1.0", "member %s not found", c.Unresponsive)
		}
		r.Unresponsive = []mail.MemberID{m.ID}
	}

	// r selects the mail that an activation's request failed to restore, so
	// narrow its interval to the period that can contain such mail. That mail
	// is retained past the hold time, so we don't compute gaps.
	if r.UnrestoredRequest != 0 {
		rejection = limitToUnrestored(t, &r)
		return r, rejection
	}

	r.Gaps = computeGaps(t, r, now)
	return r, nil
}

// parseAddresses validates the addresses in c and sets them in r. The
// recipients and sender are normalized for comparison.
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
		// Only check the address. It's resolved again when mail is sent.
		if _, rejection := resolveResubmitTo(t, c.ResubmitTo); rejection != nil {
			return rejection
		}
		r.ResubmitTo = c.ResubmitTo
	}
	return nil
}

// resolveResubmitTo looks up the address to which a request redirects all its
// mail. It returns a rejection unless the address resolves to a single local
// mailbox.
func resolveResubmitTo(t tables.Tables, address string) (to directory.Resolved, rejection *mail.Reply) {
	switch found, isSingleAddress := directory.ResolveOne(t, address); {
	case !isSingleAddress:
		return to, mail.Replyf(550, "5.1.1", "cannot resubmit to group %s; specify a single mailbox", address)
	case found.Kind == directory.ToMailbox:
		return found, nil
	case found.Kind == directory.ToRelay:
		return to, mail.Replyf(550, "5.7.1", "cannot resubmit to %s: mail is never resubmitted to external recipients", address)
	default:
		return to, mail.Replyf(550, "5.1.1", "cannot resubmit to %s: %s", address, found.Reply)
	}
}

// addRequest stores a validated request, with a shadow request for each lost
// part, and returns it with its new ID. Activations call it too, bypassing the
// limits in RequestAdd.
func addRequest(t *tables.Tx, r tables.Request) tables.Request {
	r.Created, r.State = t.Now(), tables.RequestRunning
	e := t.NewRequest(r)
	for _, part := range lostParts(t.Tables, r, t.Now()) {
		addShadowRequest(t, e, part)
	}
	return *e.Request
}

// addShadowRequest stores a new shadow request as a child of r. Advance also
// calls it, to count the mail of a member that doesn't have one yet.
func addShadowRequest(t *tables.Tx, r *tables.RequestEdit, part lostPart) *tables.RequestEdit {
	s := shadowRequest(r.Request, part)
	s.Created = t.Now()
	e := t.NewRequest(s)
	r.Children = append(r.Children, e.ID)
	return e
}

// shadowRequest builds a child of r that counts the mail sent from Shadow
// Safety Nets on behalf of part.member. The parent does all the sending, so the
// child has no need for its Rate or Unresponsive.
func shadowRequest(r *tables.Request, part lostPart) tables.Request {
	return tables.Request{
		Parent:            r.ID,
		OnBehalfOf:        part.member,
		IDs:               r.IDs,
		Database:          r.Database,
		Recipients:        r.Recipients,
		OwnMail:           r.OwnMail,
		Bounced:           r.Bounced,
		UnrestoredRequest: r.UnrestoredRequest,
		Relay:             r.Relay,
		Sender:            r.Sender,
		MessageID:         r.MessageID,
		Start:             part.start,
		End:               part.end,
		ResubmitTo:        r.ResubmitTo,
		Activation:        r.Activation,
		IsRemount:         r.IsRemount,
		AllowDuplicates:   r.AllowDuplicates,
		Correlation:       r.Correlation,
		Reason:            r.Reason,
		By:                r.By,
		State:             tables.RequestRunning,
	}
}

// lostPart is a period within a request's interval for which a member can't
// resubmit the mail it delivered, for example because it's unavailable or has
// been removed.
type lostPart struct {
	member     mail.MemberID
	start, end mail.Time
}

// lostParts returns a lostPart for each former member whose Primary Safety Net
// was lost. Each covers the overlap between r's interval and that member's time
// in the cluster. Parts whose mail has expired anyway are omitted.
func lostParts(t tables.Tables, r tables.Request, now mail.Time) (parts []lostPart) {
	heldSince := HeldSinceFor(t, r.Database, r.Recipients, now)
	for f := range t.FormerMembers() {
		start, end := max(r.Start, f.Joined), min(r.End, f.At) // f.At is when the member left
		isStillHeld := start < end && end > heldSince
		if f.SafetyNetLost && isStillHeld {
			parts = append(parts, lostPart{member: f.ID, start: start, end: end})
		}
	}
	return parts
}

// computeGaps returns the parts of r's interval for which mail has expired or
// been purged. The time before the cluster was created (Boundary.Created) isn't
// a gap, since it had no mail. A request with no start time only covers
// unexpired mail, so expiry doesn't cause a gap in it.
func computeGaps(t tables.Tables, r tables.Request, now mail.Time) (gaps []tables.RequestGap) {
	heldSince := HeldSinceFor(t, r.Database, r.Recipients, now)
	start := max(r.Start, t.Settings().Boundary.Created)
	end := min(heldSince, r.End)
	if u := t.Settings().Boundary.Unreturned; u != nil && r.Relay.Relayed && r.Bounced {
		end = min(end, u.From) // such mail outlasts the hold time
	}
	if r.Start != 0 && start < end {
		gaps = append(gaps, tables.RequestGap{Start: start, End: end})
	}
	return append(gaps, purgedGaps(t, r, heldSince)...)
}
