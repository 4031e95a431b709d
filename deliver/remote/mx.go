package remote

import (
	"cmp"
	"context"
	"errors"
	"net"

	"mailraft/deliver"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file delivers to a domain that has no configured next hop. DNS names several mail
// servers for it, and the message goes to the first one that can be used.

// hostsTried limits the addresses that one delivery tries, because each of them can take
// minutes to fail.
const hostsTried = 6

// deliverMX delivers to the mail servers of a domain, in the order of preference (RFC 5321
// §5.1). The next one is tried only if a server cannot be used at all. What a server replies
// about the message or its recipients is final.
//
// Two flags of an answer lead to the next host: Down, if the host has failed, and Busy, if it has no free
// connection. Down with AboutMessage does not, because the message itself may be the cause.
func (t *Transport) deliverMX(ctx context.Context, d *delivery, domain string) {
	targets, err := t.resolve(ctx, domain)
	if err != nil {
		r := (*mail.Reply)(nil)
		if !errors.As(err, &r) {
			r = mail.Replyf(451, "4.4.3", "%v", err)
		}
		d.answerRemaining(*r, r.Temporary())
		return
	}
	if !d.encodeAddresses(false) { // a +detail is restored only for configured servers
		return
	}
	skipped := false // a working host had no free connection
	for _, to := range targets[:min(len(targets), hostsTried)] {
		d.clearHostFailures()
		t.deliverToHost(ctx, d, to)
		failure := d.hostFailure()
		if failure == nil || d.denied || ctx.Err() != nil {
			return
		}
		skipped = skipped || failure.Reply.Code == 0 // markBusy leaves the reply empty
	}
	if skipped {
		d.markBusy() // although other hosts are down, the domain may be reachable
	}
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
		return nil, mail.Replyf(451, "4.4.4", "the mail servers of %s have no IPv%d address", domain, version)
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
		d.session = nil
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
		if a.Down && !a.AboutMessage || a.Busy {
			return &a
		}
	}
	return nil
}

// clearHostFailures removes the answers that another host may change.
func (d *delivery) clearHostFailures() {
	for i, a := range d.answers {
		if a.Down || a.Busy {
			d.answers[i] = deliver.RecipientResult{}
		}
	}
	d.hasMore = false
}

// markBusy leaves the remaining recipients untried, because the host has no free connection.
func (d *delivery) markBusy() {
	d.clearHostFailures()
	for i := range d.answers {
		d.answers[i].Busy = d.answers[i].Reply.Code == 0
	}
}
