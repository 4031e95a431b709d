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

// Limits keeps abusive clients from exhausting the server's connections and
// memory, or harvesting valid addresses. The limits are checked on connect, at
// MAIL and at RCPT.
//
// Each connection holds one of MaxSessions slots. Some are reserved for known
// clients, meaning our own users and servers, and all other clients are
// untrusted. When there's no free slot, a new connection evicts an idle or slow
// one, or is rejected if none can be evicted.
//
// Package ingress replaces zero counts with defaults. A negative count or a
// zero rate means no limit, but fields marked "required" must be positive.
// Package wire enforces MaxCommands, MaxErrors, MinRate and Timeouts.
type Limits struct {
	MaxSessions   int // concurrent connections; required
	MaxCommands   int // commands that don't make progress on a message, such as NOOP
	MaxErrors     int // rejected commands since the last accepted message
	MaxRecipients int // recipients per message; required
	MaxHops       int // Received fields, for loop detection; required
	MaxOwnHops    int // Received fields added by cluster members; required

	// The following limits apply per client, meaning an IPv4 address or an IPv6 /64.
	// Most don't apply in a listener's RelayNetworks; see client.isRateLimited.

	SessionsPerClient  int // concurrent connections
	MessagesPerSession int // transactions per connection
	ConnectionRate     limit.Rate
	MessageRate        limit.Rate
	RecipientRate      limit.Rate
	// UnknownRecipientRate limits attempts to send to nonexistent recipients.
	// It applies per IPv4 /24 or IPv6 /64.
	UnknownRecipientRate limit.Rate

	// Exempt lists networks that aren't subject to GreetDelay or the per-client limits.
	Exempt []netip.Prefix

	// GreetDelay is how long to wait before sending the greeting. A client that
	// talks during this time is rejected. If it's zero, we only reject clients
	// whose input has already arrived when the greeting is ready.
	GreetDelay time.Duration
	// AllowEarlyTalkers lets clients send without waiting for the greeting or
	// the EHLO reply.
	AllowEarlyTalkers bool

	MinRate  int64 // minimum average transfer rate for a message, in bytes per second
	Timeouts wire.Timeouts
}

// rates holds the rate limiters that enforce the corresponding fields of Limits.
type rates struct{ connections, messages, recipients, unknownRecipients *limit.Limiter }

func newRates(l Limits) rates {
	return rates{
		connections:       limit.New(l.ConnectionRate),
		messages:          limit.New(l.MessageRate),
		recipients:        limit.New(l.RecipientRate),
		unknownRecipients: limit.New(l.UnknownRecipientRate),
	}
}

// surroundingNetwork returns the block around addr that an ISP might assign to a
// single customer: an IPv4 /24 or IPv6 /48.
func surroundingNetwork(addr netip.Addr) netip.Prefix { return networkOf(addr, 24, 48) }

// clientNetwork returns the key for per-client limits: an IPv4 address or an
// IPv6 /64. A single host usually controls a whole /64.
func clientNetwork(addr netip.Addr) netip.Prefix { return networkOf(addr, 32, 64) }

// networkOf masks a to the prefix length for its address family. It returns the
// zero Prefix if a is zero.
func networkOf(a netip.Addr, bitsIPv4, bitsIPv6 int) netip.Prefix {
	if a.Is6() {
		return netip.PrefixFrom(a, bitsIPv6).Masked()
	}
	return netip.PrefixFrom(a, bitsIPv4).Masked()
}

// isKnown reports whether a client may use the reserved connection slots.
// That's true for exempt networks, relay networks, and any client of a
// submission or internal listener.
//
// It's safe to include those listeners' clients before they authenticate,
// because a client that isn't sending mail can always be evicted to free its
// slot.
func (s *Server) isKnown(addr net.Addr, listener *Listener) bool {
	return listener.Role != MX || containsAddr(s.cfg.Limits.Exempt, addr) || containsAddr(listener.RelayNetworks, addr)
}

// admitConnection enforces Limits.MaxSessions, and is the first check on a new
// connection. It returns nil or the rejection to send. A load balancer's
// connection counts as known until the PROXY header reveals the real client.
func (s *Server) admitConnection(c *wire.Conn, listener *Listener) *mail.Reply {
	known := s.isKnown(c.RemoteAddr(), listener) || containsAddr(listener.ProxyFrom, c.RemoteAddr())
	if !s.acquireSlot(c, known) {
		return s.rejectConnection(c.RemoteAddr(), reply.Busy)
	}
	s.stats.increment(&s.stats.Connections)
	return nil
}

// acquireSlot assigns c one of the Limits.MaxSessions connection slots,
// releasing any that it already holds. If known is true, c may use a reserved
// slot. If none is free, the connection that has wasted the most time by
// sitting idle or sending slowly is evicted through its Revoke method (see
// limit.Slots). acquireSlot returns false if no slot can be freed. c.Slot is
// then nil, but its methods are still safe to call.
func (s *Server) acquireSlot(c *wire.Conn, known bool) bool {
	c.Slot.Release()
	c.Slot = s.slots.Acquire(known, c.Revoke)
	if !known {
		// A slow connection is evicted sooner if its network holds many slots.
		c.Slot.SetNetwork(surroundingNetwork(ipAddress(c.RemoteAddr())))
	}
	return c.Slot != nil
}

// identifyClient creates c's client, which clientOf returns from then on, and
// enforces the per-client connection limits. It's called once we have the
// client's real address, which behind a load balancer is after the PROXY
// header. It returns nil or the rejection to send.
func (s *Server) identifyClient(c *wire.Conn, listener *Listener) *mail.Reply {
	addr := c.RemoteAddr()
	ip := ipAddress(addr)
	cl := &client{
		ip:             ip,
		listener:       listener,
		sessionID:      newSessionID(),
		ipText:         traceAddress(ip),
		connectedAt:    time.Now(),
		limitKey:       clientNetwork(ip),
		exempt:         !ip.IsValid() || containsAddr(s.cfg.Limits.Exempt, addr), // per-client limits need an address
		inRelayNetwork: containsAddr(listener.RelayNetworks, addr),
	}
	c.Owner = cl
	c.IsLenient = cl.inRelayNetwork && listener.Lenient

	// A connection from a load balancer is admitted as known. If the real
	// client turns out to be untrusted, it has to switch to an unreserved slot.
	wronglyKnown := c.Slot.IsKnown() && !s.isKnown(addr, listener)
	if wronglyKnown && !s.acquireSlot(c, false) {
		return s.rejectConnection(addr, reply.Busy)
	}

	if cl.exempt {
		return nil
	}
	cl.usedConnectionRate = cl.isRateLimited()
	if cl.usedConnectionRate && !s.rates.connections.Allow(cl.limitKey, cl.connectedAt) {
		s.limitedLogins.recordRefusal(cl)
		return s.rejectConnection(addr, reply.ConnectionRate)
	}

	s.mu.Lock()
	tooMany := s.cfg.Limits.SessionsPerClient > 0 && s.connsPerClient[cl.limitKey] >= s.cfg.Limits.SessionsPerClient
	if !tooMany {
		// connectionClosed decrements the count again.
		cl.counted = true
		s.connsPerClient[cl.limitKey]++
	}
	s.mu.Unlock()
	if tooMany {
		return s.rejectConnection(addr, reply.BusyClient)
	}
	return nil
}

// isRateLimited reports whether Limits.MessagesPerSession and the connection,
// message and recipient rates apply to the client. They don't in a relay
// network, because most applications never retry. A login brings them back,
// since they limit the damage from a stolen password, unless an administrator has
// declared the application.
func (cl *client) isRateLimited() bool {
	return !cl.exempt && !cl.isTrustedApplication && (!cl.inRelayNetwork || cl.user != nil)
}

// rejectConnection counts and logs a rejected connection, and returns the reply
// to send in place of the greeting.
func (s *Server) rejectConnection(addr net.Addr, e *reply.Entry) *mail.Reply {
	r := e.Reply()
	s.stats.countRejection("connect", r.Code)
	s.stats.countLimit(e.Limit)
	s.log.Info("rejected", "stage", "connect", "remote", addr.String(), "reply", r.String())
	return r
}

// proxyFailed counts and logs a missing or invalid PROXY header. Connections
// that close without sending anything are health checks, and are ignored.
func (s *Server) proxyFailed(from net.Addr, err error) {
	if err == io.EOF {
		return
	}
	s.stats.increment(&s.stats.ProxyErrors)
	s.log.Warn("closed a connection without a valid PROXY header; check the listener's proxy-from setting",
		"remote", from.String(), "error", err)
}

// greetDelay returns how long to wait before greeting c. See Limits.GreetDelay.
func (s *Server) greetDelay(c *wire.Conn) time.Duration {
	if clientOf(c).exempt {
		return 0
	}
	return s.cfg.Limits.GreetDelay
}

// checkMessageLimits returns an error if the client has sent too many messages
// or is sending them too fast. The attempt counts toward the rate limit even if
// the transaction later fails.
func (s *Server) checkMessageLimits(cl *client) error {
	if !cl.isRateLimited() {
		return nil
	}
	if maxMessages := s.cfg.Limits.MessagesPerSession; maxMessages > 0 && cl.messages >= maxMessages {
		s.limitedLogins.recordRefusal(cl)
		return reply.TooManyMessages.Reply()
	}
	if !s.rates.messages.Allow(cl.limitKey, time.Now()) {
		s.limitedLogins.recordRefusal(cl)
		return reply.MessageRate.Reply()
	}
	return nil
}

// Recipients account for most of a session's memory, at about half a megabyte
// per thousand, so we cap the total across all sessions. A message's first 100
// recipients are always allowed, as RFC 5321 §4.5.3.1.8 requires.
const (
	guaranteedRecipients = 100      // per transaction
	maxRecipientMemory   = 64 << 20 // bytes, across all sessions
	recipientOverhead    = 200      // bytes per recipient, excluding its strings
)

// reserveMemory accounts for the memory used by tx's latest RCPT command until
// the session is reset, or returns an error if that would exceed the cap. The
// command is already included in tx.rcptCount, and its strings take up
// textBytes. Duplicate recipients count too, because go-smtp stores each one.
func (s *Server) reserveMemory(tx *transaction, textBytes int) error {
	cost := int64(recipientOverhead + textBytes)
	if tx.rcptCount > guaranteedRecipients && s.recipientBytes.Load()+cost > maxRecipientMemory {
		return reply.TooManyRecipients.Reply()
	}
	tx.memory += cost
	s.recipientBytes.Add(cost)
	return nil
}

// checkRecipientRate counts a recipient toward the client's rate limit, and
// returns an error if it's exceeded.
func (s *Server) checkRecipientRate(cl *client) error {
	if cl.isRateLimited() && !s.rates.recipients.Allow(cl.limitKey, time.Now()) {
		s.limitedLogins.recordRefusal(cl)
		return reply.RecipientRate.Reply()
	}
	return nil
}

// maxTarpitDelay is the longest that tarpitRecipient delays a reply.
const maxTarpitDelay = 30 * time.Second

// tarpitRecipient slows down directory harvesting by delaying RCPT replies once
// the client's network has tried too many unknown (nonexistent) recipients.
// Valid recipients are delayed too, since a quick reply would give them away.
//
// err is the result of checking the recipient, and accepted is the number of
// recipients in the transaction so far. After any delay, tarpitRecipient
// normally returns err unchanged.
//
// If an unknown recipient's delay would exceed maxTarpitDelay, it returns a
// reply that closes the connection instead. However, if the transaction already
// has a valid recipient, it just caps the delay, because the network may belong
// to a large provider whose other customers still need to get through.
//
// Clients that are allowed to relay aren't limited, as they include gateways
// that carry mail from many senders.
func (s *Server) tarpitRecipient(c *wire.Conn, cl *client, accepted int, err error) error {
	// Each unknown recipient takes a token from the bucket for the client's
	// IPv4 /24 or IPv6 /64, and waits if there is none. Other recipients don't
	// take a token, but wait until the network's earlier delays (its backlog)
	// are over.
	network := networkOf(cl.ip, 24, 64)
	wait := s.rates.unknownRecipients.Backlog(network, time.Now())
	r, isReply := errors.AsType[*mail.Reply](err)
	isNoMailbox := isReply && r.Enhanced == reply.NoMailbox.Enhanced
	isLimited := isNoMailbox || wait > 0
	if !isLimited || cl.exempt || cl.mayRelay(c) {
		return err
	}

	if isNoMailbox {
		switch delay, ok := s.rates.unknownRecipients.Delay(network, time.Now(), maxTarpitDelay); {
		case ok:
			wait = delay
		case accepted == 0:
			err = reply.UnknownRate.Reply()
		default:
			wait = maxTarpitDelay
		}
	}

	if wait > 0 {
		s.stats.countLimit(reply.UnknownRate.Limit)
		if evicted := c.Sleep(wait); evicted != nil {
			return evicted
		}
	}
	return err
}
