package smtpd

import (
	"cmp"
	"context"
	"crypto/rand"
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
	"mailraft/smtpd/wire"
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
	Bare   wire.Bare // what to do with NUL, and with CR or LF outside a CRLF pair

	Logger hclog.Logger
	Rand   io.Reader // source of session IDs; default crypto/rand
}

// Server is an SMTP server with any number of listeners.
type Server struct {
	cfg            Config
	log            hclog.Logger
	wire           wire.Config
	smtp           *smtp.Server
	stats          stats
	rates          rates
	places         *limit.Places // limits the open connections
	recipientBytes atomic.Int64  // memory used by the recipients of all open transactions
	lookups        chan struct{} // has a value for each running lookup of a client's name

	guesses      guesses
	handshakeLog handshakeLog

	ctx     context.Context // context of all uploads; canceled by Close
	cancel  context.CancelFunc
	serving sync.WaitGroup // number of running accept loops

	mu        sync.Mutex
	listeners []*wire.Listener
	perClient map[netip.Prefix]int // accepted connections of each client that is not exempt
	clients   int                  // connections that got the greeting 220
	draining  bool
	closed    bool
	drained   chan struct{} // closed when the server is draining and has no clients
}

// New creates a server without listeners.
func New(cfg Config) *Server {
	cfg = cfg.withDefaults()
	reserved := cfg.Limits.Sessions / 4 // for our own users and servers
	s := &Server{
		cfg:          cfg,
		log:          cfg.Logger,
		perClient:    map[netip.Prefix]int{},
		stats:        stats{rejects: map[Reject]int64{}, auths: map[string]int64{}, limited: map[string]int64{}},
		rates:        newRates(cfg.Limits),
		places:       limit.NewPlaces(cfg.Limits.Sessions, reserved),
		lookups:      make(chan struct{}, lookupsMax),
		handshakeLog: newHandshakeLog(),
		drained:      make(chan struct{}),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.wire = wire.Config{
		Domain:        cfg.Hostname,
		DefaultDomain: cfg.DefaultDomain,
		SizeMax:       cfg.SizeMax,
		Bare:          cfg.Bare,
		Timeouts:      cfg.Limits.Times,
		RateMin:       cfg.Limits.RateMin,
		ErrorsMax:     cfg.Limits.Errors,
		CommandsMax:   cfg.Limits.Commands,
		EarlyTalkers:  cfg.Limits.EarlyTalkers,
		GreetDelay:    s.greetDelay,
		ProxyFailed:   s.proxyFailed,
		Greet:         s.greetClient,
		Refused:       s.recordRejection,
		Closed:        s.connectionClosed,
	}
	if cfg.ASCII {
		s.wire.Hide = []string{"SMTPUTF8"}
	}
	s.smtp = smtp.NewServer(smtp.BackendFunc(s.newSession))
	s.smtp.Domain = cfg.Hostname
	s.smtp.MaxLineLength = 0     // package wire limits commands; this limit would apply to messages, too
	s.smtp.EnableSMTPUTF8 = true // parseSender rejects it if it is not offered
	s.smtp.EnableDSN = true
	// go-smtp only logs panics and errors of Accept.
	s.smtp.ErrorLog = s.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Error})
	return s
}

func (cfg Config) withDefaults() Config {
	cfg.GuessDelay = cmp.Or(cfg.GuessDelay, time.Second)
	cfg.DefaultDomain = cmp.Or(cfg.DefaultDomain, cfg.Hostname)
	if cfg.Rand == nil {
		cfg.Rand = rand.Reader
	}
	return cfg
}

// addListener registers a listener before it accepts connections. It returns false if the
// server is closed.
func (s *Server) addListener(l *wire.Listener) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	if s.draining {
		l.Drain()
	}
	s.listeners = append(s.listeners, l)
	s.serving.Add(1)
	return true
}

// Drain closes the server to new work and waits until all open transactions have ended.
// Connections without a transaction are closed. New connections and transactions get the
// reply 421, so the listeners stay open. Draining cannot be undone.
func (s *Server) Drain(ctx context.Context) error {
	s.mu.Lock()
	listeners := s.listeners
	if !s.draining {
		s.draining = true
		s.signalIfDrained()
	}
	s.mu.Unlock()
	for _, l := range listeners {
		l.Drain()
	}
	select {
	case <-s.drained:
		return nil
	case <-ctx.Done():
		s.mu.Lock()
		defer s.mu.Unlock()
		return fmt.Errorf("drain SMTP: %d sessions are still open: %w", s.clients, ctx.Err())
	}
}

// signalIfDrained ends the wait of Drain if no client is left. The caller holds mu.
func (s *Server) signalIfDrained() {
	if !s.draining || s.clients > 0 {
		return
	}
	select {
	case <-s.drained:
	default:
		close(s.drained)
	}
}

// Close closes all listeners and connections, and cancels commits in progress. It returns
// when all goroutines of the server have ended.
func (s *Server) Close() error {
	s.mu.Lock()
	s.closed = true
	listeners := s.listeners
	s.listeners = nil
	s.mu.Unlock()
	s.cancel()
	for _, l := range listeners {
		l.Kill()
		l.Close()
	}
	// Shutdown waits for the goroutines of all connections. The accept loops must have ended
	// before, because they start new ones.
	s.serving.Wait()
	if err := s.smtp.Shutdown(context.Background()); err != nil && err != smtp.ErrServerClosed {
		s.log.Debug("cannot close SMTP listeners again", "error", err) // they were closed above
	}
	return nil
}
