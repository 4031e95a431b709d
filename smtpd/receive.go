package smtpd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/emersion/go-smtp"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/wire"
)

// This file takes a message from the client to the queue. The reply 250 makes this server
// responsible for the message, so it is sent only after the queue has committed the message,
// or if a mail filter has discarded it on purpose.

// Data implements smtp.Session. It receives a message that is sent by DATA or BDAT. The
// content comes from package wire instead of go-smtp, so the reader is not used.
func (s *session) Data(io.Reader) error {
	done, err := s.receiveMessage(s.conn.Begin())
	if err != nil {
		done = s.srv.replyFor("message", s.client, err)
	}
	return smtpError(done)
}

// receiveMessage stores the message in the queue while the client sends it, and returns
// the reply if it is committed or discarded.
//
// Nothing may be accepted that is incomplete. So Commit is called only after copyMessage
// has reached the end of the message. After any error before that, the upload is aborted.
func (s *session) receiveMessage(m *wire.Message) (*mail.Reply, error) {
	begun := time.Now()
	up, err := s.srv.cfg.Queue.Begin(s.srv.ctx, s.tx.charged)
	if err != nil {
		return nil, fmt.Errorf("start upload to the queue: %w", err)
	}
	aborted := true
	defer func() { // also after a panic
		if aborted {
			up.Abort()
		}
	}()
	if err := s.filter.Data(); err != nil {
		return nil, err
	}
	s.announceSubmission(m, up)
	head := header{isMember: s.srv.cfg.Own, scan: mail.FieldScanner{Omit: omittedFields(&s.tx.env)}}
	body8Bit, err := s.copyMessage(m, up, &head)
	if err != nil {
		return nil, err
	}
	ended := time.Now()
	verdict, err := s.filter.End()
	if err != nil {
		return nil, err
	}
	// The content is stored as it was received. Changes of the header go into the Overlay, which is
	// applied whenever the content is read.
	sub := mail.Submission{
		Envelope:   s.tx.copyEnvelope(),
		Trace:      s.newTrace(),
		Fields:     head.fields,
		Overlay:    head.overlay(verdict.Overlay),
		Quarantine: verdict.Quarantine,
		Filtered:   verdict.Filtered,
	}
	hasRecipients, err := s.changeEnvelope(s.srv.ctx, &sub.Envelope, verdict)
	if err != nil {
		return nil, fmt.Errorf("apply the changes of mail filters to the envelope: %w", err)
	}
	if verdict.Discarded != "" || !hasRecipients {
		by := cmp.Or(verdict.Discarded, "all recipients removed")
		return s.discardMessage(s.tx.copyEnvelope(), head.fields, by, m.Size()), nil
	}
	if sub.Envelope.Relay { // the client is one of our own, which may send to any domain
		s.addMissingFields(&sub)
	}
	header8Bit := head.has8Bit || overlayHas8Bit(sub.Overlay)
	dropUnusedExtensions(&sub.Envelope, header8Bit, body8Bit)
	if took := time.Since(ended); took > filterTimeMax {
		return nil, fmt.Errorf("the mail filters took %v after the end of the message, "+
			"so the client may have given up; it must send the message again", took)
	}
	aborted = false // from here on, only Commit decides on the message
	started := time.Now()
	id, err := up.Commit(s.srv.ctx, sub)
	s.srv.stats.commit.observe(time.Since(started))
	if err != nil {
		return nil, fmt.Errorf("commit message: %w", err)
	}
	s.srv.stats.countReceived(m.Size())
	s.logReceived(id, sub, "size", m.Size(),
		"took_ms", time.Since(begun).Milliseconds(), "commit_ms", time.Since(started).Milliseconds())
	return reply.Queued.Reply(id), nil
}

// addMissingFields adds the Date and Message-ID fields that one of our own clients has left out
// (RFC 6409 §8.2, §8.3), because other servers reject mail without them. It adds nothing
// if a filter has signed the message.
func (s *session) addMissingFields(sub *mail.Submission) {
	fields := ""
	if sub.Overlay.Adds("DKIM-Signature") {
		return
	}
	if sub.Fields.Date == "" && !sub.Overlay.Adds("Date") {
		sub.Fields.Date = time.Now().Format(time.RFC1123Z)
		fields += "Date: " + sub.Fields.Date + "\r\n"
	}
	if sub.Fields.MessageID == "" && !sub.Overlay.Adds("Message-ID") {
		sub.Fields.MessageID = fmt.Sprintf("<%s@%s>", s.srv.newSessionID(), s.srv.cfg.Hostname)
		fields += "Message-ID: " + sub.Fields.MessageID + "\r\n"
	}
	if fields != "" {
		sub.Overlay = sub.Overlay.WithFields(fields)
	}
}

// filterTimeMax limits the time between the end of a message and its commit. It is
// slightly more than the 9 minutes that a filter can use at most. Clients wait for ten
// minutes (RFC 5321 §4.5.3.2.6). If a message were accepted after the client has given
// up, the client would send it again, and there would be two copies.
const filterTimeMax = 9*time.Minute + 30*time.Second

func (s *session) logReceived(id mail.ID, sub mail.Submission, more ...any) {
	args := append([]any{"id", id.String(), "session", sub.Trace.Session, "message_id", sub.Fields.MessageID,
		"sender", sub.Envelope.ReversePath, "recipients", len(sub.Envelope.Recipients),
		"remote", sub.Trace.Address, "protocol", sub.Trace.Protocol, "user", sub.Trace.User}, more...)
	if s.filter != nil { // the ID of the message in the logs of the filters, and their results
		args = append(args, "message", s.filter.ID(), "filtered", strings.Join(sub.Filtered, "; "))
	}
	if sub.Quarantine != "" {
		args = append(args, "quarantine", sub.Quarantine)
	}
	s.srv.log.Info("received", args...)
}

// copyMessage copies the message to the upload and to the filters while the client sends
// it. err is nil only if the client has sent the complete message. has8BitBytes reports
// whether the message contains a byte above 127.
func (s *session) copyMessage(m *wire.Message, up io.Writer, head *header) (has8BitBytes bool, err error) {
	for {
		p, err := m.Next()
		if err == io.EOF {
			head.finish()
			return has8BitBytes, nil
		}
		if err != nil {
			return has8BitBytes, err
		}
		has8BitBytes = has8BitBytes || has8Bit(p)
		head.readPiece(p)
		if head.hops > s.srv.cfg.Limits.Hops {
			return has8BitBytes, reply.TooManyHops.Reply()
		}
		if head.ownHops > s.srv.cfg.Limits.OwnHops {
			return has8BitBytes, reply.TooManyOwnHops.Reply()
		}
		if _, err := up.Write(p); err != nil {
			return has8BitBytes, fmt.Errorf("store message: %w", err)
		}
		if _, err := s.filter.Write(p); err != nil {
			return has8BitBytes, err
		}
	}
}

// dropUnusedExtensions removes the SMTPUTF8 and 8BITMIME declarations of the client if
// the message does not need them. Many mail libraries declare both whenever a server
// offers them. Without the declarations, the message can also be delivered to servers
// without these extensions. header8Bit and body8Bit report whether there are bytes above 127
// in the header, and in the whole message.
func dropUnusedExtensions(env *mail.Envelope, header8Bit, body8Bit bool) {
	address8Bit := has8Bit([]byte(env.ReversePath))
	for _, recipient := range env.Recipients {
		address8Bit = address8Bit || has8Bit([]byte(recipient))
	}
	env.UTF8 = env.UTF8 && (header8Bit || address8Bit)
	env.EightBit = env.EightBit && body8Bit
}

// replyFor returns the reply for an error. No other function turns errors into replies.
// An unexpected error is logged, and the client gets a temporary failure without details.
func (s *Server) replyFor(stage string, cl *client, err error) *mail.Reply {
	var r *mail.Reply
	switch {
	case errors.As(err, &r) && (r.Temporary() || r.Permanent()):
		return r
	case errors.Is(err, wire.ErrTooLarge):
		return reply.TooLarge.Reply(s.sizeMax())
	case errors.Is(err, wire.ErrBare):
		return reply.MessageFraming.Reply()
	case errors.Is(err, wire.ErrSlow):
		return reply.MessageTimeout.Reply()
	case errors.Is(err, wire.ErrLost), errors.Is(err, wire.ErrAborted):
		return reply.ConnectionLost.Reply() // the client does not get it
	}
	s.log.Error("unexpected error, replied with a temporary failure", "stage", stage, "session", cl.session, "error", err)
	return reply.TemporaryFailure.Reply()
}

// smtpError converts a reply for go-smtp. The error must not be wrapped, because go-smtp
// replies 554 to an error of any other type.
func smtpError(r *mail.Reply) error {
	return &smtp.SMTPError{
		Code:         r.Code,
		EnhancedCode: parseEnhancedCode(r),
		Message:      mail.CleanText(toASCII(r.Text), replyMax),
	}
}

// replyMax keeps a reply line below the limit of RFC 5321 §4.5.3.1.5.
const replyMax = 450

// parseEnhancedCode returns the enhanced status code of a reply (RFC 3463). If it is
// invalid or does not match the reply code, the result is X.0.0.
func parseEnhancedCode(r *mail.Reply) smtp.EnhancedCode {
	class, rest, _ := strings.Cut(r.Enhanced, ".")
	subject, detail, _ := strings.Cut(rest, ".")
	s, subjectErr := strconv.ParseUint(subject, 10, 16)
	d, detailErr := strconv.ParseUint(detail, 10, 16)
	if subjectErr != nil || detailErr != nil || class != strconv.Itoa(r.Code/100) {
		return smtp.EnhancedCode{r.Code / 100, 0, 0}
	}
	return smtp.EnhancedCode{r.Code / 100, int(s), int(d)}
}
