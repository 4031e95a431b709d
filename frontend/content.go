package frontend

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"mailraft/frontend/protocol"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd"
)

const (
	chunkSize     = 32 << 10 // smaller writes are collected up to this size, in bytes
	unansweredMax = 32       // chunks that can be sent without reading the replies
)

// content passes a message on to a member (a server of the cluster) while the client sends it.
// It uses BDAT chunks (RFC 3030), so it need not parse or escape anything.
//
// The client's reply must say truly whether the cluster has the message. The member accepts the
// message only after the chunk that is marked LAST, so after a failure before that chunk the
// client can safely send the message again. If the connection fails after that chunk, the
// outcome is unknown, and findOutcome asks the cluster.
type content struct {
	transaction *transaction
	submission  mail.ContentID // the member's id of the message, for findOutcome
	buf         []byte         // not sent yet
	unanswered  int            // chunks whose reply was not read yet
}

// setStartReply stores the member's reply to startMessage, the empty chunk that asks whether the
// member takes a message now. A negative reply is also the final answer to the message.
func (t *transaction) setStartReply(r *mail.Reply) {
	t.startReply = r
	t.inMessage = r.Code == 250
	t.answered = !t.inMessage
}

// Data implements smtpd.Transaction. It asks the member whether it takes a message now. A
// positive reply contains the submission id (reply.SubmissionID). The question is not sent again
// if it has already gone out together with the recipients, and its reply is known.
func (t *transaction) Data(context.Context) (smtpd.Content, error) {
	if t.refusal != nil {
		return nil, t.refusal
	}
	if t.startReply == nil {
		r, err := t.exchange(replyTimeout, startMessage)
		if err != nil {
			return nil, t.abandon(err)
		}
		t.setStartReply(r)
	}
	r := t.startReply
	if !t.inMessage {
		return nil, smtpd.Forwarded{Reply: r}
	}
	var err error
	c := &content{transaction: t}
	if text, ok := strings.CutPrefix(r.Text, "submission "); ok {
		c.submission, err = mail.ParseContentID(text)
	}
	if err != nil || c.submission.IsZero() {
		return nil, t.abandon(fmt.Errorf("%w: no submission id in %q", errStream, r.Text))
	}
	return c, nil
}

// Write implements smtpd.Content. If the member rejects the message before its end,
// the error is smtpd.Forwarded.
func (c *content) Write(p []byte) (int, error) {
	if len(c.buf)+len(p) < chunkSize {
		c.buf = append(c.buf, p...)
		return len(p), nil
	}
	if err := c.sendChunk(p); err != nil {
		return 0, err
	}
	if c.unanswered >= unansweredMax { // unread replies would fill the connection and block the member
		if err := c.readReplies(unansweredMax / 2); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// sendChunk sends the buffer and p as one chunk.
func (c *content) sendChunk(p []byte) error {
	s := c.transaction.stream
	s.addCommand(fmt.Sprintf("BDAT %d", len(c.buf)+len(p)))
	s.out = append(append(s.out, c.buf...), p...)
	c.buf = c.buf[:0]
	c.unanswered++
	if err := s.flush(); err != nil {
		return c.transaction.abandon(err)
	}
	return nil
}

// readReplies reads replies to chunks until at most the given number is unanswered.
func (c *content) readReplies(unanswered int) error {
	for ; c.unanswered > unanswered; c.unanswered-- {
		r, err := c.transaction.stream.readReply(replyTimeout)
		if err != nil {
			return c.transaction.abandon(err)
		}
		if r.Code != 250 {
			// End closes the stream, because it still contains chunks of this message.
			return smtpd.Forwarded{Reply: r}
		}
	}
	return nil
}

// Commit implements smtpd.Content. If the reply of the member is lost, it asks the
// cluster whether the message was accepted.
func (c *content) Commit(ctx context.Context) (*mail.Reply, error) {
	r, err := c.finish()
	if err == nil {
		return r, nil
	}
	if errors.As(err, &r) { // the member has rejected the message
		return nil, err
	}
	t := c.transaction
	m := t.stream.member
	t.frontend.log.Warn("the reply to a message was lost, asking for the outcome",
		"member", m.name(), "session", t.client.Session, "submission", c.submission.String(), "error", err)
	t.discardStream()
	t.refusal = reply.MemberLost.Reply()
	return t.frontend.findOutcome(ctx, m, c.submission)
}

// finish sends the last chunk, and returns the reply to the message. The error is a
// smtpd.Forwarded if the member has rejected the message. After any other error the
// outcome is unknown, because the member may have the complete message.
func (c *content) finish() (*mail.Reply, error) {
	s := c.transaction.stream
	s.addCommand(fmt.Sprintf("BDAT %d LAST", len(c.buf)))
	s.out = append(s.out, c.buf...)
	if err := s.flush(); err != nil {
		return nil, err
	}
	for ; c.unanswered > 0; c.unanswered-- {
		r, err := s.readReply(replyTimeout)
		if err != nil {
			return nil, err
		}
		if r.Code != 250 {
			return nil, smtpd.Forwarded{Reply: r}
		}
	}
	r, err := s.readReply(commitTimeout)
	if err != nil {
		return nil, err
	}
	c.transaction.answered = true
	if r.Code/100 != 2 {
		return nil, smtpd.Forwarded{Reply: r}
	}
	return r, nil
}

// outcomeTimeout limits the search for the outcome of a message. It is longer than the
// default commit-timeout of the members and an election together.
const outcomeTimeout = 40 * time.Second

// findOutcome asks the cluster whether it has accepted a message whose reply was lost.
// Asking settles the outcome: either the message was accepted, and the client gets its
// 250, or it never will be, and the client can send it again. Only if no member answers
// within outcomeTimeout, the message may be delivered twice.
//
// receiver is the member that has got the message. It has just failed, so it is asked only if
// there is no other member.
func (f *Frontend) findOutcome(ctx context.Context, receiver *member, id mail.ContentID) (*mail.Reply, error) {
	b := f.boundary
	ctx, cancel := context.WithTimeout(ctx, outcomeTimeout)
	defer cancel()
	exclude := []*member{receiver}
	for ctx.Err() == nil {
		m, err := b.chooseMember(exclude)
		if err != nil && len(exclude) > 0 { // no other member is left, so allow the receiver, too
			exclude = nil
			continue
		}
		if err == nil {
			var fate protocol.Fate
			request := protocol.FateRequest{Submission: id}
			fate, err = protocol.FateMethod.Call(ctx, withTimeout(b.link, outcomeTimeout), m.addr, request)
			switch {
			case err == nil && !fate.ID.IsZero(): // the message has a queue id, so it was accepted
				f.counters.foundAccepted.Add(1)
				return reply.Queued.Reply(fate.ID), nil
			case err == nil:
				f.counters.foundNotAccepted.Add(1)
				return nil, reply.MemberLost.Reply()
			}
		}
		f.log.Debug("outcome of a message is still unknown, will retry", "submission", id.String(), "error", err)
		select {
		case <-time.After(pollInterval / 2):
		case <-ctx.Done():
		}
	}
	f.counters.uncertain.Add(1)
	return nil, reply.MemberLost.Reply()
}
