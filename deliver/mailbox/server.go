// Package mailbox is an LMTP server (RFC 2033) that stores mail in the Maildirs of one copy of
// a mailbox database. With it, the members of the mail queue can deliver to a host that has
// Maildirs, but runs no member itself.
//
// It accepts every valid address, and answers for each recipient after that mailbox has the
// message on disk. It recognizes a message that a member sends again by its queue id. There is
// no queue and no authentication: everybody who can connect can deliver, so it must listen only
// where the members can connect.
package mailbox

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/emersion/go-smtp"
	"github.com/hashicorp/go-hclog"

	"mailraft/deliver/maildir"
)

const (
	recipientsMax  = 1000
	connectionsMax = 256
	lineMax        = 1 << 20          // in bytes; go-smtp applies it to the message too
	readTimeout    = 5 * time.Minute  // for each read (RFC 5321 §4.5.3.2.7)
	silentTimeout  = 10 * time.Second // if all connections are in use
	writeTimeout   = time.Minute
)

// Options configures a Server.
type Options struct {
	Dir     string // directory of the copy
	Host    string // host name for the greeting
	Create  bool   // create missing directories
	SizeMax int64  // of a message, in bytes; 0 means no limit
	Logger  hclog.Logger
}

// Server is an LMTP server for one copy.
type Server struct {
	opts  Options
	store *maildir.Store
	smtp  *smtp.Server

	mu      sync.Mutex
	closing bool
	// pending counts messages that are being received or stored, plus messages whose replies
	// were not sent yet.
	pending int
	idle    chan struct{} // closed when closing is true and pending is 0
}

// New returns a server. It accepts no connections before Serve.
func New(o Options) *Server {
	s := &Server{
		opts:  o,
		store: maildir.New(maildir.Options{Dir: o.Dir, Host: o.Host, Create: o.Create}),
		idle:  make(chan struct{}),
	}
	s.smtp = smtp.NewServer(smtp.BackendFunc(func(c *smtp.Conn) (smtp.Session, error) {
		return &session{server: s, conn: c}, nil
	}))
	s.smtp.LMTP = true
	s.smtp.Domain = o.Host
	s.smtp.MaxRecipients = recipientsMax
	s.smtp.MaxLineLength = lineMax
	s.smtp.WriteTimeout = writeTimeout
	s.smtp.EnableSMTPUTF8 = true
	s.smtp.ErrorLog = o.Logger.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Warn})
	if o.SizeMax > 0 {
		s.smtp.MaxMessageBytes = o.SizeMax + 1 // go-smtp rejects a message of exactly the maximum size
	}
	return s
}

// Serve accepts connections from l. It returns nil after Close.
func (s *Server) Serve(l net.Listener) error {
	err := s.smtp.Serve(newListener(l, connectionsMax, silentTimeout))
	if errors.Is(err, net.ErrClosed) || errors.Is(err, smtp.ErrServerClosed) {
		return nil
	}
	return err
}

// Close rejects new messages, waits for the pending ones until ctx ends, and closes all
// connections.
func (s *Server) Close(ctx context.Context) error {
	s.mu.Lock()
	first := !s.closing
	s.closing = true
	if first && s.pending == 0 {
		close(s.idle)
	}
	s.mu.Unlock()
	select {
	case <-s.idle:
	case <-ctx.Done():
	}
	err := s.smtp.Close()
	<-s.idle // without connections, the pending messages fail soon
	if errors.Is(err, smtp.ErrServerClosed) {
		return nil
	}
	return err
}

// addMessage counts a new message. It returns false if the server is closing. Otherwise
// finishStep must be called twice: when the message is stored, and when its replies are sent.
func (s *Server) addMessage() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return false
	}
	s.pending += 2
	return true
}

// finishStep counts one of the two steps of a message as done, see addMessage.
func (s *Server) finishStep() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending--
	if s.closing && s.pending == 0 {
		close(s.idle)
	}
}
