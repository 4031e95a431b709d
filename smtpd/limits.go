package smtpd

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"time"

	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/wire"
)

// Limits restrict clients. 0 means the default. A negative number means no limit, except
// where there must be one.
type Limits struct {
	Sessions   int // open connections; default 4096; required
	Commands   int // commands that do not advance a message; default 100
	Errors     int // rejected commands since the last accepted message; default 50
	Recipients int // recipients of a message; default 1000; required
	Hops       int // Received fields; default 50; required
	OwnHops    int // Received fields of members of this boundary; default 5; required

	// Limits for one client, which is an IPv4 address or an IPv6 /64 network.

	SessionsPerClient int        // open connections; default 100
	Messages          int        // messages in one session; default 1000
	ConnectionRate    limit.Rate // no limit if it is zero
	MessageRate       limit.Rate
	RecipientRate     limit.Rate
	// UnknownRate limits the recipients that do not exist. It applies to an IPv4 /24 or
	// IPv6 /64 network.
	UnknownRate limit.Rate

	// Exempt are networks to which GreetDelay and the limits for one client do not apply.
	Exempt []netip.Prefix

	// GreetDelay is the time before the greeting. A client that sends something during
	// this time is rejected. If it is 0, a client is rejected only if it has sent
	// something before the greeting is ready.
	GreetDelay time.Duration
	// EarlyTalkers allows clients to send before the greeting, and before the reply to EHLO.
	EarlyTalkers bool

	RateMin int64 // lowest average speed of a message, in bytes per second; default 100
	Times   wire.Timeouts
}

func (l Limits) withDefaults() Limits {
	set := func(v *int, d int) {
		if *v == 0 {
			*v = d
		}
	}
	set(&l.Recipients, 1000)
	set(&l.Hops, 50)
	set(&l.OwnHops, 5)
	set(&l.Sessions, 4096)
	set(&l.SessionsPerClient, 100)
	set(&l.Messages, 1000)
	return l
}

// rates limit how fast each client can connect, start messages and add recipients.
type rates struct{ connections, messages, recipients, unknown *limit.Limiter }

func newRates(l Limits) rates {
	return rates{limit.New(l.ConnectionRate), limit.New(l.MessageRate), limit.New(l.RecipientRate), limit.New(l.UnknownRate)}
}

// isExempt reports whether the limits for one client do not apply. This includes
// connections without an IP address, because there is no client for which they could be
// counted.
func (s *Server) isExempt(addr net.Addr) bool {
	a, ok := ipAddress(addr)
	return !ok || containsAddr(s.cfg.Limits.Exempt, a)
}

// customerNetwork returns the network that one customer of a provider may have: an IPv4 /24 or
// an IPv6 /48.
func customerNetwork(addr net.Addr) netip.Prefix {
	a, _ := ipAddress(addr)
	bits := 24
	if a.Is6() {
		bits = 48
	}
	p, err := a.Prefix(bits)
	if err != nil {
		return netip.Prefix{}
	}
	return p
}

// clientNetwork returns the network to which the limits for one client apply. For IPv6
// this is a /64, because a single host usually has all its addresses.
func clientNetwork(addr net.Addr) netip.Prefix {
	a, _ := ipAddress(addr)
	bits := a.BitLen()
	if a.Is6() {
		bits = 64
	}
	p, err := a.Prefix(bits)
	if err != nil {
		return netip.Prefix{}
	}
	return p
}

// isKnown reports whether a client can use the sessions that are reserved for our own
// users and servers. This includes clients that have not authenticated yet, but use a port
// on which they must: they cannot send mail before, so others can always take their place.
func (s *Server) isKnown(addr net.Addr, d *Listener) bool {
	a, ok := ipAddress(addr)
	return d.Role != MX || ok && (containsAddr(s.cfg.Limits.Exempt, a) || containsAddr(d.RelayNetworks, a))
}

// admitConnection returns the reply for a connection that exceeds the total limit, or
// nil. It is called before anything else is done for a connection. Load balancers count as
// known until they have told the address of the client.
func (s *Server) admitConnection(c *wire.Conn, d *Listener) *mail.Reply {
	a, _ := ipAddress(c.RemoteAddr())
	if !s.reservePlace(c, s.isKnown(c.RemoteAddr(), d) || containsAddr(d.ProxyFrom, a)) {
		return s.rejectConnection(c.RemoteAddr(), reply.Busy)
	}
	s.stats.connections.Add(1)
	return nil
}

// reservePlace gives the connection one of the sessions that may be open. If there is none,
// it returns false.
func (s *Server) reservePlace(c *wire.Conn, known bool) bool {
	c.Place.Leave()
	c.Place = s.places.Enter(known, c.Revoke)
	if !known {
		c.Place.SetNetwork(customerNetwork(c.RemoteAddr()))
	}
	return c.Place != nil
}

// identifyClient is called when the address of the client is known. It returns the reply
// if the client exceeds one of its limits, or nil.
func (s *Server) identifyClient(c *wire.Conn, d *Listener) *mail.Reply {
	addr := c.RemoteAddr()
	cl := &client{listener: d, session: s.newSessionID(), address: traceAddress(addr), since: time.Now(), network: clientNetwork(addr), exempt: s.isExempt(addr)}
	c.Owner = refusedClient{cl}
	if c.Place.IsKnown() && !s.isKnown(addr, d) && !s.reservePlace(c, false) { // it is behind a load balancer
		return s.rejectConnection(addr, reply.Busy)
	}
	if cl.exempt {
		return nil
	}
	if !s.rates.connections.Allow(cl.network, cl.since) {
		return s.rejectConnection(addr, reply.ConnectionRate)
	}
	s.mu.Lock()
	many := s.cfg.Limits.SessionsPerClient > 0 && s.perClient[cl.network] >= s.cfg.Limits.SessionsPerClient
	if !many {
		cl.counted = true
		s.perClient[cl.network]++
	}
	s.mu.Unlock()
	if many {
		return s.rejectConnection(addr, reply.BusyClient)
	}
	return nil
}

// rejectConnection counts and logs a connection that gets a negative reply instead of the
// greeting.
func (s *Server) rejectConnection(addr net.Addr, e *reply.Entry) *mail.Reply {
	r := e.Reply()
	s.stats.countRejection("connect", r.Code)
	s.stats.countLimit(e.Limit)
	s.log.Info("rejected", "stage", "connect", "remote", addr.String(), "reply", r.String())
	return r
}

// proxyFailed counts and logs a load balancer that has sent no valid PROXY header. It
// ignores connections without any data, which are health checks.
func (s *Server) proxyFailed(from net.Addr, err error) {
	if err == io.EOF {
		return
	}
	s.stats.proxyErrors.Add(1)
	s.log.Warn("closed a connection without a valid PROXY header; check proxy-from of the listener", "remote", from.String(), "error", err)
}

func (s *Server) greetDelay(c *wire.Conn) time.Duration {
	if clientOf(c).exempt {
		return 0
	}
	return s.cfg.Limits.GreetDelay
}

// checkMessageLimits returns an error if the client has sent too many messages. The
// attempt counts for the message rate, even if the transaction fails later.
func (s *Server) checkMessageLimits(cl *client) error {
	if cl.exempt {
		return nil
	}
	if most := s.cfg.Limits.Messages; most > 0 && cl.messages >= most {
		return reply.TooManyMessages.Reply()
	}
	if !s.rates.messages.Allow(cl.network, time.Now()) {
		return reply.MessageRate.Reply()
	}
	return nil
}

// countTransaction counts a transaction whose MAIL command was accepted.
func (s *Server) countTransaction(cl *client) {
	cl.messages++
	s.stats.open.Add(1)
}

// Most of the memory of a session is used by its recipients: a thousand of them use half a
// megabyte. So their total is limited. The limit does not apply to the first 100 recipients of
// a message, which every server must accept (RFC 5321 §4.5.3.1.8).
const (
	recipientsSure   = 100      // in each transaction
	recipientsMemory = 64 << 20 // bytes, for all sessions
	recipientCost    = 200      // bytes, without the texts
)

// memory is the memory used by the recipients of a transaction.
type memory struct{ bytes int64 }

// reserveMemory reserves memory for the nth RCPT command of a transaction. texts is the
// size of its strings. A repeated recipient counts again, because go-smtp stores it
// again.
func (s *Server) reserveMemory(m *memory, nth, texts int) error {
	cost := int64(recipientCost + texts)
	if nth > recipientsSure && s.recipientBytes.Load()+cost > recipientsMemory {
		return reply.TooManyRecipients.Reply()
	}
	m.bytes += cost
	s.recipientBytes.Add(cost)
	return nil
}

// releaseMemory is called at the end of the transaction.
func (s *Server) releaseMemory(m *memory) {
	s.recipientBytes.Add(-m.bytes)
	m.bytes = 0
}

// checkRecipientRate counts a recipient. It returns an error if the client adds
// recipients too fast.
func (s *Server) checkRecipientRate(cl *client) error {
	if !cl.exempt && !s.rates.recipients.Allow(cl.network, time.Now()) {
		return reply.RecipientRate.Reply()
	}
	return nil
}

// unknownWaitMax is the longest delay of a reply about an unknown recipient.
const unknownWaitMax = 30 * time.Second

// slowUnknown delays the reply to a recipient that does not exist if the client's network
// has named too many, so that nobody can find out the names of a domain by trying them.
// Recipients that exist are accepted at once.
//
// If the delay would be too long, slowUnknown returns a reply that closes the connection. But if
// the transaction has an accepted recipient, it waits for the longest delay instead: the network
// may belong to a large provider, and its other customers must be able to send their mail.
//
// The limit does not apply to clients that may relay, because they include gateways that
// send the mail of many senders.
func (s *Server) slowUnknown(c *wire.Conn, cl *client, accepted int, err error) error {
	var r *mail.Reply
	if !errors.As(err, &r) || r.Enhanced != reply.NoMailbox.Enhanced || cl.exempt || cl.mayRelay(c) {
		return err
	}
	network := cl.network
	if network.Addr().Is4() {
		network = netip.PrefixFrom(network.Addr(), 24).Masked()
	}
	wait, ok := s.rates.unknown.Delay(network, time.Now(), unknownWaitMax)
	switch {
	case !ok && accepted == 0:
		return reply.UnknownRate.Reply()
	case !ok:
		wait = unknownWaitMax
	}
	if wait > 0 {
		s.stats.countLimit(reply.UnknownRate.Limit)
		c.Place.SetServing(false) // so that clients cannot keep others out by naming unknown recipients
		s.waitFor(wait)
		c.Place.SetServing(true)
	}
	return err
}
