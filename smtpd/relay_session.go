package smtpd

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/emersion/go-smtp"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/wire"
)

// relaySession handles the commands of one client at a front end, which is a proxy that
// stores no mail. It passes the commands on unchanged to a member (a server of the cluster),
// and returns the member's replies. So the client gets 250 only if the cluster has the message.
//
// The session replies to MAIL itself, so that the front end can still switch to another member
// until the first recipient is answered. If the member rejects MAIL, the client gets this reply
// at RCPT.
type relaySession struct {
	srv         *Server
	conn        *wire.Conn
	client      *client
	helo        func() string // returns the name that the client gave in EHLO or HELO
	tx          Transaction   // nil outside a transaction
	utf8        bool          // MAIL had the parameter SMTPUTF8
	rcptCount   int           // RCPT commands, including rejected ones
	accepted    int           // accepted recipients
	rateChecked int           // pipelined recipients that checkRecipientRate has already counted
	memory
}

// Mail implements smtp.Session.
func (s *relaySession) Mail(from string, opts *smtp.MailOptions) error {
	if err := s.beginTransaction(from, opts); err != nil {
		return smtpError(s.srv.replyFor(wire.StageMail, s.client, err))
	}
	s.srv.countTransaction(s.client)
	return nil
}

func (s *relaySession) beginTransaction(from string, opts *smtp.MailOptions) error {
	if s.tx != nil {
		return reply.Nested.Reply()
	}
	if err := s.srv.checkReady(); err != nil {
		return err
	}
	if err := s.srv.checkMaySend(s.client, opts.Size); err != nil {
		return err
	}
	sender, err := s.srv.parseSender(s.client, s.conn.Command(), from, opts.UTF8)
	if err != nil {
		return err
	}
	s.tx, err = s.srv.cfg.Relay.Begin(s.srv.ctx, s.client.describe(s.conn, s.helo()), s.conn.Command())
	if err != nil {
		s.tx = nil
		return err
	}
	s.client.envelope = &mail.Envelope{ReversePath: sender}
	s.utf8 = opts.UTF8
	s.rcptCount, s.accepted, s.rateChecked = 0, 0, 0
	return nil
}

// Rcpt implements smtp.Session.
func (s *relaySession) Rcpt(to string, _ *smtp.RcptOptions) error {
	err := s.relayRecipient(to)
	s.client.forwarded = errors.As(err, new(Forwarded)) // then the member has recorded the rejection already
	if err = s.srv.slowUnknown(s.conn, s.client, s.accepted, err); err != nil {
		return smtpError(s.srv.replyFor(wire.StageRcpt, s.client, err))
	}
	s.accepted++
	return nil
}

// relayRecipient applies the limits of the front end to a RCPT command, and then asks the
// member.
//
// A client may send several RCPT commands without waiting. The first of them takes the others along
// to the member (pipelined), and counts them for the recipient rate. When such a command gets its
// own turn here, rateChecked is above 0, so it is neither counted nor passed on a second time.
func (s *relaySession) relayRecipient(to string) error {
	limit := s.srv.cfg.Limits.Recipients
	s.rcptCount++
	switch {
	case s.rcptCount > rcptFactorMax*limit:
		return reply.FarTooManyRecipients.Reply()
	case s.accepted >= limit:
		return reply.TooManyRecipients.Reply()
	}
	addr, ok := parseAddress(s.conn.Command(), to)
	switch {
	case !ok:
		return reply.RecipientSyntax.Reply()
	case addr.UTF8() && !s.utf8:
		return reply.UTF8NotRequested.Reply()
	}
	if err := s.srv.reserveMemory(&s.memory, s.rcptCount, len(to)); err != nil {
		return err
	}
	if s.rateChecked > 0 {
		s.rateChecked--
	} else if err := s.srv.checkRecipientRate(s.client); err != nil {
		return err
	}
	r := Recipient{Command: s.conn.Command()}
	if s.rateChecked == 0 { // otherwise the following commands were passed on with an earlier recipient
		r.Behind, r.Message = s.pipelined()
	}
	return s.tx.Rcpt(s.srv.ctx, r)
}

// pipelined returns the RCPT commands that the client has already sent after the present one,
// and whether a message follows them. Passing them on together saves round trips to the member.
// The list ends before a recipient that the front end will reject because of a limit, because
// the member would deliver to that recipient anyway.
func (s *relaySession) pipelined() (rcpts []string, message bool) {
	rcpts, message = s.conn.Behind()
	for i := range rcpts {
		if s.rcptCount+i >= s.srv.cfg.Limits.Recipients || s.srv.checkRecipientRate(s.client) != nil {
			return rcpts[:i], false
		}
		s.rateChecked++
	}
	return rcpts, message
}

// Data implements smtp.Session. A positive reply always comes from the server that has
// accepted the message.
func (s *relaySession) Data(io.Reader) error {
	r, err := s.relayMessage(s.conn.Begin())
	if err != nil {
		s.client.forwarded = errors.As(err, new(Forwarded))
		r = s.srv.replyFor("message", s.client, err)
	}
	return smtpError(r)
}

// relayMessage passes the message on while the client sends it, and returns the reply of
// the other server.
func (s *relaySession) relayMessage(m *wire.Message) (*mail.Reply, error) {
	begun := time.Now()
	content, err := s.tx.Data(s.srv.ctx)
	if err != nil {
		return nil, fmt.Errorf("start to hand over a message: %w", err)
	}
	for {
		p, err := m.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			return nil, err
		}
		if _, err := content.Write(p); err != nil {
			return nil, fmt.Errorf("hand over the content of a message: %w", err)
		}
	}
	ended := time.Now()
	r, err := content.Commit(s.srv.ctx)
	s.srv.stats.commit.observe(time.Since(ended))
	if err != nil {
		return nil, fmt.Errorf("get the reply to a message that was handed over: %w", err)
	}
	s.srv.stats.countReceived(m.Size())
	s.srv.log.Info("handed over", "session", s.client.session, "reply", r.String(),
		"sender", s.client.sender(), "recipients", s.accepted, "size", m.Size(), "remote", s.client.address,
		"took_ms", time.Since(begun).Milliseconds(), "commit_ms", time.Since(ended).Milliseconds())
	return r, nil
}

// Reset implements smtp.Session.
func (s *relaySession) Reset() {
	if s.tx != nil {
		s.tx.End()
		s.srv.stats.open.Add(-1)
		s.srv.releaseMemory(&s.memory)
	}
	s.tx, s.client.envelope = nil, nil
}

// Logout implements smtp.Session.
func (s *relaySession) Logout() error {
	s.Reset()
	return nil
}
