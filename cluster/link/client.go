package link

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/await"
)

const (
	dialTimeout = 5 * time.Second
	minBackoff  = 50 * time.Millisecond // initial delay before redialing after a failure
	maxBackoff  = 2 * time.Second
)

var errClosed = errors.New("link client closed")

// A Dialer opens a connection to the member at addr.
type Dialer func(ctx context.Context, addr string) (net.Conn, error)

// Client sends requests to other members. It dials on demand and shares one
// connection per address among all calls. It is safe for concurrent use.
//
// After a failed dial, the Client backs off. Calls to a member that is down
// then fail immediately instead of each waiting for a dial.
type Client struct {
	dial   Dialer
	logger hclog.Logger
	ctx    context.Context
	cancel context.CancelCauseFunc
	work   sync.WaitGroup

	mu    sync.Mutex
	peers map[string]*peer
}

// peer is the connection state for one address, which is either idle, dialing,
// connected or backing off. All fields are guarded by Client.mu.
type peer struct {
	conn       *clientConn   // nil if not connected
	dialDone   chan struct{} // closed when the current dial finishes; nil if not dialing
	err        error         // why the last dial or connection failed
	backingOff bool          // if set, calls fail with err instead of dialing
	backoff    time.Duration // most recent delay; doubles with each consecutive failure
}

// NewClient returns a Client that opens its connections with dial.
func NewClient(dial Dialer, logger hclog.Logger) *Client {
	ctx, cancel := context.WithCancelCause(context.Background())
	return &Client{dial: dial, logger: logger, ctx: ctx, cancel: cancel, peers: map[string]*peer{}}
}

// Close closes all connections, failing any pending calls, and waits for the
// Client's goroutines to exit.
func (c *Client) Close() {
	c.mu.Lock()
	c.cancel(errClosed)
	c.mu.Unlock()
	c.work.Wait()
}

// Call sends a request to the member at addr and returns the response.
//
// If the remote handler fails, the error is a *mail.Reply or an [Error]. If no
// response arrives, the error wraps [ErrUnreachable], [ErrUnknownOutcome] or
// [ErrTooLarge].
//
// After a failed connection attempt, calls to addr fail immediately so that the
// caller can try another member. This backoff starts at 50ms and doubles up to
// 2s.
func (c *Client) Call(ctx context.Context, addr string, kind byte, body []byte) ([]byte, error) {
	if len(body) > maxBody {
		return nil, fmt.Errorf("call %s: %w: %d bytes", addr, ErrTooLarge, len(body))
	}
	conn, err := c.connect(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("call %s: %w: %w", addr, ErrUnreachable, err)
	}
	resp, err := conn.call(ctx, kind, body)
	if errors.Is(err, ErrUnreachable) || errors.Is(err, ErrUnknownOutcome) {
		return nil, fmt.Errorf("call %s: %w", addr, err)
	}
	return resp, err
}

// connect returns the connection to addr, dialing if necessary. Concurrent
// callers share a single dial, which continues even if ctx is canceled.
func (c *Client) connect(ctx context.Context, addr string) (*clientConn, error) {
	c.mu.Lock()
	p := c.peers[addr]
	if p == nil {
		p = &peer{}
		c.peers[addr] = p
	}
	switch {
	case c.ctx.Err() != nil:
		c.mu.Unlock()
		return nil, errClosed
	case p.conn != nil:
		defer c.mu.Unlock()
		return p.conn, nil
	case p.backingOff:
		defer c.mu.Unlock()
		return nil, p.err
	case p.dialDone == nil:
		dialDone := make(chan struct{})
		p.dialDone = dialDone
		c.work.Go(func() { c.servePeer(addr, p, dialDone) })
	}
	dialDone := p.dialDone
	c.mu.Unlock()

	select {
	case <-dialDone:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if p.conn == nil {
		return nil, p.err
	}
	return p.conn, nil
}

// servePeer makes one connection attempt and, if it succeeds, serves the
// connection until it closes. If it fails, servePeer waits out the backoff
// before returning. It closes dialDone as soon as the outcome of the dial is
// known.
func (c *Client) servePeer(addr string, p *peer, dialDone chan struct{}) {
	ctx, cancel := context.WithTimeout(c.ctx, dialTimeout)
	raw, err := c.dial(ctx, addr)
	cancel()
	if err != nil {
		c.backOff(err, addr, p, dialDone)
		return
	}
	// The callback runs when the connection closes. It forgets the connection
	// before its calls fail, so that an immediate retry doesn't pick it up
	// again.
	conn := newClientConn(c.ctx, raw, func() { c.updatePeer(p, dialDone, func() { p.conn = nil }) })
	// Publish the connection. Set err in advance too, since a waiter that only
	// wakes up after the connection has closed will find conn nil and return
	// err.
	c.updatePeer(p, dialDone, func() { p.conn, p.err = conn, net.ErrClosed })
	err = conn.run()
	if !conn.hasReceived.Load() { // closed without ever responding; treat it as a failed dial
		c.backOff(err, addr, p, dialDone)
		return
	}
	c.updatePeer(p, dialDone, func() { p.backoff = 0 })
	c.logger.Debug("link connection closed", "address", addr, "reason", err)
}

// backOff makes calls to p fail with err for the next backoff period, and
// returns when that period is over.
func (c *Client) backOff(err error, addr string, p *peer, dialDone chan struct{}) {
	c.logger.Debug("link connection failed", "address", addr, "error", err)
	var delay time.Duration
	c.updatePeer(p, dialDone, func() {
		p.err, p.backingOff = err, true
		p.backoff = min(max(2*p.backoff, minBackoff), maxBackoff)
		delay = p.backoff
	})
	await.Sleep(c.ctx, delay)
	c.updatePeer(p, dialDone, func() { p.backingOff = false })
}

// updatePeer calls change with c.mu held. If dialDone still belongs to p's
// current dial, it also closes the channel to wake any waiting callers. Callers
// waiting on a later dial aren't affected.
func (c *Client) updatePeer(p *peer, dialDone chan struct{}, change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
	if p.dialDone == dialDone {
		close(dialDone)
		p.dialDone = nil
	}
}
