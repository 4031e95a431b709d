package frontend

import (
	"context"
	"slices"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd"
	"mailraft/smtpd/handover"
)

const (
	// hedgeTimeout limits the wait for the first reply if another member can be
	// asked instead.
	hedgeTimeout = 3 * time.Second
	// attemptsMax limits the attempts to connect, and those to send the first recipient.
	attemptsMax = 5
	// resetTimeout limits the wait for each reply while a stream is prepared for reuse.
	resetTimeout = 2 * time.Second
)

// transaction passes one mail transaction of a client (MAIL, RCPT and the message) to a
// member, which is a server of the cluster. It hides the failure of a member as long as it can.
//
// The front end answers MAIL itself, and sends it to the member together with the
// first RCPT. Until the client has the reply to that RCPT, the transaction can move to
// another member without the client noticing. After that, a failure ends the transaction with
// a temporary error, and the client sends the message again.
//
// Commands are sent ahead in batches (see pipeline.go). A batch may end with startMessage, an empty
// BDAT chunk that asks whether the member takes a message now. A rejection by the member is returned
// as smtpd.Forwarded, which says that the member has already recorded it.
type transaction struct {
	frontend *Frontend
	client   handover.Client
	mail     string // the MAIL command

	stream *stream   // SMTP connection to the member; nil if there is none
	failed []*member // members that have not answered

	hasSender  bool        // the member has accepted MAIL
	unanswered []string    // commands sent to the member whose reply was not read yet
	startReply *mail.Reply // reply to startMessage; nil if it was not read yet
	inMessage  bool        // the member waits for the message or its end
	answered   bool        // the member has answered the message
	refusal    *mail.Reply // reply to all further commands; nil if the transaction can continue
}

// Begin implements smtpd.Relay. It connects to a member.
func (f *Frontend) Begin(ctx context.Context, c handover.Client, mailCommand string) (smtpd.Transaction, error) {
	t := &transaction{frontend: f, client: c, mail: mailCommand}
	if err := t.connect(ctx, false); err != nil {
		return nil, err
	}
	return t, nil
}

// connect acquires a stream to a member. If that fails, it tries other members. If
// newConnection is true, it does not reuse an idle stream.
func (t *transaction) connect(ctx context.Context, newConnection bool) error {
	for range attemptsMax {
		m, err := t.frontend.boundary.chooseMember(t.failed)
		if err != nil {
			return err
		}
		if t.stream, err = m.acquireStream(ctx, newConnection); err == nil {
			return nil
		}
		t.frontend.log.Info("cannot connect to a member, trying another one",
			"member", m.name(), "address", m.addr, "session", t.client.Session, "error", err)
		t.frontend.counters.retries.Add(1)
		t.failed = append(t.failed, m)
	}
	return reply.NoMember.Reply()
}

// Rcpt implements smtpd.Transaction.
func (t *transaction) Rcpt(ctx context.Context, to smtpd.Recipient) error {
	switch {
	case t.refusal != nil:
		return t.refusal
	case t.startReply != nil: // the member expects the message, but the client has sent RCPT
		return t.abandon(errOutOfStep)
	}
	r, err := t.sendRecipient(ctx, to)
	if err != nil {
		return err
	}
	switch {
	case r.Code/100 == 2:
		return nil
	case t.stream == nil: // the reply is our own, because the member has refused the front end
		return r
	}
	return smtpd.Forwarded{Reply: r}
}

// sendRecipient sends a recipient to the member, and returns the reply. With the first
// recipient it also sends the sender. If that gets no answer, it tries again on another stream,
// which may lead to another member.
func (t *transaction) sendRecipient(ctx context.Context, to smtpd.Recipient) (*mail.Reply, error) {
	if t.hasSender {
		r, err := t.exchange(replyTimeout, recipientCommands(to)...)
		if err != nil {
			return nil, t.abandon(err)
		}
		return r, nil
	}
	var last error
	for attempt := range attemptsMax {
		if t.stream == nil {
			newConnection := attempt > 1 // after two failures, other idle streams may be broken, too
			if err := t.connect(ctx, newConnection); err != nil {
				return nil, err
			}
		}
		r, err := t.sendEnvelope(to, attempt == attemptsMax-1)
		if err == nil {
			return r, nil
		}
		last = err
		m := t.stream.member
		t.frontend.counters.retries.Add(1)
		t.frontend.log.Info("a member did not answer, trying again",
			"member", m.name(), "session", t.client.Session, "error", err)
		// Only the failure of a new stream excludes the member. It may have closed a reused one as idle.
		if t.stream.unused {
			t.failed = append(t.failed, m)
		}
		t.discardStream()
	}
	return nil, t.abandon(last)
}

// sendEnvelope sends the client's identity, MAIL and the first RCPT in one write, and
// returns the reply to RCPT. If the member rejects MAIL, it returns that reply. It
// returns an error if the member has not answered, or closes the connection.
func (t *transaction) sendEnvelope(to smtpd.Recipient, lastAttempt bool) (*mail.Reply, error) {
	timeout := replyTimeout
	tried := append(slices.Clone(t.failed), t.stream.member)
	if !lastAttempt && t.frontend.boundary.hasOtherMember(tried) {
		timeout = hedgeTimeout
	}
	commands := append([]string{t.client.Line(), t.mail}, recipientCommands(to)...)
	clientReply, err := t.exchange(timeout, commands...)
	if err != nil {
		return nil, err
	}
	mailReply, err := t.readReply(timeout)
	if err != nil {
		return nil, err
	}
	rcptReply, err := t.readReply(timeout)
	if err != nil {
		return nil, err
	}
	if err := t.readEarlyStart(rcptReply, timeout); err != nil {
		return nil, err
	}
	switch {
	case clientReply.Code != 250:
		t.frontend.log.Error("a member does not accept transactions from this front end",
			"member", t.stream.member.name(), "reply", clientReply.String())
		t.refusal = reply.MemberRefused.Reply()
		t.discardStream() // the member may have accepted MAIL without knowing the client
		return t.refusal, nil
	case mailReply.Code != 250:
		t.refusal = mailReply
		return t.refusal, nil
	}
	t.hasSender = true
	return rcptReply, nil
}

// readEarlyStart reads the reply to startMessage if the message follows this recipient
// immediately. If the member does not accept messages now, another member can still be
// asked, because the client has no reply yet.
func (t *transaction) readEarlyStart(rcptReply *mail.Reply, timeout time.Duration) error {
	if len(t.unanswered) != 1 || t.unanswered[0] != startMessage {
		return nil
	}
	r, err := t.readReply(timeout)
	if err == nil && rcptReply.Code/100 == 2 { // otherwise the member had no recipient, and r says so
		t.setStartReply(r)
	}
	return err
}

// hasOtherMember reports whether a member outside exclude would accept a message.
func (b *boundary) hasOtherMember(exclude []*member) bool {
	m, err := b.chooseMember(exclude)
	return err == nil && !m.isFull()
}

// abandon ends the transaction because its member has failed. No message was accepted,
// so the client can send it again.
func (t *transaction) abandon(err error) error {
	name := ""
	if t.stream != nil {
		name = t.stream.member.name()
	}
	t.frontend.log.Warn("transaction failed because of its member; the client has to send it again",
		"member", name, "session", t.client.Session, "error", err)
	t.frontend.counters.abandoned.Add(1)
	t.refusal = reply.MemberLost.Reply()
	t.discardStream()
	return reply.MemberLost.Reply()
}

// discardStream closes the connection to the member, because its state is unknown.
func (t *transaction) discardStream() {
	if t.stream != nil {
		t.stream.member.releaseStream(t.stream, false)
		t.stream = nil
	}
	t.hasSender, t.inMessage = false, false
	t.unanswered, t.startReply = nil, nil
}

// End implements smtpd.Transaction. It keeps the stream for the next transaction if
// possible.
func (t *transaction) End() {
	isOpenAtMember := t.hasSender && !t.answered
	switch {
	case t.stream == nil:
	case t.inMessage && !t.answered: // closing the connection makes the member drop the incomplete message
		t.discardStream()
	case isOpenAtMember || len(t.unanswered) > 0: // the stream can be reused only after a successful RSET
		t.stream.member.releaseStream(t.stream, t.reset())
	default:
		t.stream.member.releaseStream(t.stream, true)
	}
	t.stream, t.unanswered = nil, nil
}

// reset resets the transaction at the member. It returns false if that fails.
func (t *transaction) reset() bool {
	t.stream.addCommand("RSET")
	t.unanswered = append(t.unanswered, "RSET")
	for {
		r, err := t.readReply(resetTimeout)
		if err != nil || len(t.unanswered) == 0 {
			return err == nil && r.Code == 250
		}
	}
}
