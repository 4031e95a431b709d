package smtpd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/emersion/go-smtp"
	"github.com/hashicorp/go-hclog"

	"mailraft/internal/directory"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
)

// A Queue stores incoming messages. Begin starts an upload, whose disk space
// counts toward client's share. It's called before the client is invited to
// send the content. ctx is canceled when the server closes, at which point the
// upload's Write and Commit must return.
type Queue interface {
	Begin(ctx context.Context, client mail.Client) (Upload, error)
}

// An Upload receives one message. The server writes the content and then calls
// either Commit or Abort, exactly once. Write must not retain the slice it's
// given.
//
// Commit's result stands even if the client has disconnected. The Upload is
// responsible for filling in the Submission fields that say where the content
// is stored.
type Upload interface {
	io.Writer
	Commit(context.Context, mail.Submission) (mail.ID, error)
	Abort()
}

// Charger is an optional interface for an [Upload] that limits each client's
// disk usage.
type Charger interface {
	// Charge accounts for disk space that the message uses outside the upload,
	// such as in the filter spool. It returns an error if the client has to
	// wait for space to free up.
	Charge(bytes int) error
}

// A Directory validates recipients. Verify returns nil to accept rcpt, or a
// *mail.Reply to reject it. If relay is true, the client may also send to other
// domains. client identifies who is asking, so that no one client can use up
// the capacity for lookups.
type Directory interface {
	Verify(ctx context.Context, rcpt mail.Address, relay bool, client mail.Client) error
}

// A Gate controls whether this member accepts mail. Ready is called when a
// client connects and at each MAIL command, and returns an error to turn the
// client away.
type Gate interface {
	Ready() error
}

// Config configures a Server. Its function fields are required unless noted otherwise.
type Config struct {
	Hostname        string // this server's name in replies and Received headers
	DefaultDomain   string // appended to unqualified addresses such as <postmaster>; defaults to Hostname
	DisableSMTPUTF8 bool   // don't offer SMTPUTF8 (RFC 6531)

	Queue     Queue
	Directory Directory
	Gate      Gate
	// RefusesSessions is optional. While it returns true, new clients get a 421
	// reply, but open sessions continue.
	RefusesSessions func() bool
	Users           Users // may be nil if no listener offers AUTH

	// SubaddressUser returns the user that a subaddress belongs to, such as
	// bob@example.org for bob+lists@example.org. The server uses it to limit
	// the subaddresses per user in one message, since the mailbox server may
	// store a separate copy for each. It returns "" if the recipient isn't a
	// subaddress, or can't cause such an extra copy.
	SubaddressUser func(mail.Address) string

	// IsOwnAddress reports whether sender belongs to user, for example as an alias.
	IsOwnAddress func(user, sender mail.Address) bool
	// IsOurDomain reports whether a domain's addresses belong to our own users.
	// isLoginDomain is set if it's also the domain of the client's login.
	IsOurDomain func(domain string, isLoginDomain bool) bool
	// Applications returns the declared applications, which the server won't modify.
	// If it's nil, there are none.
	Applications func() []directory.Application

	Resolver Resolver // looks up client hostnames; nil disables lookups
	SpoolDir string   // holds large messages during filtering; defaults to os.TempDir()

	// IsMember reports whether a host named in a Received header is a cluster
	// member, which lets us detect mail loops early. It may be nil.
	IsMember func(host string) bool

	// Rejected is called synchronously before each 4xx or 5xx reply, so that
	// the rejection can be recorded for administrators to search. It isn't
	// called when a connection limit turns a client away as soon as it
	// connects. Envelope fields that aren't known are left empty.
	Rejected func(client mail.Trace, e mail.Envelope, reply string)

	AuthFailureDelay time.Duration // reply delay added by each failed login; defaults to 1s

	MaxSize func() int64 // returns the message size limit in bytes, or 0 for none

	Limits Limits

	Logger hclog.Logger
}

// A Server is an SMTP server. It can serve any number of listeners, which share
// its limits and queue.
type Server struct {
	cfg             Config
	log             hclog.Logger
	smtp            *smtp.Server
	stats           stats
	authOutage      authOutage
	rates           rates
	slots           *limit.Slots  // enforces Limits.MaxSessions
	recipientBytes  atomic.Int64  // memory used by recipients in all open transactions
	lookupSemaphore chan struct{} // limits concurrent hostname lookups

	authThrottle  authThrottle
	limitedLogins limitedLogins
	handshakeLog  handshakeLog

	ctx           context.Context // for all listeners, connections and uploads; canceled by Close
	cancel        context.CancelFunc
	draining      context.Context // canceled by Drain
	startDraining context.CancelFunc
	serving       sync.WaitGroup // running accept loops

	mu             sync.Mutex
	connsPerClient map[netip.Prefix]int // open connections per IPv4 address or IPv6 /64, unless exempt; guarded by mu
	greetedConns   int                  // open connections that got a 220 greeting; guarded by mu
	clientLeft     chan struct{}        // wakes Drain when greetedConns is decremented
}

// New returns a new Server. Call [Server.Serve] to start accepting connections.
func New(cfg Config) *Server {
	cfg.AuthFailureDelay = cmp.Or(cfg.AuthFailureDelay, time.Second)
	cfg.DefaultDomain = cmp.Or(cfg.DefaultDomain, cfg.Hostname)
	if cfg.Applications == nil {
		cfg.Applications = func() []directory.Application { return nil }
	}

	reserved := cfg.Limits.MaxSessions / 4 // connections that only our own users and servers may use; see isKnown
	s := &Server{
		cfg:             cfg,
		log:             cfg.Logger,
		connsPerClient:  map[netip.Prefix]int{},
		stats:           stats{Counts: newCounts()},
		rates:           newRates(cfg.Limits),
		slots:           limit.NewSlots(cfg.Limits.MaxSessions, reserved),
		lookupSemaphore: make(chan struct{}, maxLookups),
		handshakeLog:    newHandshakeLog(),
		clientLeft:      make(chan struct{}, 1),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.draining, s.startDraining = context.WithCancel(context.Background())

	s.smtp = smtp.NewServer(smtp.BackendFunc(s.newSession))
	s.smtp.Domain = cfg.Hostname
	s.smtp.MaxLineLength = 0     // go-smtp would apply this to messages too; package wire limits commands
	s.smtp.EnableSMTPUTF8 = true // always parse the parameter; parseSender enforces cfg.DisableSMTPUTF8
	s.smtp.EnableDSN = true
	// go-smtp only logs panics and Accept errors, so use the error level.
	s.smtp.ErrorLog = s.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Error})
	return s
}

// beginServing registers an accept loop with s.serving. It returns false if the
// server is closed.
func (s *Server) beginServing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return false
	}
	s.serving.Add(1)
	return true
}

// Drain stops accepting new mail and waits for open transactions to finish. It
// returns an error if ctx is done first. Idle connections are closed. The
// listeners stay open, but new connections and transactions get a 421 reply.
//
// Draining can't be undone. Drain must not be called concurrently.
func (s *Server) Drain(ctx context.Context) error {
	s.startDraining()
	for {
		s.mu.Lock()
		clients := s.greetedConns
		s.mu.Unlock()
		if clients == 0 {
			return nil
		}
		select {
		case <-s.clientLeft:
		case <-ctx.Done():
			return fmt.Errorf("drain SMTP: %d sessions are still open: %w", clients, ctx.Err())
		}
	}
}

// Close closes all listeners and connections and cancels any commits in
// progress. It waits for the server's goroutines to exit, and always returns
// nil.
func (s *Server) Close() error {
	s.mu.Lock()
	s.cancel() // under the lock, so that beginServing can't race with Wait below
	s.mu.Unlock()
	// Wait for the accept loops first, so that they can't start new connections
	// while Shutdown is waiting for the existing ones.
	s.serving.Wait()
	if err := s.smtp.Shutdown(context.Background()); err != nil && err != smtp.ErrServerClosed {
		s.log.Debug("error closing SMTP listeners at shutdown", "error", err) // Serve already closed them
	}
	return nil
}
