package smtpd

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/wire"
)

// Limits keep a few clients from using up the server's connections and memory, and from
// probing for valid addresses. This file checks them in the order of a session: at the
// connection, at MAIL and at RCPT.
//
// Package ingress has the defaults. A negative number means no limit, except for the fields that
// are marked "required": these must have a limit.
type Limits struct {
	Sessions   int // open connections; required
	Commands   int // commands that do not advance a message
	Errors     int // rejected commands since the last accepted message
	Recipients int // recipients of a message; required
	Hops       int // Received fields, to stop mail loops; required
	OwnHops    int // Received fields that servers of our own cluster wrote; required

	// Limits for one client, which is an IPv4 address or an IPv6 /64 network.

	SessionsPerClient int        // open connections
	Messages          int        // messages in one session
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

	RateMin int64 // lowest average speed of a message, in bytes per second
	Times   wire.Timeouts
}

// rates limit how fast each client can connect, start messages, add recipients, and name
// recipients that do not exist.
type rates struct{ connections, messages, recipients, unknown *limit.Limiter }

func newRates(l Limits) rates {
	return rates{
		connections: limit.New(l.ConnectionRate),
		messages:    limit.New(l.MessageRate),
		recipients:  limit.New(l.RecipientRate),
		unknown:     limit.New(l.UnknownRate),
	}
}

// customerNetwork returns the network that one customer of a provider may have: an IPv4 /24 or
// an IPv6 /48.
func customerNetwork(addr netip.Addr) netip.Prefix { return networkOf(addr, 24, 48) }

// clientNetwork returns the network to which the limits for one client apply. For IPv6
// this is a /64, because a single host usually has all its addresses.
func clientNetwork(addr netip.Addr) netip.Prefix { return networkOf(addr, 32, 64) }

// networkOf returns the network of a given size that contains a. It is zero if a is zero.
func networkOf(a netip.Addr, bitsIPv4, bitsIPv6 int) netip.Prefix {
	if a.Is6() {
		return netip.PrefixFrom(a, bitsIPv6).Masked()
	}
	return netip.PrefixFrom(a, bitsIPv4).Masked()
}

// isKnown reports whether a client is known, which means that it may use the share of
// Limits.Sessions that is reserved for our own users and servers. All other clients are
// strangers. Known are exempt and relay networks, and every client of a port other than the MX port,
// even before it has authenticated. That is safe, because a client that sends no mail can
// always be disconnected to make room for another client.
func (s *Server) isKnown(addr net.Addr, listener *Listener) bool {
	return listener.Role != MX || containsAddr(s.cfg.Limits.Exempt, addr) || containsAddr(listener.RelayNetworks, addr)
}

// admitConnection returns the reply for a connection that exceeds the total limit, or
// nil. It is called before anything else is done for a connection. Load balancers count as
// known until they have told the address of the client.
func (s *Server) admitConnection(c *wire.Conn, listener *Listener) *mail.Reply {
	known := s.isKnown(c.RemoteAddr(), listener) || containsAddr(listener.ProxyFrom, c.RemoteAddr())
	if !s.reservePlace(c, known) {
		return s.rejectConnection(c.RemoteAddr(), reply.Busy)
	}
	s.stats.increment(&s.stats.Connections)
	return nil
}

// reservePlace gives the connection a place, which is the right to be one of the
// Limits.Sessions open connections. If no place is free, the connection that wastes the most
// time loses its place. reservePlace returns false if no place can be taken.
func (s *Server) reservePlace(c *wire.Conn, known bool) bool {
	c.Place.Leave()
	c.Place = s.places.Enter(known, c.Revoke)
	if !known {
		c.Place.SetNetwork(customerNetwork(ipAddress(c.RemoteAddr())))
	}
	return c.Place != nil
}

// identifyClient is called when the address of the client is known. It returns the reply
// if the client exceeds one of its limits, or nil.
func (s *Server) identifyClient(c *wire.Conn, listener *Listener) *mail.Reply {
	addr := c.RemoteAddr()
	ip := ipAddress(addr)
	cl := &client{
		ip:       ip,
		listener: listener,
		session:  newSessionID(),
		address:  traceAddress(ip),
		since:    time.Now(),
		network:  clientNetwork(ip),
		exempt:   !ip.IsValid() || containsAddr(s.cfg.Limits.Exempt, addr), // without an address, nothing can be counted
	}
	c.Owner = cl

	// A stranger behind a load balancer was admitted as known, and now needs an ordinary place.
	wronglyKnown := c.Place.IsKnown() && !s.isKnown(addr, listener)
	if wronglyKnown && !s.reservePlace(c, false) {
		return s.rejectConnection(addr, reply.Busy)
	}

	if cl.exempt {
		return nil
	}
	if !s.rates.connections.Allow(cl.network, cl.since) {
		return s.rejectConnection(addr, reply.ConnectionRate)
	}

	s.mu.Lock()
	tooMany := s.cfg.Limits.SessionsPerClient > 0 && s.perClient[cl.network] >= s.cfg.Limits.SessionsPerClient
	if !tooMany {
		cl.counted = true
		s.perClient[cl.network]++
	}
	s.mu.Unlock()
	if tooMany {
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
	s.stats.increment(&s.stats.ProxyErrors)
	s.log.Warn("closed a connection without a valid PROXY header; check the listener's proxy-from setting",
		"remote", from.String(), "error", err)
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

// Most of the memory of a session is used by its recipients: a thousand of them use half a
// megabyte. So their total is limited. The limit does not apply to the first 100 recipients of
// a message, which every server must accept (RFC 5321 §4.5.3.1.8).
const (
	recipientsGuaranteed = 100      // in each transaction
	recipientsMemory     = 64 << 20 // bytes, for all sessions
	recipientCost        = 200      // bytes, without the texts
)

// reserveMemory reserves memory for the latest RCPT command of a transaction. textBytes is the
// size of its strings. A repeated recipient counts again, because go-smtp stores it
// again.
func (s *Server) reserveMemory(tx *transaction, textBytes int) error {
	cost := int64(recipientCost + textBytes)
	if tx.rcptCount > recipientsGuaranteed && s.recipientBytes.Load()+cost > recipientsMemory {
		return reply.TooManyRecipients.Reply()
	}
	tx.memory += cost
	s.recipientBytes.Add(cost)
	return nil
}

// checkRecipientRate counts a recipient. It returns an error if the client adds
// recipients too fast.
func (s *Server) checkRecipientRate(cl *client) error {
	if !cl.exempt && !s.rates.recipients.Allow(cl.network, time.Now()) {
		return reply.RecipientRate.Reply()
	}
	return nil
}

// unknownWaitMax is the longest delay of a reply to RCPT, see slowUnknown.
const unknownWaitMax = 30 * time.Second

// slowUnknown delays the reply to RCPT if the client's network has named too many recipients that
// do not exist, so that a stranger cannot quickly find out the names of a domain by trying them.
// Recipients that exist wait too, because a quick reply would give them away. err is the rejection
// of the recipient or nil, and accepted is the number of recipients that the transaction has so far.
//
// If the delay would be too long, slowUnknown returns a reply that closes the connection. But if
// the transaction has an accepted recipient, it waits for the longest delay instead: the network
// may belong to a large provider, and its other customers must be able to send their mail.
//
// The limit does not apply to clients that may relay, because they include gateways that
// send the mail of many senders.
func (s *Server) slowUnknown(c *wire.Conn, cl *client, accepted int, err error) error {
	network := networkOf(cl.ip, 24, 64)
	wait := s.rates.unknown.Backlog(network, time.Now()) // for a recipient that exists
	r, isReply := errors.AsType[*mail.Reply](err)
	isUnknown := isReply && r.Enhanced == reply.NoMailbox.Enhanced
	isLimited := isUnknown || wait > 0
	if !isLimited || cl.exempt || cl.mayRelay(c) {
		return err
	}

	if isUnknown {
		switch turn, ok := s.rates.unknown.Delay(network, time.Now(), unknownWaitMax); {
		case ok:
			wait = turn
		case accepted == 0:
			err = reply.UnknownRate.Reply()
		default:
			wait = unknownWaitMax
		}
	}

	if wait > 0 {
		s.stats.countLimit(reply.UnknownRate.Limit)
		// The connection may lose its place during the delay. Otherwise clients could fill all
		// places by naming unknown recipients.
		c.Place.SetServing(false)
		await.Sleep(s.ctx, wait)
		c.Place.SetServing(true)
	}
	return err
}
