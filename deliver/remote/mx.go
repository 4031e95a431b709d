package remote

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strings"

	"mailraft/deliver"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file delivers to another mail system that has several addresses: a domain whose mail servers
// are named by MX records, or a next hop whose name has several addresses. Recipients that one address
// defers are tried at the next one, because a server with a full disk or a broken filter greets as usual.

// Limits for one delivery.
const (
	hostsTried    = 6 // addresses, because each of them can take minutes to fail
	sessionsTried = 2 // servers that greet and then defer, as with smtp_mx_session_limit of Postfix
)

// deliverMX delivers to the mail servers of a domain, in the order of preference (RFC 5321 §5.1).
func (t *Transport) deliverMX(ctx context.Context, d *delivery, domain string) {
	targets, err := t.resolve(ctx, domain)
	if err != nil {
		r, ok := errors.AsType[*mail.Reply](err)
		if !ok {
			r = mail.Replyf(451, "4.4.3", "%v", err)
		}
		d.answerRemaining(*r, r.Temporary())
		return
	}
	if !d.encodeAddresses(false) { // a +detail is restored only for configured servers
		return
	}
	d.tryInTurn(ctx, targets, func(to target) { t.deliverToHost(ctx, d, to) })
}

// deliverToOtherAddresses tries the remaining addresses of a next hop after its first server has deferred recipients.
// If no server was reached, the dialer has tried all addresses already.
func (t *Transport) deliverToOtherAddresses(ctx context.Context, d *delivery, to target) {
	if t.LookUp == nil || !d.peer.IsValid() || !d.mayTryAnother(ctx) {
		return
	}
	addrs, _ := t.LookUp(ctx, strings.Replace(to.dialNetwork(), "tcp", "ip", 1), to.host) // after an error, the first answers stay
	var others []target
	for _, a := range addrs {
		if to.ip = a.Unmap(); to.ip != d.peer {
			others = append(others, to)
		}
	}
	d.tryInTurn(ctx, others, func(to target) { t.deliverTo(ctx, d, to) })
}

// tryInTurn calls try with one server after the other, for the recipients that are still deferred.
func (d *delivery) tryInTurn(ctx context.Context, targets []target, try func(target)) {
	for _, to := range targets[:min(len(targets), hostsTried)] {
		if !d.mayTryAnother(ctx) {
			return
		}
		earlier := slices.Clone(d.answers)
		for i, a := range d.answers {
			if isOpen(a) {
				d.answers[i] = deliver.RecipientResult{}
			}
		}
		d.session, d.hasMore = nil, false
		try(to)
		for i, a := range earlier {
			if !d.denied && weigh(a) > weigh(d.answers[i]) {
				d.answers[i] = a
			}
		}
	}
}

// mayTryAnother reports whether the delivery goes on at another address.
func (d *delivery) mayTryAnother(ctx context.Context) bool {
	mustEnd := d.denied || ctx.Err() != nil || d.servers >= sessionsTried
	return !mustEnd && slices.ContainsFunc(d.answers, isOpen)
}

// isOpen reports whether another server may be tried for a recipient. After an uncertain answer, that could add a duplicate.
func isOpen(a deliver.RecipientResult) bool {
	return a.Reply.Code == 0 || a.Reply.Temporary() && !a.Uncertain
}

// weigh ranks the answers of different servers for one recipient. The highest one counts, so that one unreachable
// server does not make the whole destination look down.
func weigh(a deliver.RecipientResult) int {
	switch {
	case a.Reply.Code != 0 && !a.Down: // a server has replied about the message
		return 4
	case a.Busy && !a.Down: // a working server was skipped, so the message must not expire
		return 3
	case a.Busy:
		return 2
	case a.Down:
		return 1
	}
	return 0
}

// resolve returns the addresses of a domain's mail servers in the order in which they are
// tried.
func (t *Transport) resolve(ctx context.Context, domain string) ([]target, error) {
	if t.MX == nil {
		return nil, mail.Replyf(451, "4.3.5", "this member cannot look up MX records")
	}
	found, err := t.MX.Hosts(ctx, domain)
	if err != nil {
		return nil, err
	}

	hop := directory.NextHop{Address: directory.MX + ":" + domain}
	if t.Hop != nil {
		hop = t.Hop(hop.Address)
	}
	version := hop.IPVersion                // 0 allows both
	if version == 0 && len(t.Source) == 1 { // the other version would use an address that is not configured
		version = 6
		if t.Source[0].Is4() {
			version = 4
		}
	}

	var targets []target
	for _, h := range found {
		for _, a := range h.Addrs {
			if version != 0 && a.Is4() != (version == 4) {
				continue
			}
			addr := net.JoinHostPort(a.String(), cmp.Or(t.MXPort, "25"))
			targets = append(targets, target{network: "tcp", addr: addr, host: h.Name, hop: hop})
		}
	}

	if len(targets) == 0 {
		return nil, mail.Replyf(451, "4.4.4", "the mail servers for %s have no IPv%d address", domain, version)
	}
	return targets, nil
}

// deliverToHost delivers to one host, unless it is down or has no free connection.
func (t *Transport) deliverToHost(ctx context.Context, d *delivery, to target) {
	switch state, reply := t.hosts.enter(to.addr, t.HostMax, d.attempt.Last); state {
	case hostFull:
		d.markBusy()
		return
	case hostDown:
		d.answerRemaining(reply, true)
		return
	}
	t.deliverTo(ctx, d, to)
	failure := d.hostFailure()
	if ctx.Err() != nil || d.denied {
		failure = nil // we ended the connection
	}
	if full := t.hosts.leave(to.addr, failure); full {
		d.markBusy()
	}
}

// hostFailure returns an answer that shows that the host could not be used, or nil.
func (d *delivery) hostFailure() *deliver.RecipientResult {
	for _, a := range d.answers {
		if a.Down || a.Busy {
			return &a
		}
	}
	return nil
}

// markBusy leaves the remaining recipients untried, because the host has no free connection.
func (d *delivery) markBusy() {
	for i, a := range d.answers {
		if a.Reply.Code == 0 || a.Down {
			d.answers[i] = deliver.RecipientResult{Busy: true}
		}
	}
}
