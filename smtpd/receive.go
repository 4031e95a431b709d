package smtpd

import (
	"bytes"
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

// This file receives a message's content and hands it to the queue. A 250 reply
// makes us responsible for the message, so we only send one after the queue has
// committed it or a mail filter has deliberately discarded it.

// Data implements smtp.Session, for both DATA and BDAT. It ignores go-smtp's
// reader and gets the content from package wire (s.conn.Begin) instead. Even a
// success reply is returned as an error, since that's how we give go-smtp its
// text.
func (s *session) Data(io.Reader) error {
	resp, err := s.receiveMessage(s.conn.Begin())
	if err != nil {
		resp = s.srv.replyFor("message", s.client, err)
	}
	return smtpError(resp)
}

// receiveMessage streams m to the queue, and returns the success reply once it
// has been committed or discarded. If there are mail filters (milters), the
// message is first spooled locally for them and then uploaded with their
// changes, so that the cluster stores what will actually be delivered. If there
// are none, s.filter is nil and the unguarded calls to it below do nothing.
//
// A truncated message must never be accepted. We only call Commit after
// copyMessage has seen the end of the message, and any earlier error aborts the
// upload.
func (s *session) receiveMessage(m *wire.Message) (*mail.Reply, error) {
	receiveStart := time.Now()
	upload, err := s.srv.cfg.Queue.Begin(s.srv.ctx, s.tx.chargedTo)
	if err != nil {
		return nil, fmt.Errorf("start upload to the queue: %w", err)
	}
	shouldAbort := true
	defer func() {
		if shouldAbort {
			upload.Abort()
		}
	}()

	// Give the filters a chance to reject the message before we read its content.
	if err := s.filter.Data(); err != nil {
		return nil, err
	}

	// Filters can modify the message, so if there are any, it passes through two
	// inspectors: one as it arrives and one as it's stored. Otherwise, arriving
	// and stored are the same inspector.
	//
	//	without filters: client -> stored -> upload
	//	with filters:    client -> arriving -> filters -> stored -> upload
	stored := s.newInspector(upload)
	arriving := stored
	if s.filter != nil {
		arriving = s.newInspector(chargedSpool{filter: s.filter, upload: upload})
	}
	if err := copyMessage(arriving, m); err != nil {
		return nil, err
	}

	receiveEnd := time.Now()
	edit := s.editHeader(&arriving.headerParser)
	if err := s.checkAuthors(&arriving.headerParser, edit); err != nil {
		return nil, err
	}
	verdict, err := s.filter.End(edit.removed, edit.added)
	if err != nil {
		return nil, err
	}

	submission := mail.Submission{
		Envelope:   s.tx.copyEnvelope(),
		Trace:      s.newTrace(),
		Quarantine: verdict.Quarantine,
		Filtered:   verdict.Filtered,
	}
	submission.Envelope.Author = s.routedAuthor(&arriving.headerParser)
	hasRecipients, err := s.changeEnvelope(s.srv.ctx, &submission.Envelope, verdict)
	if err != nil {
		return nil, fmt.Errorf("apply mail filter changes to the envelope: %w", err)
	}
	if !hasRecipients {
		// Use the client's original envelope, since the filters may have removed
		// every recipient.
		by := cmp.Or(verdict.Discarded, "all recipients removed")
		return s.discardMessage(s.tx.copyEnvelope(), arriving.fields, by, m.Size()), nil
	}

	// With filters, nothing has been uploaded yet. Upload their final version
	// of the message. There's no need to call stored.finish, because
	// CopyMessage always ends the header with a blank line.
	if s.filter != nil {
		if err := s.filter.CopyMessage(stored); err != nil {
			return nil, err
		}
		edit = headerEdit{} // filter.End applied it to the content
	}

	// Uploaded content is never modified. The header fields to add and strip go
	// in an overlay.
	submission.Fields = stored.fields
	submission.Overlay = stored.overlay(edit)
	submission.Trace.AuthorDomain, submission.Trace.Passes = s.grantedAuthorDomain(&stored.headerParser, edit), stored.passes
	added := strings.Join(edit.added, "")
	stored.measureLines([]byte(added))
	submission.Envelope.MayFold = s.tx.isSubmitted() && stored.hasLongLine
	adds8Bit := !mail.IsASCII(added)
	dropUnusedExtensions(&submission.Envelope, stored.header8Bit || adds8Bit, stored.message8Bit || adds8Bit)

	if took := time.Since(receiveEnd); took > maxFilterTime {
		return nil, fmt.Errorf("mail filters took %v after the end of the message, "+
			"so the client may have timed out; it must resend the message", took)
	}

	shouldAbort = false // Commit determines the outcome from here on
	commitStart := time.Now()
	id, err := upload.Commit(s.srv.ctx, submission)
	s.srv.stats.countCommit(time.Since(commitStart))
	if err != nil {
		return nil, fmt.Errorf("commit message: %w", err)
	}

	s.srv.stats.countReceived(m.Size(), s.client.application.Name)
	s.logReceived(id, submission, "size", m.Size(),
		"took_ms", time.Since(receiveStart).Milliseconds(), "commit_ms", time.Since(commitStart).Milliseconds())
	return reply.Queued.Reply(id), nil
}

// maxFilterTime limits the time from the end of a message to the start of its
// commit. It's just over the 9 minutes that a filter is allowed, and under the
// 10 minutes that clients wait (RFC 5321 §4.5.3.2.6). If we accepted a message
// after the client had timed out, the client would resend it and cause a
// duplicate.
const maxFilterTime = 9*time.Minute + 30*time.Second

// logReceived logs an accepted message. more holds additional key-value pairs.
func (s *session) logReceived(id mail.ID, sub mail.Submission, more ...any) {
	args := append([]any{"id", id.String(), "session", sub.Trace.Session, "message_id", sub.Fields.MessageID,
		"sender", sub.Envelope.ReversePath, "recipients", len(sub.Envelope.Recipients),
		"remote", sub.Trace.Address, "protocol", sub.Trace.Protocol, "user", sub.Trace.User}, more...)
	if s.client.application.Name != "" {
		args = append(args, "application", s.client.application.Name)
	}
	if s.filter != nil { // include the ID that the filters log, and each one's summary of its changes
		args = append(args, "message", s.filter.ID(), "filtered", strings.Join(sub.Filtered, "; "))
	}
	if sub.Envelope.RewrittenFrom != "" {
		args = append(args, "original_sender", sub.Envelope.RewrittenFrom)
	}
	if sub.Quarantine != "" {
		args = append(args, "quarantine", sub.Quarantine)
	}
	s.srv.log.Info("received", args...)
}

// chargedSpool writes a message to the filters' spool. If the upload limits
// each client's share of disk space (it's a Charger), the spooled bytes count
// toward that share. Without this, a client could fill the disk with messages
// that it never finishes.
type chargedSpool struct {
	filter io.Writer
	upload Upload
}

func (c chargedSpool) Write(p []byte) (int, error) {
	if charger, ok := c.upload.(Charger); ok {
		if err := charger.Charge(len(p)); err != nil {
			return 0, err
		}
	}
	return c.filter.Write(p)
}

// inspector is an io.Writer that parses a message's header and checks for 8-bit
// data and long lines, while passing the message through to the upload or the filters.
type inspector struct {
	headerParser
	next        io.Writer
	limits      *Limits
	message8Bit bool // any part of the message, including the header, is non-ASCII
	lineLength  int  // bytes in the current line so far
	hasLongLine bool // a line exceeds mail.MaxLineLength
}

func (s *session) newInspector(next io.Writer) *inspector {
	head := headerParser{isMember: s.srv.cfg.IsMember, scan: mail.FieldScanner{Omit: omittedFields(s.tx.isSubmitted())}}
	if s.tx.env.Relay || s.client.isRestricted() { // a stranger's addresses are neither completed nor checked
		head.addressText = map[string][][]byte{}
	}
	return &inspector{headerParser: head, next: next, limits: &s.srv.cfg.Limits}
}

// Write implements io.Writer. It rejects the message as a mail loop if it has
// too many Received fields, either in total (hops) or from this cluster's
// members (ownHops).
func (in *inspector) Write(p []byte) (int, error) {
	in.message8Bit = in.message8Bit || has8Bit(p)
	in.measureLines(p)
	in.feed(p)
	if in.hops > in.limits.MaxHops {
		return 0, reply.TooManyHops.Reply()
	}
	if in.ownHops > in.limits.MaxOwnHops {
		return 0, reply.TooManyOwnHops.Reply()
	}
	return in.next.Write(p)
}

func (in *inspector) measureLines(p []byte) {
	for line := range bytes.Lines(p) {
		in.lineLength += len(line)
		in.hasLongLine = in.hasLongLine || in.lineLength > mail.MaxLineLength+len("\r\n")
		if line[len(line)-1] == '\n' {
			in.lineLength = 0
		}
	}
}

// copyMessage streams m to the inspector. It returns nil only if the whole
// message was received.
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

// dropUnusedExtensions clears env's SMTPUTF8 and 8BITMIME flags if the message
// doesn't need them, so that it can be delivered to servers without those
// extensions. Many mail libraries declare both whenever they're offered.
func dropUnusedExtensions(env *mail.Envelope, header8Bit, message8Bit bool) {
	address8Bit := !mail.IsASCII(env.ReversePath + strings.Join(env.Recipients, ""))
	env.UTF8 = env.UTF8 && (header8Bit || address8Bit)
	env.EightBit = env.EightBit && message8Bit
}

// replyFor converts err to an SMTP reply, and is the only place where that
// happens. Unexpected errors are logged along with stage, the point in the
// session such as "rcpt", and the client gets a generic temporary failure.
func (s *Server) replyFor(stage string, cl *client, err error) *mail.Reply {
	var r *mail.Reply
	switch {
	case errors.As(err, &r) && (r.Temporary() || r.Permanent()):
		return r
	case errors.Is(err, wire.ErrTooLarge):
		return reply.TooLarge.Reply(s.cfg.MaxSize())
	case errors.Is(err, wire.ErrSlow):
		return reply.MessageTimeout.Reply()
	case errors.Is(err, wire.ErrLost), errors.Is(err, wire.ErrAborted):
		return reply.ConnectionLost.Reply() // never reaches the client
	}
	s.log.Error("unexpected error, replied with a temporary failure", "stage", stage, "session", cl.sessionID, "error", err)
	return reply.TemporaryFailure.Reply()
}

// smtpError converts r, which may be a success reply, to the form that go-smtp
// expects. Don't wrap the result, because go-smtp replies 554 to any other type
// of error.
func smtpError(r *mail.Reply) error {
	return &smtp.SMTPError{
		Code:         r.Code,
		EnhancedCode: parseEnhancedCode(r),
		Message:      mail.CleanText(toASCII(r.Text), maxReplyText),
	}
}

// maxReplyText keeps reply lines within the 512-byte limit of RFC 5321 §4.5.3.1.5.
const maxReplyText = 450

// parseEnhancedCode returns r's enhanced status code (RFC 3463). It falls back
// to X.0.0 if the code is invalid or its class doesn't match r.Code.
func parseEnhancedCode(r *mail.Reply) smtp.EnhancedCode {
	code := smtp.EnhancedCode{r.Code / 100, 0, 0}
	if enhanced, _, isValid := mail.CutEnhanced(r.Code, r.Enhanced); isValid {
		fmt.Sscanf(enhanced, "%d.%d.%d", &code[0], &code[1], &code[2])
	}
	return code
}
