package milter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/await"
)

// Policy decides what happens to a message if a filter is away: the filter cannot
// be reached, does not answer in time, closes the connection early, or violates
// the protocol. No policy rejects the message permanently, because the failure is
// temporary.
type Policy int

// The policies.
const (
	Tempfail   Policy = iota // reply 451, or 421 if the filter stays away
	Accept                   // accept the message without this filter
	Quarantine               // accept the message, and put it into quarantine
)

var policies = []string{"tempfail", "accept", "quarantine"}

// String returns the policy as it is written in the configuration.
func (p Policy) String() string { return policies[p] }

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *Policy) UnmarshalText(b []byte) error {
	i := slices.Index(policies, string(b))
	if i < 0 {
		return fmt.Errorf("%q: must be tempfail, accept or quarantine", b)
	}
	*p = Policy(i)
	return nil
}

// Config describes a filter. Zero durations and numbers stand for the defaults.
type Config struct {
	Name     string
	Address  string        // inet:HOST:PORT or unix:/PATH
	Connect  time.Duration // timeout for connecting and negotiating; default 30s
	Command  time.Duration // timeout for the answer to an envelope command; default 30s
	Content  time.Duration // timeout for the answer to a part of the message, or to its end; default 5m
	WhenAway Policy
	SizeMax  int64 // in bytes; larger messages skip this filter; 0 means no limit
	OpenMax  int   // connections at the same time; default 200

	Logger hclog.Logger
	Dial   func(ctx context.Context, network, address string) (net.Conn, error) // default net.Dialer.DialContext
}

// Filter is one external filter program, such as Rspamd, shared by all SMTP sessions. It opens
// the connections to the program, and remembers whether the program works. So one session's
// failure spares the other sessions the same timeout, and administrators see it in the status.
type Filter struct {
	cfg              Config
	log              hclog.Logger
	network, address string
	slots            *slots // limits the connections to Config.OpenMax

	mu            sync.Mutex
	lastAnswer    time.Time
	connectFailed time.Time // last failed attempt to connect; zero after a successful one
	state         State     // without Open
}

// New returns a filter. It does not connect yet. It returns an error if the address
// is invalid.
func New(cfg Config) (*Filter, error) {
	network, address, err := parseAddress(cfg.Address)
	if err != nil {
		return nil, err
	}

	cfg.Connect = cmp.Or(cfg.Connect, 30*time.Second)
	cfg.Command = cmp.Or(cfg.Command, 30*time.Second)
	cfg.Content = cmp.Or(cfg.Content, 5*time.Minute)
	cfg.OpenMax = cmp.Or(cfg.OpenMax, 200)
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	if cfg.Dial == nil {
		cfg.Dial = new(net.Dialer).DialContext
	}

	return &Filter{
		cfg:     cfg,
		log:     cfg.Logger.With("milter", cfg.Name),
		network: network,
		address: address,
		slots:   newSlots(cfg.OpenMax),
		state:   State{Name: cfg.Name, Address: cfg.Address, WhenAway: cfg.WhenAway, Verdicts: map[string]int64{}},
	}, nil
}

// Name returns the name that the filter has in the configuration.
func (f *Filter) Name() string { return f.cfg.Name }

// isTooLarge reports whether a message of the given size skips this filter.
func (f *Filter) isTooLarge(size int64) bool { return f.cfg.SizeMax > 0 && size > f.cfg.SizeMax }

// parseAddress parses an address in the syntax that Postfix uses for milters.
func parseAddress(s string) (network, address string, err error) {
	kind, rest, _ := strings.Cut(s, ":")
	switch {
	case kind == "unix" && strings.HasPrefix(rest, "/"):
		return "unix", rest, nil
	case kind == "inet":
		host, port, err := net.SplitHostPort(rest)
		if err == nil && host != "" && port != "" {
			return "tcp", rest, nil
		}
	}
	return "", "", fmt.Errorf("%q: must be inet:HOST:PORT or unix:/PATH", s)
}

// reconnectDelay is the time after a failed attempt to connect in which other
// sessions fail immediately, so that they do not all wait for the same timeout.
const reconnectDelay = 2 * time.Second

var errRecentFailure = errors.New("a recent connection attempt failed")

// open waits for a free slot, which is the right to have a connection, and connects to the
// filter. The connection keeps its slot until the session gives it back.
func (f *Filter) open(ctx context.Context) (*conn, error) {
	f.mu.Lock()
	failedRecently := time.Since(f.connectFailed) < reconnectDelay
	f.mu.Unlock()
	if failedRecently {
		return nil, errRecentFailure
	}
	s, err := f.slots.acquire(ctx, f.cfg.Connect)
	if err != nil {
		return nil, err
	}
	if s.conn, err = f.dial(ctx); err != nil {
		s.free()
		return nil, err
	}
	s.conn.slot = s
	return s.conn, nil
}

func (f *Filter) dial(ctx context.Context) (*conn, error) {
	limited, cancel := context.WithTimeout(ctx, f.cfg.Connect)
	defer cancel()
	nc, err := f.cfg.Dial(limited, f.network, f.address)
	var c *conn
	if err == nil {
		c, err = newConn(ctx, nc, f.cfg.Connect)
	}
	f.mu.Lock()
	f.connectFailed = time.Time{}
	// If the caller has given up, the failure says nothing about the filter.
	if err != nil && ctx.Err() == nil {
		f.connectFailed = time.Now()
	}
	f.mu.Unlock()
	return c, err
}

// Probe connects to the filter to check whether it works. It does nothing if the
// filter has answered within the given time.
func (f *Filter) Probe(ctx context.Context, within time.Duration) {
	f.mu.Lock()
	known := !f.state.Away && time.Since(f.lastAnswer) < within
	f.mu.Unlock()
	if known {
		return
	}
	c, err := f.dial(ctx)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		f.recordFailure(err)
		return
	}
	f.recordAnswer()
	c.quit()
}

// recordAnswer notes that the filter works.
func (f *Filter) recordAnswer() {
	f.mu.Lock()
	wasAway, since := f.state.Away, f.state.Since
	f.lastAnswer = time.Now()
	f.state.Away, f.state.Since, f.state.Error = false, time.Time{}, ""
	f.mu.Unlock()
	if wasAway {
		f.log.Info("milter recovered", "downtime", time.Since(since).Round(time.Second))
	}
}

// recordFailure notes that the filter is away. It logs only the first failure in a
// row.
func (f *Filter) recordFailure(err error) {
	f.mu.Lock()
	first := !f.state.Away
	f.state.Away, f.state.Error = true, err.Error()
	if first {
		f.state.Since = time.Now()
	}
	f.mu.Unlock()
	if first {
		f.log.Warn("milter failed", "address", f.cfg.Address, "when_away", f.cfg.WhenAway.String(), "error", err)
	}
}

// restartMax is the longest time that a restart of a filter takes. A filter that is
// away for longer has another problem.
const restartMax = 10 * time.Second

// awayFor returns how long the filter has been away, or 0 if it works.
func (f *Filter) awayFor() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.state.Away {
		return 0
	}
	return time.Since(f.state.Since)
}

// countVerdict counts a decision about a message or a recipient.
func (f *Filter) countVerdict(verdict string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state.Verdicts[verdict]++
}

func (f *Filter) countMessage(took time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state.Messages++
	f.state.Took += took
}

// State describes a filter for status views and metrics.
type State struct {
	Name, Address string
	WhenAway      Policy
	Away          bool
	Since         time.Time        // start of the failure, if Away
	Error         string           // its cause, if Away
	Open          int              // connections
	Verdicts      map[string]int64 // decisions by kind, such as accept and reject
	Messages      int64            // messages that the filter has seen, at least until it decided
	Took          time.Duration    // total time spent waiting for answers about them
}

// State returns the current state of the filter.
func (f *Filter) State() State {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.state
	s.Open, s.Verdicts = f.slots.used(), maps.Clone(s.Verdicts)
	return s
}

const (
	probeInterval = 5 * time.Second
	probeQuiet    = time.Minute // a filter that has answered within this time is not probed
)

// KeepProbing connects to the filter regularly until ctx ends, so that the status shows a failure
// before it affects mail.
func (f *Filter) KeepProbing(ctx context.Context) {
	for {
		f.Probe(ctx, probeQuiet)
		if !await.Sleep(ctx, probeInterval) {
			return
		}
	}
}
