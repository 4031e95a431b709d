package smtpd

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"mailraft/internal/mail"
	"mailraft/smtpd/milter"
	"mailraft/smtpd/wire"
)

// Listener configures a port: its purpose, and the rights of its clients. One Server serves
// several ports with different rules, such as port 25 for strangers and port 587 for our users.
type Listener struct {
	Role Role
	TLS  TLSPolicy

	// Milters are the mail filters that check each message, in this order.
	Milters []*milter.Filter

	// Certificate returns the TLS configuration for the next connection. It may be nil
	// only if TLS is TLSOff. While it returns nil, TLS is not available.
	Certificate func() *tls.Config

	// RelayNetworks are networks whose clients may send to domains that are not ours.
	// A stranger in one of these networks could use the server as an open relay.
	RelayNetworks []netip.Prefix

	// RelayClient reports whether the certificate of a client allows it to relay, and the
	// name of that client. It may be nil.
	RelayClient func(tls.ConnectionState) (name string, ok bool)

	Auth AuthPolicy
	// SenderCheck restricts users to their own sender addresses.
	SenderCheck bool
	// ProxyFrom are the networks of front ends and load balancers. Each connection from them must
	// begin with a PROXY header, version 1 or 2. Other connections must not.
	ProxyFrom []netip.Prefix
}

// Role is the purpose of a listener.
type Role int

// The roles.
const (
	MX         Role = iota // port 25: mail for our domains, from anyone
	Submission             // ports 587 and 465 (RFC 6409, RFC 8314): mail from our users
	Internal               // mail from our own servers
)

var roles = []string{"mx", "submission", "internal"}

// String returns the role as in the configuration, such as mx.
func (r Role) String() string { return roles[r] }

// UnmarshalText implements encoding.TextUnmarshaler.
func (r *Role) UnmarshalText(b []byte) error {
	return parseChoice(r, b, roles, "a role; must be mx, submission or internal")
}

// TLSPolicy says whether clients can or must use TLS. The lowest version is TLS 1.2.
type TLSPolicy int

// The policies.
const (
	TLSOff      TLSPolicy = iota // STARTTLS is not offered
	TLSMay                       // STARTTLS is offered
	TLSRequired                  // mail is rejected before STARTTLS (RFC 3207 §4)
	TLSImplicit                  // connections begin with TLS (RFC 8314 §3)
)

var tlsPolicies = []string{"off", "may", "required", "implicit"}

// String returns the policy as in the configuration, such as may.
func (p TLSPolicy) String() string { return tlsPolicies[p] }

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *TLSPolicy) UnmarshalText(b []byte) error {
	return parseChoice(p, b, tlsPolicies, "a TLS policy; must be off, may, required or implicit")
}

// parseChoice sets v to the position of text in names. The error for any other text ends with want.
func parseChoice[T ~int](v *T, text []byte, names []string, want string) error {
	i := slices.Index(names, string(text))
	if i < 0 {
		return fmt.Errorf("%q is not %s", text, want)
	}
	*v = T(i)
	return nil
}

// mayRelay reports whether the client may send to domains that are not ours. If the client's
// certificate is the reason, mayRelay stores its name in cl.certificate, and lets the
// connection count as one of our own in the limit on open connections.
func (cl *client) mayRelay(c *wire.Conn) bool {
	if cl.user != nil {
		return true
	}
	if state := c.TLS(); cl.listener.RelayClient != nil && state != nil {
		if name, ok := cl.listener.RelayClient(*state); ok {
			cl.certificate = name
			c.Place.SetKnown()
			return true
		}
	}
	return containsAddr(cl.listener.RelayNetworks, c.RemoteAddr())
}

// containsAddr reports whether addr is an IP address in one of the networks.
func containsAddr(networks []netip.Prefix, addr net.Addr) bool {
	a := ipAddress(addr) // no network contains the zero address
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
}

// Serve accepts connections from l until Close is called, and applies the rules of port.
func (s *Server) Serve(l net.Listener, port Listener) error {
	if !s.beginServing() {
		l.Close()
		return net.ErrClosed
	}
	defer s.serving.Done()
	context.AfterFunc(s.ctx, func() { l.Close() })
	err := s.smtp.Serve(s.wireConfig(port, l.Addr()).Listen(l, port.TLS == TLSImplicit))
	if s.ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("serve SMTP on %s: %w", l.Addr(), err)
}

// wireConfig returns the configuration for the connections of a listener.
func (s *Server) wireConfig(port Listener, local net.Addr) wire.Config {
	limits := &s.cfg.Limits
	cfg := wire.Config{
		Domain:          s.cfg.Hostname,
		DefaultDomain:   s.cfg.DefaultDomain,
		ASCII:           s.cfg.ASCII,
		SizeMax:         s.cfg.SizeMax,
		Draining:        s.draining,
		Closing:         s.ctx,
		TLSRequired:     port.TLS == TLSRequired,
		Timeouts:        limits.Times,
		RateMin:         limits.RateMin,
		ErrorsMax:       limits.Errors,
		CommandsMax:     limits.Commands,
		EarlyTalkers:    limits.EarlyTalkers,
		GreetDelay:      s.greetDelay,
		ProxyFrom:       func(addr net.Addr) bool { return containsAddr(port.ProxyFrom, addr) },
		ProxyFailed:     s.proxyFailed,
		MayForward:      func(addr net.Addr) bool { return containsAddr(port.RelayNetworks, addr) },
		HandshakeFailed: func(c *wire.Conn, err error) { s.handshakeFailed(c, local, err) },
		Admit:           func(c *wire.Conn) *mail.Reply { return s.admitConnection(c, &port) },
		Identify:        func(c *wire.Conn) *mail.Reply { return s.identifyClient(c, &port) },
		Greet:           s.greetClient,
		Refused:         s.recordRejection,
		Closed:          s.connectionClosed,
	}

	if port.TLS != TLSOff {
		cfg.TLS = port.Certificate
	}
	if port.Auth != AuthOff {
		cfg.Mechanisms, cfg.Auth = mechanisms, s.newExchange
	}
	return cfg
}
