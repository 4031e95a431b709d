package smtpd

import (
	"crypto/rand"
	"encoding/hex"
	"net"
	"net/netip"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/users"
	"mailraft/smtpd/wire"
)

// client is what the server knows about the other end of a connection, across all its
// messages. It is stored in wire.Conn.Owner. This file has the callbacks with which package
// wire reports the life of a connection: the greeting, each rejection, and the end.
type client struct {
	listener *Listener
	ip       netip.Addr     // zero if the client has no IP address
	session  string         // session ID in logs and Received fields
	address  string         // as in Received fields: "192.0.2.1" or "IPv6:…"
	since    time.Time      // when it connected
	envelope *mail.Envelope // of the present transaction; nil if there is none

	user   *users.User // nil if the client has not authenticated
	method string      // AUTH mechanism
	denied int         // failed authentications

	certificate string // name in the certificate that allows the client to relay

	network  netip.Prefix // the limits for one client apply to this network
	exempt   bool         // the limits for one client do not apply
	counted  bool         // included in Server.perClient
	greeted  bool         // it has got the greeting 220, so it is included in Server.clients
	messages int          // number of transactions
}

// greetClient returns nil if the client can get the greeting 220, or the reply that it
// gets instead.
func (s *Server) greetClient(c *wire.Conn) *mail.Reply {
	cl := clientOf(c)
	s.log.Debug("connected", "session", cl.session, "remote", cl.address,
		"role", cl.listener.Role.String(), "tls", c.TLS() != nil)
	if err := s.checkReady(); err != nil {
		return s.replyFor("connect", cl, err)
	}
	cl.greeted = true
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clients++
	return nil
}

// connectionClosed removes a connection from all counts. It is called once for each
// accepted connection.
func (s *Server) connectionClosed(c *wire.Conn) {
	c.Place.Leave()
	cl := clientOf(c)
	if cl == nil {
		return
	}
	s.log.Debug("disconnected", "session", cl.session, "remote", cl.address, "took_ms", time.Since(cl.since).Milliseconds())

	s.mu.Lock()
	defer s.mu.Unlock()
	if cl.counted {
		s.perClient[cl.network]--
		if s.perClient[cl.network] <= 0 {
			delete(s.perClient, cl.network)
		}
	}
	if cl.greeted {
		s.clients--
		await.Signal(s.clientLeft)
	}
}

// clientOf returns the client of a connection, or nil if it is not known yet.
func clientOf(c *wire.Conn) *client {
	cl, _ := c.Owner.(*client)
	return cl
}

// checkReady returns an error if no transaction can start now.
func (s *Server) checkReady() error {
	if s.draining.Err() != nil {
		return reply.Stopping.Reply()
	}
	return s.cfg.Gate.Ready()
}

// commandMax is the number of bytes that are logged of a rejected command.
const commandMax = 512

// pathMax is the number of bytes that are recorded of a rejected address (RFC 5321 §4.5.3.1.3).
const pathMax = 256

// recordRejection counts and logs a reply with a code of 400 or above. It is called for
// all replies, including those of go-smtp.
func (s *Server) recordRejection(c *wire.Conn, stage string, code int, line string) {
	s.stats.countRejection(stage, code)
	if e, ok := reply.Find(line); ok && e.Limit != "" {
		s.stats.countLimit(e.Limit)
	}
	args := []any{"stage", stage, "reply", line, "command", mail.CleanText(c.Command(), commandMax)}
	if cl := clientOf(c); cl != nil {
		args = append(args, "session", cl.session, "remote", cl.address, "sender", cl.sender())
		s.reportRejection(cl, stage, c.Command(), line)
	}
	s.log.Info("rejected", args...)
}

// reportRejection calls Config.Rejected with the client and the known parts of its envelope,
// so that an administrator can search for rejected mail.
func (s *Server) reportRejection(cl *client, stage, command, line string) {
	var env mail.Envelope
	if cl.envelope != nil {
		env.ReversePath, env.Recipients = cl.envelope.ReversePath, cl.envelope.Recipients
	}
	path, _, ok := wire.SplitCommand(command)
	path = mail.CleanText(path, pathMax) // the path may have been rejected because it is not an address
	if ok && stage == wire.StageMail {
		env.ReversePath = path
	} else if ok && stage == wire.StageRcpt {
		env.Recipients = []string{path}
	}
	s.cfg.Rejected(mail.Trace{Address: cl.address, Session: cl.session, User: cl.userName()}, env, line)
}

// sender returns the reverse-path of the present transaction.
func (cl *client) sender() string {
	if cl.envelope == nil {
		return ""
	}
	return cl.envelope.ReversePath
}

// newSessionID returns 16 random hexadecimal digits.
func newSessionID() string {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never returns an error
	return hex.EncodeToString(b[:])
}

// ipAddress returns the IP address of a network address, without port and zone. It is zero if there is none.
func ipAddress(addr net.Addr) netip.Addr {
	ap, _ := netip.ParseAddrPort(addr.String())
	return ap.Addr().Unmap().WithZone("")
}

// portOf returns the port of a network address, or 0 if there is none.
func portOf(addr net.Addr) uint16 {
	ap, _ := netip.ParseAddrPort(addr.String())
	return ap.Port()
}

// traceAddress formats the address of a client for a Received field (RFC 5321 §4.1.3).
func traceAddress(a netip.Addr) string {
	switch {
	case !a.IsValid():
		return "unknown"
	case a.Is6():
		return "IPv6:" + a.String()
	}
	return a.String()
}
