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

// ServeHandedOver accepts connections from front ends until Close is called. A front end is
// a proxy that gives clients one address for all members (servers) of the cluster. It hands
// over the transactions of its clients, and describes each client with XCLIENT, so that the
// member can treat the mail as if that client had connected directly.
//
// A front end is trusted, because the cluster port has checked its certificate. The front
// end applies the limits on connections and errors, so they do not apply here.
//
// filters returns the milters for mail that came to a listener of the given role at the
// front end.
func (s *Server) ServeHandedOver(l net.Listener, filters func(Role) []*milter.Filter) error {
	cfg := s.wire
	cfg.ErrorsMax, cfg.CommandsMax = math.MaxInt, math.MaxInt
	cfg.EarlyTalkers = true
	cfg.Identify = s.identifyFrontEnd
	cfg.Closed = s.frontEndClosed
	cfg.Greet = s.greetFrontEnd
	cfg.Handover = func(c *wire.Conn, attributes string) *mail.Reply { return s.changeClient(c, attributes, filters) }
	return s.acceptFrom(l, cfg.Listen(l, false))
}

// identifyFrontEnd registers a new connection of a front end. It never rejects one.
func (s *Server) identifyFrontEnd(c *wire.Conn) *mail.Reply {
	c.Owner = &client{
		listener: &Listener{},
		session:  s.newSessionID(),
		address:  traceAddress(c.RemoteAddr()),
		since:    time.Now(),
		frontEnd: true,
		exempt:   true,
	}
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
	// Forget the previous client first, so that its rights do not remain if the attributes
	// are invalid.
	cl.origin = handover.Client{}
	cl.user = nil
	cl.method, cl.certificate = "", ""
	origin, err := handover.Parse(attributes)
	if err != nil || origin.Session == "" {
		return reply.ClientSyntax.Reply()
	}
	listener := &Listener{} // stands for the listener at the front end
	if origin.Role != "" && listener.Role.UnmarshalText([]byte(origin.Role)) != nil {
		return reply.ClientSyntax.Reply()
	}
	if filters != nil {
		listener.Milters = filters(listener.Role)
	}
	cl.handovers++
	origin.Address = origin.Address.Unmap()
	cl.origin = origin
	cl.listener = listener
	cl.session = mail.CleanText(origin.Session, sessionMax)
	cl.address = traceIP(origin.Address)
	cl.method = origin.Method
	cl.certificate = origin.Certificate
	if origin.Login != "" {
		cl.user = &users.User{Name: origin.Login}
	}
	return reply.ClientOk.Reply()
}

const (
	sessionMax = 64   // longest session ID of a front end
	xclientMax = 2000 // longest XCLIENT command
)

// describe returns the attributes for XCLIENT. It runs at the front end, and is the
// counterpart of changeClient.
func (cl *client) describe(c *wire.Conn, helo string) handover.Client {
	h := handover.Client{
		Session: cl.session,
		Helo:    mail.CleanText(helo, heloMax),
		Proto:   plainSMTP,
		TLS:     c.TLS() != nil,
		Role:    cl.listener.Role.String(),
		Relay:   cl.mayRelay(c),
		Exempt:  cl.exempt,
	}
	h.Address, _ = ipAddress(c.RemoteAddr())
	if c.Extended() {
		h.Proto = extendedSMTP
	}
	h.Certificate = cl.certificate // set by mayRelay
	if cl.user != nil {
		h.Login, h.Method = cl.user.Name, cl.method
	}
	if len(h.Line()) > xclientMax { // the HELO name is too long to be valid
		h.Helo = mail.CleanText(helo, heloMax/4)
	}
	return h
}

// announceSubmission sends the ID of the upload to a front end. If the front end does not
// get the reply to the message, it uses the ID to ask whether the message was accepted.
func (s *session) announceSubmission(m *wire.Message, up Upload) {
	identified, ok := up.(interface{ Submission() mail.ContentID })
	if ok && s.client.frontEnd {
		m.SetChunkReply(reply.SubmissionID.Reply(identified.Submission()))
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
