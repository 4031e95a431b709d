package port

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/cluster/pki"
	"mailraft/internal/limit"
)

// The protocols of the port, as used in ALPN.
const (
	Raft    = "mailraft-raft/2"
	Link    = "mailraft-link/1"    // requests between members
	Content = "mailraft-content/1" // the bytes of messages
	Join    = "mailraft-join/1"    // new hosts get a certificate
	// API is HTTP/1.1 only: HTTP/2 has far more state that a client can attack, and
	// faults in Go's implementation of it let clients stop a member (CVE-2026-97032).
	API = "http/1.1"
)

const (
	handshakeTimeout = 5 * time.Second
	handshakesMax    = 256
	joinTime         = time.Minute // a connection to join is closed after this time
	joinsMax         = 32
)

// clientConnsMax limits the connections of one API client, because each connection can hold memory.
const clientConnsMax = 32

// Credentials are the certificate of this side and the CAs that it trusts.
type Credentials struct {
	Cert tls.Certificate
	// CA contains two certificates while the CA is rotated.
	CA *x509.CertPool
	// CADER is the CA that signed Cert. It is sent to new hosts, which know only its hash (pin).
	CADER []byte
	// CAs are the certificates in CA, in DER.
	CAs [][]byte
}

// Config configures a port.
type Config struct {
	Addr        string
	Credentials func() Credentials // called in each handshake
	// Allow is called in each handshake, on both sides. It returns an error if the peer must not
	// use the protocol. Nil allows all.
	Allow  func(peer pki.Identity, protocol string) error
	Now    func() time.Time // to check whether certificates have expired; nil is the wall clock
	Logger hclog.Logger
	// HandshakeTimeout limits a handshake. 0 is 5 s.
	HandshakeTimeout time.Duration
	// HandshakesMax limits the incoming handshakes in progress. 0 is 256. If there is one
	// more, the oldest is aborted, because a normal one takes only milliseconds. A quarter is
	// reserved for hosts that have a connection already.
	HandshakesMax int
}

// Port is the one TCP port over which a member talks to other members and API
// clients. Several protocols share it, so that certificates are checked in one place. The Port
// knows all its open connections, so that it can close those of a peer that has lost its access.
type Port struct {
	cfg        Config
	ln         net.Listener   // nil if it only dials
	handshakes *limit.Places  // limits handshakes in progress; only used if the port listens
	joins      *limit.Places  // limits connections of hosts that join, which have no certificate yet
	failures   *limit.Limiter // limits how many failed handshakes are logged
	work       sync.WaitGroup // goroutines for Accept and handshakes
	quit       chan struct{}

	mu     sync.Mutex
	queues map[string]*queue // the listener of each protocol
	conns  map[*Conn]struct{}
	closed bool
}

// Listen opens a port for both directions.
func Listen(cfg Config) (*Port, error) {
	p, err := Dialer(cfg)
	if err != nil {
		return nil, err
	}
	if p.ln, err = net.Listen("tcp", cfg.Addr); err != nil {
		return nil, fmt.Errorf("open cluster port: %w", err)
	}
	p.work.Go(p.acceptConnections)
	return p, nil
}

// Dialer returns a port that only dials, for a client.
func Dialer(cfg Config) (*Port, error) {
	if cfg.Credentials == nil {
		return nil, errors.New("open cluster port: Config.Credentials is missing")
	}

	if cfg.Allow == nil {
		cfg.Allow = func(pki.Identity, string) error { return nil }
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	cfg.HandshakeTimeout = cmp.Or(cfg.HandshakeTimeout, handshakeTimeout)
	cfg.HandshakesMax = cmp.Or(cfg.HandshakesMax, handshakesMax)

	return &Port{
		cfg:        cfg,
		quit:       make(chan struct{}),
		handshakes: limit.NewPlaces(cfg.HandshakesMax, cfg.HandshakesMax/4),
		joins:      limit.NewPlaces(joinsMax, 0),
		failures:   limit.New(limit.Rate{Count: 60, Per: time.Minute}),
		queues:     map[string]*queue{},
		conns:      map[*Conn]struct{}{},
	}, nil
}

// Addr returns the address on which the port listens.
func (p *Port) Addr() net.Addr { return p.ln.Addr() }

// Close closes the port and all its connections, and waits until no handshake is in
// progress.
func (p *Port) Close() error {
	p.mu.Lock()
	if p.closed {
		p.mu.Unlock()
		return nil
	}
	p.closed = true
	queues := maps.Clone(p.queues)
	p.mu.Unlock()

	close(p.quit)
	var err error
	if p.ln != nil {
		err = p.ln.Close()
	}
	p.handshakes.Close()
	for _, q := range queues {
		q.Close()
	}
	p.closeConns(func(*Conn) bool { return true })
	p.work.Wait()
	if err != nil {
		return fmt.Errorf("close cluster port: %w", err)
	}
	return nil
}

// Shortages reports whether the limits for handshakes, and for connections to join, were
// reached recently. A result is zero if its limit was not.
func (p *Port) Shortages() (handshakes, joins limit.Shortage) {
	return p.handshakes.Shortage(), p.joins.Shortage()
}

// Drop closes all connections with identities for which match returns true. Call it after
// Config.Allow has begun to refuse them. Then no handshake in progress can slip through: its
// connection is either registered already and closed here, or Config.Allow refuses it.
func (p *Port) Drop(match func(pki.Identity) bool) {
	p.closeConns(func(c *Conn) bool { return c.proto != Join && match(c.peer) })
}

// Recheck closes all connections with certificates that are no longer valid. Call it after
// a CA was removed from the credentials.
func (p *Port) Recheck() {
	creds, now := p.cfg.Credentials(), p.cfg.Now()
	p.closeConns(func(c *Conn) bool {
		if c.proto == Join || len(c.chain) == 0 {
			return false
		}
		_, err := verifyChain(c.chain, creds.CA, now, x509.ExtKeyUsageAny)
		return err != nil
	})
}

func (p *Port) closeConns(match func(*Conn) bool) {
	p.mu.Lock()
	var out []*Conn
	for c := range p.conns {
		if match(c) {
			out = append(out, c)
		}
	}
	p.mu.Unlock()
	for _, c := range out {
		c.abort()
	}
}

// addConn registers a connection. This must happen before Config.Allow is called. Otherwise
// Drop could run in between and miss the connection.
func (p *Port) addConn(c *Conn) error {
	if c.proto == Join {
		c.place = p.joins.Enter(false, c.abort)
		if c.place == nil {
			return errors.New("too many hosts are joining at the same time; try again later")
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return net.ErrClosed
	}
	if c.peer.Role == pki.RoleClient && p.countConns(c) >= clientConnsMax {
		return fmt.Errorf("%s already has %d connections", c.peer.Name, clientConnsMax)
	}
	p.conns[c] = struct{}{}
	return nil
}

// countConns returns the number of connections that have the name of the peer and the protocol of c. The caller holds mu.
func (p *Port) countConns(c *Conn) (n int) {
	for other := range p.conns {
		if other.proto == c.proto && other.peer.Name == c.peer.Name {
			n++
		}
	}
	return n
}

func (p *Port) removeConn(c *Conn) {
	c.place.Leave()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, c)
}

// keepAlive detects dead peers on idle connections.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second, Count: 3}
