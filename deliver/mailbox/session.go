package mailbox

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"github.com/emersion/go-smtp"

	"mailraft/deliver"
	"mailraft/deliver/maildir"
	"mailraft/internal/mail"
)

// session receives messages on one LMTP connection and stores them in Maildirs.
// It only acknowledges a recipient once the message is on disk, because the
// client won't retry after that.
//
// go-smtp calls a session's methods sequentially, with one exception that makes
// mu necessary: it may call Reset or Logout while LMTPData is receiving a BDAT
// message.
type session struct {
	server *Server
	conn   *smtp.Conn

	mu             sync.Mutex
	reversePath    string
	hasReversePath bool // MAIL was accepted, possibly with an empty reverse-path
	recipients     []recipient
	repliesPending bool // a message's replies haven't been sent yet
	ended          bool
}

type recipient struct {
	key  string // the string that go-smtp uses to identify the recipient
	addr mail.Address
}

// Mail implements smtp.Session.
func (s *session) Mail(from string, _ *smtp.MailOptions) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasReversePath {
		return newReply(503, "5.5.1", "nested MAIL command")
	}
	if from != "" {
		a, err := parsePath(from)
		if err != nil {
			return newReply(553, "5.1.7", "malformed sender address")
		}
		from = a.String()
	}
	s.reversePath = from
	s.hasReversePath = true
	return nil
}

// Rcpt implements smtp.Session.
func (s *session) Rcpt(to string, _ *smtp.RcptOptions) error {
	a, err := parsePath(to)
	if err != nil {
		return newReply(553, "5.1.3", "malformed address")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recipients = append(s.recipients, recipient{key: to, addr: a})
	return nil
}

// parsePath parses a path from go-smtp, which has already unquoted the local
// part. We split at the last "@" and requote the local part before validating
// it.
func parsePath(s string) (mail.Address, error) {
	local, domain, ok := strings.CutLast(s, "@")
	if !ok {
		return mail.ParseAddress(s)
	}
	return mail.ParseAddress(mail.Address{Local: local, Domain: domain}.String())
}

// Reset implements smtp.Session. go-smtp also calls it after sending a
// message's replies.
func (s *session) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endTransaction()
}

// Logout implements smtp.Session.
func (s *session) Logout() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	s.endTransaction()
	return nil
}

// endTransaction resets the envelope and marks any pending replies as sent, so
// that Server.Close stops waiting for them. s.mu must be held.
func (s *session) endTransaction() {
	s.reversePath = ""
	s.hasReversePath = false
	s.recipients = nil
	if s.repliesPending {
		s.repliesPending = false
		s.server.pending.Done()
	}
}

// beginMessage registers a new message with the server and returns its
// envelope. ok is false if the session has ended or the server is closing.
//
// Server.addMessage adds two to server.pending. LMTPData releases one when it's
// done storing the message, and endTransaction releases the other once the
// replies have been sent.
func (s *session) beginMessage() (reversePath string, recipients []recipient, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended || !s.server.addMessage() {
		return "", nil, false
	}
	s.repliesPending = true
	return s.reversePath, s.recipients, true
}

// Data implements smtp.Session. It's never called, because go-smtp uses
// LMTPData for LMTP.
func (s *session) Data(io.Reader) error { return newReply(502, "5.5.1", "this is an LMTP server") }

// LMTPData implements smtp.LMTPSession. It spools the message to a temporary
// file, then copies it into each recipient's mailbox.
func (s *session) LMTPData(r io.Reader, status smtp.StatusCollector) error {
	reversePath, recipients, ok := s.beginMessage()
	if !ok {
		io.Copy(io.Discard, r)
		return newReply(421, "4.3.2", "%s is shutting down", s.server.opts.Host)
	}
	defer s.server.pending.Done()
	content, size, err := s.receive(r)
	if err != nil {
		return s.receiveFailed(r, err)
	}
	defer content.Close()

	// If the stamp has an ID and Repeated is set, the store searches the mailbox
	// for that ID and skips the message if it's already there.
	//
	// Any message may have been sent before, so we normally set Repeated
	// ourselves. The exception is a resubmission. Members mark those as repeated
	// unless the operator asked for duplicates, so we leave the flag as it is.
	stamp, _ := mail.ReadStamp(io.NewSectionReader(content, 0, size)) // zero if there's none
	stamp.Repeated = stamp.Repeated || !mail.IsResubmission(io.NewSectionReader(content, 0, size))

	for _, to := range recipients {
		status.SetStatus(to.key, s.deliverTo(to, stamp, reversePath, io.NewSectionReader(content, 0, size)))
	}
	return nil
}

var errDisconnected = errors.New("client disconnected before the end of the message")

// receive spools the message to a temporary file, and returns the file and its
// size. The file is already unlinked, so it disappears when closed.
func (s *session) receive(r io.Reader) (*os.File, int64, error) {
	f, err := os.CreateTemp(s.server.opts.Dir, ".mailraft-in-*")
	if err != nil {
		return nil, 0, err
	}
	os.Remove(f.Name())
	// Wrapping r hides any WriteTo method, so that the copy only calls Read.
	size, err := io.Copy(f, struct{ io.Reader }{r})
	// go-smtp treats a disconnect during the last BDAT chunk as the end of the
	// message, so check whether our conn wrapper saw a read fail.
	c, ok := s.conn.Conn().(*conn)
	if err == nil && ok && c.readFailed.Load() {
		err = errDisconnected
	}
	if err != nil {
		f.Close()
		return nil, 0, err
	}
	return f, size, nil
}

// receiveFailed returns the reply for a message that couldn't be received. If
// the rest of the message can't be drained, it closes the connection, because
// the remaining data would be parsed as commands.
func (s *session) receiveFailed(r io.Reader, err error) error {
	if libraryReply, ok := errors.AsType[*smtp.SMTPError](err); ok { // the message was aborted
		return libraryReply
	}
	if _, readErr := io.Copy(io.Discard, r); readErr != nil || errors.Is(err, errDisconnected) {
		s.conn.Conn().Close()
	}
	reply, _ := s.server.store.Reply(fmt.Errorf("receive message: %w", err))
	return newReply(reply.Code, reply.Enhanced, "%s", reply.Text)
}

// deliverTo delivers the message to one recipient's mailbox and returns the
// reply, which is non-nil even on success.
func (s *session) deliverTo(to recipient, stamp mail.Stamp, reversePath string, content io.ReadSeeker) error {
	// Clients other than mailraft may send their own Return-Path, which we
	// remove because the store adds one. They may also send a message with no
	// headers. Applying any overlay inserts the missing blank line before its
	// body.
	overlay := mail.Overlay{Omit: []string{"Return-Path"}}
	r, err := s.server.store.Deliver(maildir.Message{
		Mailbox:       to.addr,
		ID:            stamp.ID,
		SkipDuplicate: stamp.Repeated,
		ReversePath:   reversePath,
		Content:       overlay.Apply(content),
	})

	log := s.server.opts.Logger.With("to", to.addr.String(), "from", reversePath)
	if err != nil {
		reply, _ := s.server.store.Reply(err)
		log.Warn("message deferred", "reply", reply.String())
		return newReply(reply.Code, reply.Enhanced, "%s", reply.Text)
	}

	log.Info("message delivered", "dir", r.Dir, "duplicate", r.Duplicate)
	if r.Duplicate {
		return newReply(250, "2.0.0", "%s", deliver.DuplicateText)
	}
	return newReply(250, "2.0.0", "saved")
}

// newReply returns a reply as an *smtp.SMTPError, which go-smtp sends
// unchanged. This also works for positive replies.
func newReply(code int, enhanced, format string, a ...any) *smtp.SMTPError {
	e := &smtp.SMTPError{Code: code, Message: fmt.Sprintf(format, a...)}
	fmt.Sscanf(enhanced, "%d.%d.%d", &e.EnhancedCode[0], &e.EnhancedCode[1], &e.EnhancedCode[2])
	return e
}
