package remote

import (
	"context"
	"fmt"

	"mailraft/internal/mail"
)

// Ask finds out whether a server knows a recipient, so that package callout can reject unknown
// addresses before a message is accepted. It sends MAIL and RCPT, but no message, and returns the
// reply to RCPT. The error is not nil if the server has not replied to RCPT, for example because
// it refuses the null reverse-path, which bounces need as well.
func (t *Transport) Ask(ctx context.Context, addr, recipient string) (r mail.Reply, err error) {
	to, err := t.target(addr)
	if err != nil {
		return r, err
	}
	if s := t.takeIdle(to); s != nil && s.wake() {
		if r, err := t.askOn(ctx, s, recipient); err == nil && !mayConcernSession(r) {
			return r, nil
		}
		// An earlier message on that connection may have caused the failure, so a new connection decides.
	}
	s, err := t.openSession(ctx, to)
	if err != nil {
		return r, fmt.Errorf("cannot connect to %s: %w", to.addr, err)
	}
	return t.askOn(ctx, s, recipient)
}

// refusalsMax is the number of refused questions after which a session is closed. Postfix delays all replies of a
// session after ten errors, also those about recipients that exist.
const refusalsMax = 5

// askOn asks on a session. It keeps the session for the next message, or closes it.
func (t *Transport) askOn(ctx context.Context, s *session, recipient string) (r mail.Reply, err error) {
	stop := s.closeWith(ctx)
	defer stop()
	r, err = s.ask(recipient)
	if r.Code/100 != 2 {
		s.refusals++
	}
	reusable := err == nil && !isClosing(r) && s.refusals < refusalsMax && s.reset()
	if !reusable || !stop() {
		s.conn.Close()
		return r, err
	}
	t.keepSession(s)
	return r, nil
}

// ask sends MAIL with the null reverse-path, and RCPT.
func (s *session) ask(recipient string) (r mail.Reply, err error) {
	if refusal := s.checkCharacters(recipient); refusal != nil {
		return *refusal, nil
	}

	s.transactions++
	if s.transactions > 1 && !s.reset() {
		return r, fmt.Errorf("cannot start another transaction with %s", s.name)
	}
	if _, err := s.conn.exchange(s.mailCommand("", !mail.IsASCII(recipient))); err != nil {
		return r, fmt.Errorf("%s rejected MAIL FROM:<>: %w", s.name, err)
	}

	_, err = s.conn.exchange(rcptCommand(recipient))
	if err == nil {
		return mail.Reply{Code: 250}, nil
	}

	r, ok := serverReply(err)
	if !ok || isOutOfStep(err) {
		return r, fmt.Errorf("no reply to RCPT from %s: %w", s.name, err)
	}
	return correctRefusal(correctRcptReply(r), s.target), nil
}
