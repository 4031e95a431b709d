package remote

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// VerifyRecipient asks the server at addr whether it accepts recipient, so that
// package callout can reject unknown addresses before we accept a message. It
// sends MAIL and RCPT but no message, and returns the reply to RCPT.
//
// It returns an error if there's no such reply, for example because the server
// rejects the null reverse-path (which bounces also require).
func (t *Transport) VerifyRecipient(ctx context.Context, addr directory.Addr, recipient string) (r mail.Reply, err error) {
	to, err := t.target(addr)
	if err != nil {
		return r, err
	}
	r, peer, err := t.verifyAt(ctx, to, recipient)
	if to.lmtp || err == nil && !r.Temporary() {
		return r, err
	}

	// Like a delivery, move on to a next hop's other addresses.
	others := t.otherAddresses(ctx, to, peer)
	for _, other := range others[:min(len(others), maxSessionsTried)] {
		if r, _, err := t.verifyAt(ctx, other, recipient); err == nil && !r.Temporary() {
			return r, nil
		}
	}
	return r, err
}

// verifyAt verifies recipient with one server. It also returns that server's IP
// address, if it accepted a connection.
func (t *Transport) verifyAt(ctx context.Context, to target, recipient string) (r mail.Reply, peer netip.Addr, err error) {
	if s := t.takeIdle(to); s != nil && s.wakeOrClose() {
		peer = peerOf(s.conn)
		if r, err := t.verifyOnSession(ctx, s, recipient); err == nil && !mayBeDueToReuse(r) {
			return r, peer, nil
		}
		// The error or rejection may be due to an earlier message on that
		// connection, so retry on a new one.
	}

	s, err := t.openSession(ctx, to)
	if err != nil {
		setupErr, _ := errors.AsType[setupError](err)
		return r, setupErr.peer, fmt.Errorf("cannot connect to %s: %w", to.addr, err)
	}
	peer = peerOf(s.conn)
	r, err = t.verifyOnSession(ctx, s, recipient)
	return r, peer, err
}

// maxRejections is the number of rejected verifications after which we close a
// session. After ten errors, Postfix delays every reply in the session, even
// for valid recipients.
const maxRejections = 5

// verifyOnSession verifies recipient using s, then returns s to the pool or closes it.
func (t *Transport) verifyOnSession(ctx context.Context, s *session, recipient string) (r mail.Reply, err error) {
	stop := s.closeOnCancel(ctx)
	defer stop()
	r, err = s.verify(recipient)
	if r.Code/100 != 2 {
		s.rejections++
	}
	// The transaction is still open, so end it with RSET before pooling the session.
	reusable := err == nil && !isClosing(r) && s.rejections < maxRejections && s.reset()
	// stop returns false if ctx has already closed the connection.
	if !reusable || !stop() {
		s.conn.Close()
		return r, err
	}
	t.putIdle(s)
	return r, nil
}

// verify sends MAIL with the null reverse-path followed by RCPT, and returns
// the reply to RCPT.
func (s *session) verify(recipient string) (r mail.Reply, err error) {
	if !s.offers("SMTPUTF8") {
		recipient = withASCIIDomain(recipient)
	}
	if rejection := s.checkUTF8Support(recipient); rejection != nil {
		return *rejection, nil
	}

	// Deliveries return sessions to the pool without RSET, and some servers
	// reject the next MAIL unless they get one.
	s.transactions++
	if s.transactions > 1 && !s.reset() {
		return r, fmt.Errorf("cannot start another transaction with %s", s.serverName)
	}
	if _, err := s.conn.exchange(s.mailCommand("" /* from */, !mail.IsASCII(recipient) /* utf8 */)); err != nil {
		return r, fmt.Errorf("%s rejected MAIL FROM:<>: %w", s.serverName, err)
	}

	_, err = s.conn.exchange(rcptCommand(recipient))
	if err == nil {
		return mail.Reply{Code: 250}, nil
	}

	r, ok := serverReply(err)
	if !ok || isOutOfSync(err) {
		return r, fmt.Errorf("no reply to RCPT from %s: %w", s.serverName, err)
	}
	// Turn a 5xx into a 4xx if it isn't really about the recipient, such as
	// "too many recipients", greylisting or a rejection of this member.
	r = distrustClientRejection(makeRecipientLimitTemporary(r), s.target)
	return softenRejection(r, s.target), nil
}
