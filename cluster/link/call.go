package link

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"net"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

// clientConn is the client side of a connection to another member. It
// multiplexes concurrent calls and matches responses to requests by call ID.
//
// When the connection closes, each pending call fails with ErrUnreachable if
// its request was never written, or with ErrUnknownOutcome if it may have
// reached the peer. Only the former is always safe to retry.
type clientConn struct {
	*frameConn
	slots   *semaphore.Weighted // limits the number and size of pending calls; see maxSlots
	onClose func()              // called after the connection closes, before pending calls fail

	callMu  sync.Mutex
	lastID  uint64
	pending map[uint64]*pendingCall
}

// pendingCall is a request that is waiting for a response.
type pendingCall struct {
	slots    int64         // held until the response arrives
	writeSeq uint64        // which batched write carries the request; see wasWritten
	done     chan struct{} // closed once resp or err is set
	resp     frame
	err      error
}

func newClientConn(ctx context.Context, conn net.Conn, onClose func()) *clientConn {
	return &clientConn{
		frameConn: newFrameConn(ctx, conn),
		slots:     semaphore.NewWeighted(maxSlots),
		onClose:   onClose,
		pending:   map[uint64]*pendingCall{},
	}
}

// run dispatches responses until the connection closes. It then fails all
// pending calls and returns the error that closed the connection.
func (c *clientConn) run() error {
	err := c.frameConn.run(clientSide, c.handle)
	c.onClose()
	c.callMu.Lock()
	defer c.callMu.Unlock()
	for id, p := range c.pending {
		delete(c.pending, id)
		if c.wasWritten(p.writeSeq) {
			p.err = fmt.Errorf("%w: connection lost: %w", ErrUnknownOutcome, err)
		} else {
			p.err = fmt.Errorf("%w: %w", ErrUnreachable, err)
		}
		c.slots.Release(p.slots)
		close(p.done)
	}
	return err
}

// handle completes the pending call that f responds to. Returning an error
// closes the connection.
func (c *clientConn) handle(f frame) error {
	switch f.typ {
	case framePong:
		return nil
	case frameResponse, frameSMTPError, frameTextError:
	default:
		return fmt.Errorf("%w: expected a response, got type %d", errFrame, f.typ)
	}
	c.callMu.Lock()
	defer c.callMu.Unlock()
	p := c.pending[f.callID]
	if p == nil {
		return fmt.Errorf("%w: unexpected response to call %d", errFrame, f.callID)
	}
	delete(c.pending, f.callID)
	c.slots.Release(p.slots)
	p.resp = f
	close(p.done)
	return nil
}

// call sends a request and waits for the response. It first blocks until enough
// slots are free.
//
// If ctx is done while the call is pending, call asks the peer to cancel it and
// returns ErrUnknownOutcome. The slots remain held until the response arrives,
// because the peer is still counting them against our limit.
func (c *clientConn) call(ctx context.Context, kind byte, body []byte) ([]byte, error) {
	p := &pendingCall{slots: int64(slotsFor(len(body))), done: make(chan struct{})}
	if err := c.acquireSlots(ctx, p.slots); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnreachable, err)
	}

	id, err := c.sendRequest(ctx, p, kind, body)
	if err != nil {
		c.slots.Release(p.slots)
		return nil, fmt.Errorf("%w: %w", ErrUnreachable, err)
	}

	select {
	case <-p.done:
	case <-ctx.Done():
		c.send(neverWait, frameCancel, id)
		return nil, fmt.Errorf("%w: %w", ErrUnknownOutcome, ctx.Err())
	}

	switch {
	case p.err != nil:
		return nil, p.err
	case p.resp.typ == frameResponse:
		return p.resp.body, nil
	}
	return nil, decodeError(p.resp)
}

// acquireSlots reserves n slots, waiting if necessary. It fails if ctx is done
// or the connection closes first.
func (c *clientConn) acquireSlots(ctx context.Context, n int64) error {
	if c.slots.TryAcquire(n) {
		return nil
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.ctx, func() { cancel(context.Cause(c.ctx)) })()
	if c.slots.Acquire(ctx, n) != nil {
		return context.Cause(ctx)
	}
	return nil
}

// sendRequest queues a request and adds p to c.pending. Holding callMu across
// both steps ensures that the response can't be handled before p is registered,
// and that run can't miss p when the connection closes.
func (c *clientConn) sendRequest(ctx context.Context, p *pendingCall, kind byte, body []byte) (id uint64, err error) {
	c.callMu.Lock()
	defer c.callMu.Unlock()
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	c.lastID++
	// The header is the timeout (4 bytes) and the kind, which selects the handler.
	var head [requestHeaderSize]byte
	binary.BigEndian.PutUint32(head[:], remainingTime(ctx))
	head[4] = kind
	// Don't wait for space in the write queue while holding callMu. The slots
	// already limit how much we can queue.
	if p.writeSeq, err = c.send(neverWait, frameRequest, c.lastID, head[:], body); err != nil {
		return 0, err
	}
	c.pending[c.lastID] = p
	return c.lastID, nil
}

// remainingTime returns the number of milliseconds until ctx's deadline (at
// least 1), or 0 if it has none. We send a timeout rather than a deadline
// because members' clocks may differ.
func remainingTime(ctx context.Context) uint32 {
	deadline, ok := ctx.Deadline()
	if !ok {
		return 0
	}
	ms := time.Until(deadline).Milliseconds()
	return uint32(min(max(ms, 1), math.MaxUint32))
}
