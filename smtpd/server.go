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

	"mailraft/internal/limit"
	"mailraft/internal/mail"
)

// This file has the Server and the interfaces that keep it independent of Raft and storage.

// Queue accepts messages. Begin is called before the client may send the content. When
// the server closes, ctx is canceled, and Write and Commit must return.
type Queue interface {
	Begin(ctx context.Context, client mail.Client) (Upload, error)
}

// Upload is a message that is being received. Either Commit or Abort is called, exactly
// once and as the last method. The result of Commit is valid even if the client has
// disconnected. Write must not keep the slice. The caller leaves those fields of the
// submission empty that say where the content is stored: the Upload sets them.
type Upload interface {
	io.Writer
	Commit(context.Context, mail.Submission) (mail.ID, error)
	Abort()
}

// Charger is an Upload that limits the disk space of its client.
type Charger interface {
	// Charge counts bytes that the message takes on the disk outside of the upload. It returns an error
	// if the client must wait for space.
	Charge(bytes int) error
}

// Directory decides whether mail for a recipient is accepted. If not, Verify returns a
// *mail.Reply. If relay is true, the client may also send to domains that are not ours.
type Directory interface {
	Verify(ctx context.Context, rcpt mail.Address, relay bool, client mail.Client) error
}

// Gate reports whether this member can accept mail. It is asked when a client connects,
// and at each MAIL command.
type Gate interface {
	Ready() error
}

// Config configures a Server.
type Config struct {
	Hostname      string // name of this server, used in replies and in Received fields
	DefaultDomain string // domain of addresses without one, such as <postmaster>; default Hostname
	ASCII         bool   // do not offer SMTPUTF8 (RFC 6531)

	Queue     Queue
	Directory Directory
	Gate      Gate
	Users     Users // checks passwords; may be nil if no listener offers AUTH

	// UserOfDetail returns the user of a recipient user+detail if the mailbox may store a message once for each
	// detail, and otherwise "".
	UserOfDetail func(mail.Address) string

	// IsOwnAddress reports whether a sender is another address of a user, such as an alias.
	IsOwnAddress func(user, sender mail.Address) bool

	Resolver Resolver // finds the names of clients; nil if they are not looked up
	SpoolDir string   // has large messages while milters check them; default os.TempDir()

	// Own reports whether a host in a Received field is a member of our cluster, so that mail
	// loops are detected early. It may be nil.
	Own func(host string) bool

	// Rejected is called before each reply with a code of 400 or above. The reply
	// waits for it. Empty fields of the envelope are unknown.
	Rejected func(client mail.Trace, e mail.Envelope, reply string)

	GuessDelay time.Duration // delay of the reply for each failed authentication; default 1s

	SizeMax func() int64 // largest message, in bytes; no limit if it returns 0

	Limits Limits

	Logger hclog.Logger
}

// Server is an SMTP server with any number of listeners.
type Server struct {
	cfg            Config
	log            hclog.Logger
	smtp           *smtp.Server
	stats          stats
	rates          rates
	places         *limit.Places // limits the open connections
	recipientBytes atomic.Int64  // memory used by the recipients of all open transactions
	lookups        chan struct{} // has a value for each running lookup of a client's name

	guesses      guesses
	handshakeLog handshakeLog

	ctx           context.Context // context of all listeners, connections and uploads; canceled by Close
	cancel        context.CancelFunc
	draining      context.Context // canceled by Drain
	startDraining context.CancelFunc
	serving       sync.WaitGroup // number of running accept loops

	mu         sync.Mutex
	perClient  map[netip.Prefix]int // accepted connections of each client that is not exempt
	clients    int                  // connections that got the greeting 220
	clientLeft chan struct{}        // wakes Drain
}

// New creates a server without listeners.
func New(cfg Config) *Server {
	cfg.GuessDelay = cmp.Or(cfg.GuessDelay, time.Second)
	cfg.DefaultDomain = cmp.Or(cfg.DefaultDomain, cfg.Hostname)

	reserved := cfg.Limits.Sessions / 4 // for our own users and servers
	s := &Server{
		cfg:          cfg,
		log:          cfg.Logger,
		perClient:    map[netip.Prefix]int{},
		stats:        stats{Counts: newCounts()},
		rates:        newRates(cfg.Limits),
		places:       limit.NewPlaces(cfg.Limits.Sessions, reserved),
		lookups:      make(chan struct{}, lookupsMax),
		handshakeLog: newHandshakeLog(),
		clientLeft:   make(chan struct{}, 1),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.draining, s.startDraining = context.WithCancel(context.Background())

	s.smtp = smtp.NewServer(smtp.BackendFunc(s.newSession))
	s.smtp.Domain = cfg.Hostname
	s.smtp.MaxLineLength = 0     // package wire limits commands; this limit would apply to messages, too
	s.smtp.EnableSMTPUTF8 = true // parseSender rejects it if it is not offered
	s.smtp.EnableDSN = true
	// go-smtp only logs panics and errors of Accept.
	s.smtp.ErrorLog = s.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Error})
	return s
}

// beginServing counts a new accept loop. It returns false if the server is closed.
func (s *Server) beginServing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return false
	}
	s.serving.Add(1)
	return true
}

// Drain closes the server to new work and waits until all open transactions have ended.
// Connections without a transaction are closed. New connections and transactions get the
// reply 421, so the listeners stay open. Draining cannot be undone. Only one goroutine may wait in Drain.
func (s *Server) Drain(ctx context.Context) error {
	s.startDraining()
	for {
		s.mu.Lock()
		clients := s.clients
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

// Close closes all listeners and connections, and cancels commits in progress. It returns
// when all goroutines of the server have ended.
func (s *Server) Close() error {
	s.mu.Lock()
	s.cancel() // under the lock, so that no accept loop begins from now on
	s.mu.Unlock()
	// Shutdown waits for the goroutines of all connections. The accept loops must have ended
	// before, because they start new ones.
	s.serving.Wait()
	if err := s.smtp.Shutdown(context.Background()); err != nil && err != smtp.ErrServerClosed {
		s.log.Debug("error closing SMTP listeners at shutdown", "error", err) // Serve has closed them
	}
	return nil
}
