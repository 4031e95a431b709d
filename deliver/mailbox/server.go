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
	Dir    string // directory of the copy; it is created if it is missing
	Host   string // host name for the greeting
	Logger hclog.Logger
}

// Server is an LMTP server for one copy.
type Server struct {
	opts  Options
	store *maildir.Store
	smtp  *smtp.Server

	mu      sync.Mutex
	closing bool
	// pending counts each message twice: until it is stored, and until its replies are sent.
	pending sync.WaitGroup
}

// New returns a server. It accepts no connections before Serve.
func New(o Options) *Server {
	s := &Server{
		opts:  o,
		store: maildir.New(maildir.Options{Dir: o.Dir, Host: o.Host, Create: true}),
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
	s.closing = true
	s.mu.Unlock()

	closeConnections := sync.OnceValue(s.smtp.Close)
	stop := context.AfterFunc(ctx, func() { _ = closeConnections() }) // without connections, the pending messages fail soon
	defer stop()
	s.pending.Wait()
	err := closeConnections()
	if errors.Is(err, smtp.ErrServerClosed) {
		return nil
	}
	return err
}

// addMessage counts a new message. It returns false if the server is closing. Otherwise
// pending.Done must be called twice: when the message is stored, and when its replies are sent.
func (s *Server) addMessage() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return false
	}
	s.pending.Add(2)
	return true
}
