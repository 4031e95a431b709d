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

// clientConn is the calling side of one connection to another member. It sends many requests at
// once, and matches the answers to them by the number of the call. If the connection ends, it tells
// each caller whether the request may have reached the peer (ErrUnknownOutcome) or certainly has
// not (ErrUnreachable), because only then is it always safe to send the request again.
type clientConn struct {
	*frameConn
	slots *semaphore.Weighted // limit the pending calls and their bytes to what the peer accepts; see slotsMax
	onEnd func()              // called when the connection has ended, before its calls fail

	callMu  sync.Mutex
	lastID  uint64
	pending map[uint64]*pendingCall
}

// pendingCall is a request that waits for its answer.
type pendingCall struct {
	slots  int64         // held until the call is answered
	write  uint64        // number of the write to the connection that carries the request
	done   chan struct{} // closed when answer or err is set
	answer frame
	err    error
}

func newClientConn(ctx context.Context, conn net.Conn, onEnd func()) *clientConn {
	return &clientConn{
		frameConn: newFrameConn(ctx, conn),
		slots:     semaphore.NewWeighted(slotsMax),
		onEnd:     onEnd,
		pending:   map[uint64]*pendingCall{},
	}
}

// run serves the connection until it ends. Then it fails all pending calls, and returns
// the reason.
func (c *clientConn) run() error {
	err := c.frameConn.run(callingSide, c.handle)
	c.onEnd()
	c.callMu.Lock()
	defer c.callMu.Unlock()
	for id, p := range c.pending {
		delete(c.pending, id)
		if c.wasWritten(p.write) {
			p.err = fmt.Errorf("%w: connection lost: %w", ErrUnknownOutcome, err)
		} else {
			p.err = fmt.Errorf("%w: %w", ErrUnreachable, err)
		}
		c.slots.Release(p.slots)
		close(p.done)
	}
	return err
}

func (c *clientConn) handle(f frame) error {
	switch f.kind {
	case framePong:
		return nil
	case frameAnswer, frameReply, frameFailure:
	default:
		return fmt.Errorf("%w: expected a response, got type %d", errFrame, f.kind)
	}
	c.callMu.Lock()
	defer c.callMu.Unlock()
	p := c.pending[f.call]
	if p == nil {
		return fmt.Errorf("%w: unexpected response to call %d", errFrame, f.call)
	}
	delete(c.pending, f.call)
	c.slots.Release(p.slots)
	p.answer = f
	close(p.done)
	return nil
}

// call sends a request and waits for the answer. If ctx ends first, the call keeps its
// slots until the answer arrives, because the other side still counts it.
// Slots are the peer's budget for pending calls: each call takes one, and a large request takes more.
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
	case p.answer.kind == frameAnswer:
		return p.answer.body, nil
	}
	return nil, decodeError(p.answer)
}

// acquireSlots waits until n slots are free, ctx ends or the connection ends.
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

// sendRequest queues the request and registers the call. It holds callMu meanwhile, so that the answer
// cannot be handled before the call is registered, and so that run fails every call that was registered.
func (c *clientConn) sendRequest(ctx context.Context, p *pendingCall, kind byte, body []byte) (id uint64, err error) {
	c.callMu.Lock()
	defer c.callMu.Unlock()
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	c.lastID++
	var head [requestHeadSize]byte
	binary.BigEndian.PutUint32(head[:], remainingTime(ctx))
	head[4] = kind
	if p.write, err = c.send(neverWait, frameRequest, c.lastID, head[:], body); err != nil {
		return 0, err
	}
	c.pending[c.lastID] = p
	return c.lastID, nil
}

// remainingTime returns the time until the deadline in milliseconds, or 0 if there is
// none. A request contains this instead of the deadline, because the clocks of two
// members may differ.
func remainingTime(ctx context.Context) uint32 {
	deadline, ok := ctx.Deadline()
	if !ok {
		return 0
	}
	ms := time.Until(deadline).Milliseconds()
	return uint32(min(max(ms, 1), math.MaxUint32))
}
