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

// Listener defines the policy for one port. A Server can serve several ports
// with different policies, such as port 25 for the internet and port 587 for
// our own users.
type Listener struct {
	Role Role
	TLS  TLSPolicy

	// Milters are the mail filters to run on each message, in order.
	Milters []*milter.Filter

	// Certificate returns the TLS configuration for a new connection, or nil if
	// TLS is currently unavailable. It's required unless TLS is TLSOff.
	Certificate func() *tls.Config

	// RelayNetworks lists networks whose clients may relay to other domains
	// without authenticating, and may use XFORWARD. Including an untrusted host
	// makes the server an open relay for it.
	RelayNetworks []netip.Prefix
	// Lenient relaxes the protocol for clients in RelayNetworks; see [wire.Conn.IsLenient].
	Lenient bool

	// RelayClient reports whether a client's TLS certificate allows it to
	// relay, and if so returns the client's name. It may be nil.
	RelayClient func(tls.ConnectionState) (name string, ok bool)

	Auth AuthPolicy
	// SenderCheck restricts authenticated users to their own sender addresses,
	// in both the envelope and the header.
	SenderCheck bool
	// RewriteSender, if set, replaces the envelope sender and From address of
	// submitted mail, after SenderCheck and before the milters. It must be a
	// valid ASCII address.
	RewriteSender string
	// ProxyFrom lists the networks of load balancers and other proxies, such as
	// mailraft's frontends. Connections from these networks must start with a
	// PROXY protocol header (version 1 or 2) that gives the real client's
	// address, and all other connections must not.
	ProxyFrom []netip.Prefix
}

// Role specifies what a listener is used for. Clients of any role but MX may
// use the connection slots reserved for our own users and servers. The role
// grants nothing else; relaying, TLS and authentication depend on Listener's
// other fields.
type Role int

// Listener roles.
const (
	MX         Role = iota // port 25: mail for our domains, from anyone
	Submission             // ports 587 and 465 (RFC 6409, RFC 8314): mail from our users
	Internal               // mail from our own servers
)

var roles = []string{"mx", "submission", "internal"}

// String returns the role's name in the configuration file, such as "mx".
func (r Role) String() string { return roles[r] }

// UnmarshalText implements encoding.TextUnmarshaler.
func (r *Role) UnmarshalText(b []byte) error {
	return parseChoice(r, b, roles, "a role; must be mx, submission or internal")
}

// TLSPolicy specifies whether a listener offers or requires TLS. The minimum
// version is TLS 1.2.
type TLSPolicy int

// TLS policies.
const (
	TLSOff      TLSPolicy = iota // STARTTLS is not offered
	TLSMay                       // STARTTLS is optional
	TLSRequired                  // mail is rejected until the client uses STARTTLS (RFC 3207 §4)
	TLSImplicit                  // connections start with a TLS handshake (RFC 8314 §3)
)

var tlsPolicies = []string{"off", "may", "required", "implicit"}

// String returns the policy's name in the configuration file, such as "may".
func (p TLSPolicy) String() string { return tlsPolicies[p] }

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *TLSPolicy) UnmarshalText(b []byte) error {
	return parseChoice(p, b, tlsPolicies, "a TLS policy; must be off, may, required or implicit")
}

// parseChoice sets *v to the index of text in names. If text isn't listed, it
// returns an error that uses want to describe the valid values.
func parseChoice[T ~int](v *T, text []byte, names []string, want string) error {
	i := slices.Index(names, string(text))
	if i < 0 {
		return fmt.Errorf("%q is not %s", text, want)
	}
	*v = T(i)
	return nil
}

// mayRelay reports whether the client may send mail to other domains, because
// it has logged in, has an authorized TLS certificate, or is in RelayNetworks.
//
// For a certificate, mayRelay has two side effects. It saves the client's name
// in cl.certName, and marks the connection as a known client.
func (cl *client) mayRelay(c *wire.Conn) bool {
	if cl.user != nil {
		return true
	}
	cl.certName = "" // the certificate may have expired since the last call
	if state := c.TLS(); cl.listener.RelayClient != nil && state != nil {
		if name, ok := cl.listener.RelayClient(*state); ok {
			cl.certName = name
			c.Slot.SetKnown()
			return true
		}
	}
	return containsAddr(cl.listener.RelayNetworks, c.RemoteAddr())
}

func containsAddr(networks []netip.Prefix, addr net.Addr) bool {
	a := ipAddress(addr) // zero for a non-IP address, which matches nothing
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
}

// Serve accepts connections on l and handles them according to port's policy.
// It blocks until [Server.Close] is called and then returns nil, unless l fails
// first. If the server is already closed, it closes l and returns
// net.ErrClosed.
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

// wireConfig translates a listener's policy and the server's limits into a
// wire.Config. local is the listening address, for logs.
func (s *Server) wireConfig(port Listener, local net.Addr) wire.Config {
	limits := &s.cfg.Limits
	cfg := wire.Config{
		Domain:            s.cfg.Hostname,
		DefaultDomain:     s.cfg.DefaultDomain,
		DisableSMTPUTF8:   s.cfg.DisableSMTPUTF8,
		MaxSize:           s.cfg.MaxSize,
		Draining:          s.draining,
		Closing:           s.ctx,
		TLSRequired:       port.TLS == TLSRequired,
		Timeouts:          limits.Timeouts,
		MinRate:           limits.MinRate,
		MaxErrors:         limits.MaxErrors,
		MaxCommands:       limits.MaxCommands,
		AllowEarlyTalkers: limits.AllowEarlyTalkers,
		GreetDelay:        s.greetDelay,
		ProxyFrom:         func(addr net.Addr) bool { return containsAddr(port.ProxyFrom, addr) },
		ProxyFailed:       s.proxyFailed,
		MayForward:        func(addr net.Addr) bool { return containsAddr(port.RelayNetworks, addr) },
		MayRelay:          func(c *wire.Conn) bool { return clientOf(c).mayRelay(c) },
		HandshakeFailed:   func(c *wire.Conn, err error) { s.handshakeFailed(c, local, err) },
		Admit:             func(c *wire.Conn) *mail.Reply { return s.admitConnection(c, &port) },
		Identify:          func(c *wire.Conn) *mail.Reply { return s.identifyClient(c, &port) },
		Greet:             s.greetClient,
		Rejected:          s.recordRejection,
		Closed:            s.connectionClosed,
	}

	if port.TLS != TLSOff {
		cfg.TLS = port.Certificate
	}
	if port.Auth != AuthOff {
		cfg.Mechanisms, cfg.Auth = mechanisms, s.newSASLServer
	}
	return cfg
}
