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
	pauseMin    = 50 * time.Millisecond // after a failed connection
	pauseMax    = 2 * time.Second
)

var errClosed = errors.New("link client closed")

// Dialer connects to the member at an address.
type Dialer func(ctx context.Context, addr string) (net.Conn, error)

// Client sends requests to other members. It keeps one connection per address, which all calls
// share, and dials it when the first call needs it. After a failed dial it pauses, so that calls
// to a member that is down fail at once instead of each waiting for a dial of its own.
type Client struct {
	dial   Dialer
	logger hclog.Logger
	ctx    context.Context
	cancel context.CancelCauseFunc
	work   sync.WaitGroup

	mu    sync.Mutex
	peers map[string]*peer
}

// peer is the state of one address: connected, dialling, pausing after a failure, or none
// of these. Client.mu guards it.
type peer struct {
	conn    *clientConn   // nil if not connected
	dialled chan struct{} // closed when the dial has ended; nil if there is none
	err     error         // the last connection has ended with this error
	pausing bool          // calls fail with err, without a dial
	pause   time.Duration // length of the last pause; it doubles with each failure
}

// NewClient returns a Client.
func NewClient(dial Dialer, logger hclog.Logger) *Client {
	ctx, cancel := context.WithCancelCause(context.Background())
	return &Client{dial: dial, logger: logger, ctx: ctx, cancel: cancel, peers: map[string]*peer{}}
}

// Close closes all connections, so that pending calls fail, and waits for all goroutines
// of the Client.
func (c *Client) Close() {
	c.mu.Lock()
	c.cancel(errClosed)
	c.mu.Unlock()
	c.work.Wait()
}

// Call sends a request to the member at addr and returns its answer. ErrUnreachable and
// ErrUnknownOutcome describe what a failure means.
//
// After a failed connection, calls fail immediately during a pause of 50 ms, which
// doubles up to 2 s. So the caller can try another member.
func (c *Client) Call(ctx context.Context, addr string, kind byte, body []byte) ([]byte, error) {
	if len(body) > bodyMax {
		return nil, fmt.Errorf("call %s: %w: %d bytes", addr, ErrTooLarge, len(body))
	}
	conn, err := c.connect(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("call %s: %w: %w", addr, ErrUnreachable, err)
	}
	answer, err := conn.call(ctx, kind, body)
	if errors.Is(err, ErrUnreachable) || errors.Is(err, ErrUnknownOutcome) {
		return nil, fmt.Errorf("call %s: %w", addr, err)
	}
	return answer, err
}

// connect returns the connection to addr, and dials if there is none. All callers share
// one dial. It continues when the ctx of the first caller ends.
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
	case p.pausing:
		defer c.mu.Unlock()
		return nil, p.err
	case p.dialled == nil:
		dialled := make(chan struct{})
		p.dialled = dialled
		c.work.Go(func() { c.servePeer(addr, p, dialled) })
	}
	dialled := p.dialled
	c.mu.Unlock()

	select {
	case <-dialled:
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

// servePeer dials once, and returns when the connection has ended. After a failure, it
// returns only after the pause. It closes dialled when the dial has ended.
func (c *Client) servePeer(addr string, p *peer, dialled chan struct{}) {
	ctx, cancel := context.WithTimeout(c.ctx, dialTimeout)
	raw, err := c.dial(ctx, addr)
	cancel()
	if err != nil {
		c.pauseAfter(err, addr, p, dialled)
		return
	}
	// The connection is removed before its calls fail. Otherwise, a caller that retries
	// immediately could get it again.
	conn := newClientConn(c.ctx, raw, func() { c.updatePeer(p, dialled, func() { p.conn = nil }) })
	// The error is for callers that wake up only after this connection has ended.
	c.updatePeer(p, dialled, func() { p.conn, p.err = conn, net.ErrClosed })
	err = conn.run()
	if !conn.hasReceived.Load() { // the peer accepts connections only to close them
		c.pauseAfter(err, addr, p, dialled)
		return
	}
	c.updatePeer(p, dialled, func() { p.pause = 0 })
	c.logger.Debug("link connection closed", "address", addr, "reason", err)
}

// pauseAfter prevents connections to a peer for a while.
func (c *Client) pauseAfter(err error, addr string, p *peer, dialled chan struct{}) {
	c.logger.Debug("link connection failed", "address", addr, "error", err)
	c.updatePeer(p, dialled, func() {
		p.err, p.pausing = err, true
		p.pause = min(max(2*p.pause, pauseMin), pauseMax)
	})
	await.Sleep(c.ctx, p.pause)
	c.updatePeer(p, dialled, func() { p.pausing = false })
}

// updatePeer changes the state of a peer, and wakes the callers that wait for the dial of the
// channel dialled, unless that was done before. A later dial that has begun since is not affected.
func (c *Client) updatePeer(p *peer, dialled chan struct{}, change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
	if p.dialled == dialled {
		close(dialled)
		p.dialled = nil
	}
}
