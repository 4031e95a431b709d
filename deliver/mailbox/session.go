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

// session receives messages on one LMTP connection and stores them in Maildirs. It confirms a
// recipient only after that mailbox has the message on disk, because the client then stops
// trying.
//
// go-smtp calls the methods one after the other, with one exception, which is the reason for
// mu: while LMTPData receives a message that was sent with BDAT, go-smtp may call Reset or Logout.
type session struct {
	server *Server
	conn   *smtp.Conn

	mu             sync.Mutex
	reversePath    string
	hasReversePath bool // MAIL was accepted; the reverse-path may be empty
	recipients     []recipient
	repliesPending bool // a message was received, and its replies were not sent yet
	ended          bool
}

type recipient struct {
	key  string // go-smtp identifies the recipient by this text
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

// parsePath parses a path from go-smtp, which has removed the quotes of the local part. So
// the local part ends at the last "@", and is quoted again before it is checked.
func parsePath(s string) (mail.Address, error) {
	at := strings.LastIndexByte(s, '@')
	if at < 0 {
		return mail.ParseAddress(s)
	}
	return mail.ParseAddress(mail.Address{Local: s[:at], Domain: s[at+1:]}.String())
}

// Reset implements smtp.Session. go-smtp calls it after it has sent the replies to a message,
// too.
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

// endTransaction resets the envelope. The caller holds mu.
func (s *session) endTransaction() {
	s.reversePath = ""
	s.hasReversePath = false
	s.recipients = nil
	if s.repliesPending {
		s.repliesPending = false
		s.server.pending.Done()
	}
}

// beginMessage returns the envelope for a new message. It returns false if the session has
// ended or the server is closing.
func (s *session) beginMessage() (reversePath string, recipients []recipient, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended || !s.server.addMessage() {
		return "", nil, false
	}
	s.repliesPending = true
	return s.reversePath, s.recipients, true
}

// Data implements smtp.Session. go-smtp does not call it, because LMTP uses LMTPData.
func (s *session) Data(io.Reader) error { return newReply(502, "5.5.1", "this is an LMTP server") }

// LMTPData implements smtp.LMTPSession. It receives the message into a temporary file, and
// copies it from there to each mailbox.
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

	// Any message may have been sent before. Only a resubmission whose stamp is not marked as repeated asks for a duplicate.
	stamp, _ := mail.ReadStamp(io.NewSectionReader(content, 0, size)) // the header field with the queue id, if any
	stamp.Repeated = stamp.Repeated || !mail.IsResubmission(io.NewSectionReader(content, 0, size))

	for _, to := range recipients {
		status.SetStatus(to.key, s.store(to, stamp, reversePath, io.NewSectionReader(content, 0, size)))
	}
	return nil
}

var errDisconnected = errors.New("client disconnected before the end of the message")

// receive writes the message to a temporary file. The file has no name any more, so the
// system removes it when it is closed.
func (s *session) receive(r io.Reader) (*os.File, int64, error) {
	if err := os.MkdirAll(s.server.opts.Dir, 0o700); err != nil {
		return nil, 0, err
	}
	f, err := os.CreateTemp(s.server.opts.Dir, ".mailraft-in-*")
	if err != nil {
		return nil, 0, err
	}
	os.Remove(f.Name())
	size, err := io.CopyBuffer(f, struct{ io.Reader }{r}, make([]byte, 64<<10))
	c, ok := s.conn.Conn().(*conn)
	if err == nil && ok && c.ended.Load() { // go-smtp can take a lost connection for the end of the message
		err = errDisconnected
	}
	if err != nil {
		f.Close()
		return nil, 0, err
	}
	return f, size, nil
}

// receiveFailed returns the reply for a message that could not be received. It closes the
// connection if the rest of the message cannot be read, because that would be taken for
// commands.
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

// store stores the message in the mailbox of one recipient, and returns the reply.
func (s *session) store(to recipient, stamp mail.Stamp, reversePath string, content io.ReadSeeker) error {
	// A client other than mailraft may send text without a header, or a Return-Path field.
	overlay := mail.Overlay{Omit: []string{"Return-Path"}}
	r, err := s.server.store.Deliver(maildir.Message{
		Mailbox:     to.addr,
		ID:          stamp.ID,
		Repeated:    stamp.Repeated,
		ReversePath: reversePath,
		Content:     overlay.Apply(content),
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

// newReply returns a reply, also a positive one, as the type of error that go-smtp sends
// unchanged.
func newReply(code int, enhanced, format string, a ...any) *smtp.SMTPError {
	e := &smtp.SMTPError{Code: code, Message: fmt.Sprintf(format, a...)}
	fmt.Sscanf(enhanced, "%d.%d.%d", &e.EnhancedCode[0], &e.EnhancedCode[1], &e.EnhancedCode[2])
	return e
}
