package remote

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"

	"mailraft/deliver"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file handles external destinations with several addresses: domains with
// MX records, and next hops whose names resolve to multiple IPs. We move on to
// the next server not only if one is unreachable, but also if it defers
// recipients, since a server with a full disk or a broken filter still sends a
// normal greeting.

// Limits per delivery attempt.
const (
	maxAddressesTried = 6 // each address can take minutes to fail
	// maxSessionsTried limits the number of servers that greet us and then
	// defer, which deliverTo counts in delivery.serversReached. It's like
	// Postfix's smtp_mx_session_limit.
	maxSessionsTried = 2
)

// deliverMX delivers to domain's mail servers in order of preference (RFC 5321 §5.1).
func (t *Transport) deliverMX(ctx context.Context, d *delivery, domain string) {
	targets, err := t.resolve(ctx, domain)
	if err != nil {
		// A temporary lookup failure affects all mail for the domain, so it
		// counts as Down.
		r, ok := errors.AsType[*mail.Reply](err)
		if !ok {
			r = mail.Replyf(451, "4.4.3", "%v", err)
		}
		d.failPending(*r, r.Temporary() /* down */)
		return
	}
	if !t.prepareForRelay(d, targets[0].settings) {
		return
	}
	// Check the addresses and convert them to SMTP syntax, without restoring
	// any "+detail" that was stripped when the mail was queued. This rejects
	// malformed addresses, so there may be no recipients left.
	if !d.encodeAddresses(false /* withDetail */) {
		return
	}
	d.tryInTurn(ctx, targets, func(to target) { t.deliverToHost(ctx, d, to) })
}

// deliverToOtherAddresses tries a next hop's remaining addresses if the first
// server, whose IP address is d.peer, deferred any recipients.
func (t *Transport) deliverToOtherAddresses(ctx context.Context, d *delivery, to target) {
	if (to.settings.IsLimited() || to.settings.Credential != "") && d.serversReached > 0 {
		return // a second session would exceed the limits, or cost another login
	}
	if d.mayTryAnother(ctx) {
		d.tryInTurn(ctx, t.otherAddresses(ctx, to, d.peer), func(to target) { t.deliverTo(ctx, d, to) })
	}
}

// otherAddresses returns a target for each of a next hop's IP addresses except
// peer. There are none if we couldn't connect at all (peer is unset), since the
// dialer will have tried every address.
func (t *Transport) otherAddresses(ctx context.Context, to target, peer netip.Addr) (others []target) {
	if t.LookupIP == nil || !peer.IsValid() {
		return nil
	}
	// The resolver's names for tcp, tcp4 and tcp6 are ip, ip4 and ip6.
	addrs, _ := t.LookupIP(ctx, strings.Replace(to.dialNetwork(), "tcp", "ip", 1), to.host) // on error, keep the results we have
	for _, a := range addrs {
		if to.ip = a.Unmap(); to.ip != peer {
			others = append(others, to)
		}
	}
	return others
}

// tryInTurn calls try for each target until no recipients are retryable or we
// reach a limit. Deferred recipients are made pending again before each call,
// which only delivers to pending ones. Afterward, each keeps the higher ranked
// of its old and new results (see rankResult).
//
// The exception is when d.vetoed is set. Pending results must then stay empty.
func (d *delivery) tryInTurn(ctx context.Context, targets []target, try func(target)) {
	for _, to := range targets[:min(len(targets), maxAddressesTried)] {
		if !d.mayTryAnother(ctx) {
			return
		}
		earlier := slices.Clone(d.results)
		for i, a := range d.results {
			if isRetryable(a) {
				d.results[i] = deliver.RecipientResult{}
			}
		}
		// Forget the previous server's session, and whether it needed another
		// transaction for the remaining recipients.
		d.session, d.hasMoreRecipients = nil, false
		try(to)
		for i, a := range earlier {
			if !d.vetoed && rankResult(a) > rankResult(d.results[i]) {
				d.results[i] = a
			}
		}
	}
}

// mayTryAnother reports whether the delivery should continue with another address.
func (d *delivery) mayTryAnother(ctx context.Context) bool {
	mustEnd := d.vetoed || ctx.Err() != nil || d.serversReached >= maxSessionsTried
	return !mustEnd && slices.ContainsFunc(d.results, isRetryable)
}

// isRetryable reports whether a recipient with result a may be tried on another
// server. Uncertain results aren't retryable, because that could create a
// duplicate.
func isRetryable(a deliver.RecipientResult) bool {
	return a.Reply.Code == 0 || a.Reply.Temporary() && !a.Uncertain
}

// rankResult ranks the results that different servers gave for a recipient. We
// keep the highest, so that one unreachable server doesn't make the whole
// destination look down. A server that turned us away as busy ranks above one
// that's down, and a pending result ranks lowest.
func rankResult(a deliver.RecipientResult) int {
	switch {
	case a.Reply.Code != 0 && !a.Down: // a server replied about this message
		return 4
	case a.Busy && !a.Down: // we skipped a server at our own limit, so the message must not expire yet
		return 3
	case a.Busy:
		return 2
	case a.Down:
		return 1
	}
	return 0
}

// resolve returns a target for each address of domain's mail servers, in the
// order they should be tried.
func (t *Transport) resolve(ctx context.Context, domain string) ([]target, error) {
	if t.MX == nil {
		return nil, mail.Replyf(451, "4.3.5", "this member cannot look up MX records")
	}
	found, err := t.MX.Hosts(ctx, domain)
	if err != nil {
		return nil, err
	}

	// An administrator can configure TLS and other settings for "mx:DOMAIN", as
	// for a next hop.
	hop := directory.NextHop{Address: directory.MXOf(domain)}
	if t.Hop != nil {
		hop = t.Hop(hop.Address)
	}
	version := hop.IPVersion                // 0 means either
	if version == 0 && len(t.Source) == 1 { // with a single source address, we can only use its IP version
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
			targets = append(targets, target{network: "tcp", addr: addr, host: h.Name, settings: hop})
		}
	}

	if len(targets) == 0 {
		return nil, mail.Replyf(451, "4.4.4", "the mail servers for %s have no IPv%d address", domain, version)
	}
	return targets, nil
}

// deliverToHost delivers to one MX host, unless it's at its connection limit or
// known to be down. A host that's down is tried anyway on the last attempt
// before the message expires.
func (t *Transport) deliverToHost(ctx context.Context, d *delivery, to target) {
	switch state, reply := t.hosts.acquire(to.addr, t.MaxHostConns, d.attempt.IsLastAttempt); state {
	case hostFull:
		d.markBusy()
		return
	case hostDown:
		d.failPending(reply, true /* down */)
		return
	}
	t.deliverTo(ctx, d, to)
	failure := d.hostFailure()
	if ctx.Err() != nil || d.vetoed {
		failure = nil // we closed the connection, so don't blame the host
	}
	// A host that turns us away as busy while we have other connections to it
	// is full rather than down. If they're idle, closing them makes room.
	madeRoom := failure != nil && failure.Busy && t.closeIdle(to.addr, 0 /* keep */) > 0
	if madeRoom {
		failure = nil
	}
	if full := t.hosts.release(to.addr, failure); full || madeRoom {
		d.markBusy()
	}
}

// hostFailure returns a result showing that the host was down or busy, or nil
// if there is none. It can't come from an earlier host, because tryInTurn
// clears such results before each try.
//
// TLS and login failures don't count. They depend on one domain's settings, so
// the host may still work for its other domains.
func (d *delivery) hostFailure() *deliver.RecipientResult {
	for _, a := range d.results {
		if a.Down && a.Reply.Enhanced == statusUnreachable {
			return &a
		}
	}
	return nil
}

// markBusy marks the recipients that are pending or have a Down result as
// untried, because the host is at its connection limit.
func (d *delivery) markBusy() {
	for i, a := range d.results {
		if a.Reply.Code == 0 || a.Down {
			d.results[i] = deliver.RecipientResult{Busy: true}
		}
	}
}
