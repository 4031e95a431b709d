package smtpd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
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
// the reply if it is committed or discarded. With mail filters, the message is stored after they have
// changed it, so that the members have the content that will be delivered.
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

	// The filters may refuse the message before its content is read.
	if err := s.filter.Data(); err != nil {
		return nil, err
	}

	// Filters may change the message, so it is inspected twice then: as it arrives, and as it is stored.
	stored := s.newInspector(up)
	arriving := stored
	if s.filter != nil {
		arriving = s.newInspector(chargedSpool{filter: s.filter, up: up})
	}
	if err := copyMessage(arriving, m); err != nil {
		return nil, err
	}

	ended := time.Now()
	missing := s.completeFields(&arriving.fields)
	verdict, err := s.filter.End(missing)
	if err != nil {
		return nil, err
	}

	sub := mail.Submission{
		Envelope:   s.tx.copyEnvelope(),
		Trace:      s.newTrace(),
		Quarantine: verdict.Quarantine,
		Filtered:   verdict.Filtered,
	}
	hasRecipients, err := s.changeEnvelope(s.srv.ctx, &sub.Envelope, verdict)
	if err != nil {
		return nil, fmt.Errorf("apply mail filter changes to the envelope: %w", err)
	}
	if verdict.Discarded != "" || !hasRecipients {
		by := cmp.Or(verdict.Discarded, "all recipients removed")
		return s.discardMessage(s.tx.copyEnvelope(), arriving.fields, by, m.Size()), nil
	}

	// With filters, the upload has got nothing so far. Store the message as they have left it.
	if s.filter != nil {
		if err := s.filter.CopyMessage(stored); err != nil {
			return nil, err
		}
		missing = nil // the fields are in the content now
	}

	sub.Fields = stored.fields
	sub.Overlay = stored.overlay(strings.Join(missing, ""))
	dropUnusedExtensions(&sub.Envelope, stored.has8Bit, stored.body8Bit)

	if took := time.Since(ended); took > filterTimeMax {
		return nil, fmt.Errorf("mail filters took %v after the end of the message, "+
			"so the client may have timed out; it must resend the message", took)
	}

	aborted = false // from here on, only Commit decides on the message
	started := time.Now()
	id, err := up.Commit(s.srv.ctx, sub)
	s.srv.stats.countCommit(time.Since(started))
	if err != nil {
		return nil, fmt.Errorf("commit message: %w", err)
	}

	s.srv.stats.countReceived(m.Size())
	s.logReceived(id, sub, "size", m.Size(),
		"took_ms", time.Since(begun).Milliseconds(), "commit_ms", time.Since(started).Milliseconds())
	return reply.Queued.Reply(id), nil
}

// completeFields fills in the Date and Message-ID that one of our own clients has left out (RFC 6409
// §8.2, §8.3), because other servers reject mail without them. It returns the fields to add to the header.
func (s *session) completeFields(fields *mail.Fields) (missing []string) {
	if !s.tx.isSubmitted() {
		return nil
	}
	if fields.Date == "" {
		fields.Date = time.Now().Format(time.RFC1123Z)
		missing = append(missing, "Date: "+fields.Date+"\r\n")
	}
	if fields.MessageID == "" {
		fields.MessageID = fmt.Sprintf("<%s@%s>", newSessionID(), s.srv.cfg.Hostname)
		missing = append(missing, "Message-ID: "+fields.MessageID+"\r\n")
	}
	return missing
}

// filterTimeMax limits the time between the end of a message and its commit. It is
// slightly more than the 9 minutes that a filter can use at most. Clients wait for ten
// minutes (RFC 5321 §4.5.3.2.6). If a message were accepted after the client has given
// up, the client would send it again, and it would arrive twice.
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

// chargedSpool collects a message for the filters. The client is charged for these bytes, because it could
// otherwise fill the disk with messages that it never ends.
type chargedSpool struct {
	filter io.Writer
	up     Upload
}

// Write implements io.Writer.
func (c chargedSpool) Write(p []byte) (int, error) {
	if charger, ok := c.up.(Charger); ok {
		if err := charger.Charge(len(p)); err != nil {
			return 0, err
		}
	}
	return c.filter.Write(p)
}

// inspector passes a message on to the upload or to the filters, and examines it on the way.
type inspector struct {
	header
	next     io.Writer
	limits   *Limits
	body8Bit bool // the message has a byte above 127
}

func (s *session) newInspector(next io.Writer) *inspector {
	head := header{isMember: s.srv.cfg.Own, scan: mail.FieldScanner{Omit: omittedFields(s.tx.isSubmitted())}}
	return &inspector{header: head, next: next, limits: &s.srv.cfg.Limits}
}

// Write implements io.Writer. It refuses a message that is in a loop.
func (in *inspector) Write(p []byte) (int, error) {
	in.body8Bit = in.body8Bit || has8Bit(p)
	in.readPiece(p)
	if in.hops > in.limits.Hops {
		return 0, reply.TooManyHops.Reply()
	}
	if in.ownHops > in.limits.OwnHops {
		return 0, reply.TooManyOwnHops.Reply()
	}
	return in.next.Write(p)
}

// copyMessage copies the message while the client sends it. It returns nil only if the client
// has sent the complete message.
func copyMessage(to *inspector, m *wire.Message) error {
	for {
		p, err := m.Next()
		if err == io.EOF {
			to.finish()
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := to.Write(p); err != nil {
			return fmt.Errorf("store message: %w", err)
		}
	}
}

// dropUnusedExtensions removes the SMTPUTF8 and 8BITMIME declarations of the client if
// the message does not need them. Many mail libraries declare both whenever a server
// offers them. Without the declarations, the message can also be delivered to servers
// without these extensions. header8Bit and body8Bit report whether there are bytes above 127
// in the header, and in the whole message.
func dropUnusedExtensions(env *mail.Envelope, header8Bit, body8Bit bool) {
	address8Bit := !mail.IsASCII(env.ReversePath + strings.Join(env.Recipients, ""))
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
		return reply.TooLarge.Reply(s.cfg.SizeMax())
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
	code := smtp.EnhancedCode{r.Code / 100, 0, 0}
	if enhanced, _, isValid := mail.CutEnhanced(r.Code, r.Enhanced); isValid {
		fmt.Sscanf(enhanced, "%d.%d.%d", &code[0], &code[1], &code[2])
	}
	return code
}
