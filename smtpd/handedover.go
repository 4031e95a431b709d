package smtpd

import (
	"math"
	"net"
	"net/netip"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/handover"
	"mailraft/smtpd/milter"
	"mailraft/smtpd/users"
	"mailraft/smtpd/wire"
)

// ServeHandedOver accepts connections from front ends until Close is called. A front end
// hands over the transactions of its clients, and describes each client with XCLIENT. It
// is trusted, because the cluster port has checked its certificate. The front end applies
// the limits on connections and errors, so they do not apply here.
//
// filters returns the milters for mail that came to a listener of the given role at the
// front end.
func (s *Server) ServeHandedOver(l net.Listener, filters func(Role) []*milter.Filter) error {
	cfg := s.wire
	cfg.ErrorsMax, cfg.CommandsMax, cfg.EarlyTalkers = math.MaxInt, math.MaxInt, true
	cfg.Identify, cfg.Closed = s.identifyFrontEnd, s.frontEndClosed
	cfg.Greet = s.greetFrontEnd
	cfg.Handover = func(c *wire.Conn, attributes string) *mail.Reply { return s.changeClient(c, attributes, filters) }
	return s.acceptFrom(l, cfg.Listen(l, false))
}

func (s *Server) identifyFrontEnd(c *wire.Conn) *mail.Reply {
	c.Owner = &client{listener: &Listener{}, session: s.newSessionID(), address: traceAddress(c.RemoteAddr()), since: time.Now(), frontEnd: true, exempt: true}
	s.stats.frontEnds.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clients++
	return nil
}

// greetFrontEnd accepts every connection. Whether this member accepts mail is checked at
// MAIL.
func (s *Server) greetFrontEnd(*wire.Conn) *mail.Reply { return nil }

func (s *Server) frontEndClosed(c *wire.Conn) {
	if clientOf(c) == nil {
		return
	}
	s.stats.frontEnds.Add(-1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clients--
	s.signalIfDrained()
}

// changeClient handles XCLIENT. The following transactions belong to the client that it
// describes.
func (s *Server) changeClient(c *wire.Conn, attributes string, filters func(Role) []*milter.Filter) *mail.Reply {
	cl := clientOf(c)
	// If the attributes are invalid, the previous client must not stay in place.
	cl.origin, cl.user, cl.method, cl.certificate = handover.Client{}, nil, "", ""
	h, err := handover.Parse(attributes)
	if err != nil || h.Session == "" {
		return reply.ClientSyntax.Reply()
	}
	d := &Listener{}
	if h.Role != "" && d.Role.UnmarshalText([]byte(h.Role)) != nil {
		return reply.ClientSyntax.Reply()
	}
	if filters != nil {
		d.Milters = filters(d.Role)
	}
	cl.handovers++
	h.Address = h.Address.Unmap()
	cl.origin, cl.listener, cl.session, cl.address = h, d, sanitize(h.Session, sessionMax), traceIP(h.Address)
	cl.method, cl.certificate = h.Method, h.Certificate
	if h.Login != "" {
		cl.user = &users.User{Name: h.Login}
	}
	return reply.ClientOk.Reply()
}

const (
	sessionMax = 64   // longest session ID of a front end
	xclientMax = 2000 // longest XCLIENT command
)

// describe returns the client as a front end describes it to a member.
func (cl *client) describe(c *wire.Conn, helo string) handover.Client {
	h := handover.Client{Session: cl.session, Helo: sanitize(helo, heloMax), Proto: "SMTP", TLS: c.TLS() != nil, Role: cl.listener.Role.String(), Relay: cl.mayRelay(c)}
	h.Address, _ = ipAddress(c.RemoteAddr())
	if c.Extended() {
		h.Proto = extendedSMTP
	}
	h.Certificate = cl.certificate // set by mayRelay
	if cl.user != nil {
		h.Login, h.Method = cl.user.Name, cl.method
	}
	if len(h.Line()) > xclientMax { // the HELO name is too long to be valid
		h.Helo = sanitize(helo, heloMax/4)
	}
	return h
}

// announceSubmission sends the ID of the upload to a front end. If the front end does not
// get the reply to the message, it uses the ID to ask whether the message was accepted.
func (s *session) announceSubmission(m *wire.Message, up Upload) {
	if n, ok := up.(interface{ Submission() mail.ContentID }); ok && s.client.frontEnd {
		m.SetChunkReply(reply.SubmissionID.Reply(n.Submission()))
	}
}

// traceIP formats an address for a Received field (RFC 5321 §4.1.3).
func traceIP(a netip.Addr) string {
	switch {
	case !a.IsValid():
		return "unknown"
	case a.Is6():
		return "IPv6:" + a.String()
	}
	return a.String()
}
