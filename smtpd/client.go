package smtpd

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"net"
	"net/netip"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/users"
	"mailraft/smtpd/wire"
)

// client holds the state of one connection that outlives individual messages.
// identifyClient creates it as soon as the client's real address is known,
// which may be after a load balancer's PROXY header. It's stored in
// wire.Conn.Owner, where it's available to the callbacks that package wire
// invokes on greeting, rejection and disconnect.
type client struct {
	listener    *Listener
	ip          netip.Addr // zero if the client has no IP address
	sessionID   string     // for logs and Received headers
	ipText      string     // ip formatted for Received headers: "192.0.2.1" or "IPv6:…"
	connectedAt time.Time
	envelope    *mail.Envelope // current transaction's envelope, or nil

	loggedExcess bool // reply.TooManyRecipients has been logged for the current transaction

	user          *users.User // nil until the client authenticates
	authMechanism string      // SASL mechanism of the latest AUTH command, such as "PLAIN"
	authFailures  int         // failed logins on this connection

	certName string // name in the client certificate, if that grants relay access

	application          directory.Application // zero unless it's declared
	isTrustedApplication bool                  // it's declared, and the client may relay
	usedConnectionRate   bool                  // the connection counts toward Limits.ConnectionRate

	limitKey       netip.Prefix // what per-client limits are counted by: the IPv4 address or IPv6 /64
	exempt         bool         // per-client limits don't apply; see Limits.Exempt
	inRelayNetwork bool         // in the listener's RelayNetworks
	counted        bool         // included in Server.connsPerClient, so must be subtracted on close
	greeted        bool         // got a 220 greeting, so included in Server.greetedConns
	messages       int          // transactions started
}

// greetClient decides how to greet a client. It returns nil for the normal 220
// greeting, or the rejection to send instead.
func (s *Server) greetClient(c *wire.Conn) *mail.Reply {
	cl := clientOf(c)
	s.log.Debug("connected", "session", cl.sessionID, "remote", cl.ipText,
		"role", cl.listener.Role.String(), "tls", c.TLS() != nil)
	if err := s.checkReady(); err != nil {
		return s.replyFor("connect", cl, err)
	}
	if s.cfg.RefusesSessions != nil && s.cfg.RefusesSessions() {
		return s.replyFor("connect", cl, reply.NotAccepting.Reply())
	}
	cl.greeted = true
	s.mu.Lock()
	defer s.mu.Unlock()
	s.greetedConns++
	return nil
}

// connectionClosed releases a connection's slot and updates the connection
// counts. It's called once for each accepted connection.
func (s *Server) connectionClosed(c *wire.Conn) {
	c.Slot.Release()
	cl := clientOf(c)
	if cl == nil {
		return
	}
	s.log.Debug("disconnected", "session", cl.sessionID, "remote", cl.ipText, "took_ms", time.Since(cl.connectedAt).Milliseconds())

	s.mu.Lock()
	defer s.mu.Unlock()
	if cl.counted {
		s.connsPerClient[cl.limitKey]--
		if s.connsPerClient[cl.limitKey] <= 0 {
			delete(s.connsPerClient, cl.limitKey)
		}
	}
	if cl.greeted {
		s.greetedConns--
		// Drain may be waiting for the count to reach zero.
		await.Signal(s.clientLeft)
	}
}

// clientOf returns c's client, or nil if identifyClient hasn't run yet.
func clientOf(c *wire.Conn) *client {
	cl, _ := c.Owner.(*client)
	return cl
}

// checkReady returns an error if the server is draining before a shutdown, or
// if the Gate reports that this member can't currently accept mail.
func (s *Server) checkReady() error {
	if s.draining.Err() != nil {
		return reply.ClosingSessions.Reply()
	}
	return s.cfg.Gate.Ready()
}

// maxLoggedCommand is how many bytes of a rejected command are logged.
const maxLoggedCommand = 512

// maxRecordedPath is how many bytes of a rejected address are recorded. It's
// the path length limit from RFC 5321 §4.5.3.1.3.
const maxRecordedPath = 256

// recordRejection counts and logs a 4xx or 5xx reply, including those generated
// by go-smtp. line is the reply as sent to the client, and stage is the point
// in the session, such as "connect" or "rcpt".
func (s *Server) recordRejection(c *wire.Conn, stage string, code int, line string) {
	s.stats.countRejection(stage, code)
	// We only have the reply's text, so look it up in the table of replies to
	// see whether it enforces a limit, such as recipients-max.
	e, ok := reply.Find(line)
	if ok && e.Limit != "" {
		s.stats.countLimit(e.Limit)
	}

	cl := clientOf(c)
	if cl != nil {
		s.reportRejection(cl, stage, c.Command(), line)
	}
	if cl != nil && cl.application.Name != "" {
		s.stats.countRejectedApplication(cl.application.Name)
	}

	// Excess recipients count toward neither Limits.MaxErrors nor
	// Limits.RecipientRate, so logging each one would let a client flood the log.
	if cl != nil && e == reply.TooManyRecipients {
		if cl.loggedExcess {
			return
		}
		cl.loggedExcess = true
	}

	args := []any{"stage", stage, "reply", line, "command", mail.CleanText(c.Command(), maxLoggedCommand)}
	if cl != nil {
		args = append(args, "session", cl.sessionID, "remote", cl.ipText, "sender", cl.sender())
	}
	if cl != nil && cl.inRelayNetwork && !c.IsLenient && isCarelessness(c, stage, e) {
		args = append(args, "hint", "to accept such mail from a device, set lenient-relay-networks = true in its [[smtp.listener]]")
	}
	s.log.Info("rejected", args...)

	if e == reply.UnexpectedHandshake {
		s.handshakeFailed(c, c.LocalAddr(), errors.New(e.Text))
	}
}

// isCarelessness reports whether Listener.Lenient could have prevented rejection e.
func isCarelessness(c *wire.Conn, stage string, e *reply.Entry) bool {
	switch e {
	case reply.EarlyTalker, reply.Unsynchronized, reply.CommandFraming:
		return true
	case reply.EHLORequired:
		return stage == wire.StageMail
	case reply.MessageTimeout, reply.ConnectionLost:
		return c.SawLenientEnd && !c.IsForwarded
	}
	return false
}

// reportRejection passes the client's details and as much of the envelope as we
// know to Config.Rejected, so that administrators can search for rejected mail.
func (s *Server) reportRejection(cl *client, stage, command, line string) {
	var env mail.Envelope
	if cl.envelope != nil {
		env.ReversePath, env.Recipients = cl.sender(), cl.envelope.Recipients
	}
	// If a MAIL or RCPT command was rejected, its address never made it into
	// the envelope, so take it from the command line.
	path, _, ok := wire.SplitCommand(command)
	path = mail.CleanText(path, maxRecordedPath) // may be arbitrary text rather than a valid address
	switch {
	case ok && stage == wire.StageMail:
		env.ReversePath = path
	case ok && stage == wire.StageRcpt:
		env.Recipients = []string{path}
	case stage == wire.StageRcpt:
		env.Recipients = nil // the earlier recipients are still accepted
	}
	application := cl.applicationName(cl.userName() != "" || cl.inRelayNetwork)
	s.cfg.Rejected(mail.Trace{Address: cl.ipText, Session: cl.sessionID, User: cl.userName(), Application: application}, env, line)
}

// sender returns the current transaction's envelope sender as the client gave
// it, or "" outside a transaction.
func (cl *client) sender() string {
	if cl.envelope == nil {
		return ""
	}
	return cl.envelope.OriginalSender()
}

// newSessionID returns 16 random hexadecimal digits.
func newSessionID() string {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never returns an error
	return hex.EncodeToString(b[:])
}

// ipAddress returns addr's IP address without the port or zone, or the zero
// value if it has none.
func ipAddress(addr net.Addr) netip.Addr {
	ap, _ := netip.ParseAddrPort(addr.String())
	return ap.Addr().Unmap().WithZone("")
}

// portOf returns addr's port, or 0 if it has none.
func portOf(addr net.Addr) uint16 {
	ap, _ := netip.ParseAddrPort(addr.String())
	return ap.Port()
}

// traceAddress formats a client's IP address for a Received header (RFC 5321 §4.1.3).
func traceAddress(a netip.Addr) string {
	switch {
	case !a.IsValid():
		return "unknown"
	case a.Is6():
		return "IPv6:" + a.String()
	}
	return a.String()
}
