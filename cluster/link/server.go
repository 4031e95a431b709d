package link

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"mailraft/cluster/pki"
)

// A Handler responds to a request from another member. ctx is canceled when the
// caller's deadline passes, the caller cancels, the connection closes or the
// server stops.
//
// If the returned error wraps a *mail.Reply, the caller receives that reply.
// Any other error reaches the caller as an [Error].
type Handler func(ctx context.Context, peer pki.Identity, kind byte, body []byte) ([]byte, error)

// Serve accepts connections on l and calls h for each request. Requests run in
// separate goroutines, so a slow one doesn't block others on the same
// connection.
//
// Serve stops when ctx is canceled or l is closed, and waits for all handlers
// to finish before returning. It returns an error only if Accept fails for some
// other reason.
func Serve(ctx context.Context, l net.Listener, h Handler) error {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(ctx, func() { l.Close() })
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	defer stop()

	for {
		conn, err := l.Accept()
		if ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
			if err == nil {
				conn.Close()
			}
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept link connection: %w", err)
		}
		wg.Go(func() { serveConn(ctx, conn, h) })
	}
}

// serverConn is the server side of a connection.
type serverConn struct {
	*frameConn
	peer    pki.Identity
	handler Handler
	wg      sync.WaitGroup

	callMu    sync.Mutex
	running   map[uint64]context.CancelFunc // keyed by call ID
	slotsUsed int                           // flow control: one per running call, more for large requests; at most maxSlots
}

// serveConn serves conn until it closes and its handlers have finished. A
// cluster port connection knows its peer's authenticated identity. For any
// other connection, handlers get the zero Identity.
func serveConn(ctx context.Context, conn net.Conn, h Handler) {
	s := &serverConn{frameConn: newFrameConn(ctx, conn), handler: h, running: map[uint64]context.CancelFunc{}}
	if p, ok := conn.(interface{ Peer() pki.Identity }); ok {
		s.peer = p.Peer()
	}
	s.run(serverSide, s.handle)
	s.wg.Wait()
}

// handle processes one frame from the client. Returning an error closes the connection.
func (s *serverConn) handle(f frame) error {
	switch f.typ {
	case framePing:
		_, err := s.send(neverWait, framePong, 0)
		return err
	case frameCancel:
		s.callMu.Lock()
		if cancel := s.running[f.callID]; cancel != nil {
			cancel()
		}
		s.callMu.Unlock()
		return nil
	case frameRequest:
		if len(f.body) < requestHeaderSize {
			return fmt.Errorf("%w: request of %d bytes", errFrame, len(f.body))
		}
		return s.startHandler(f)
	}
	return fmt.Errorf("%w: unexpected type %d from caller", errFrame, f.typ)
}

// startHandler runs the handler for request f in a new goroutine. A
// well-behaved client never reuses a call ID or exceeds maxSlots, so in either
// case startHandler returns an error, which closes the connection.
func (s *serverConn) startHandler(f frame) error {
	// The body starts with the timeout (4 bytes) and the request kind.
	ctx, cancel := withRemainingTime(s.ctx, binary.BigEndian.Uint32(f.body))
	kind, body := f.body[4], f.body[requestHeaderSize:]
	slots := slotsFor(len(body))

	s.callMu.Lock()
	_, isDuplicate := s.running[f.callID]
	if isDuplicate || s.slotsUsed+slots > maxSlots {
		s.callMu.Unlock()
		cancel()
		return fmt.Errorf("%w: too many concurrent calls or duplicate call number", errFrame)
	}
	s.running[f.callID] = cancel
	s.slotsUsed += slots
	s.callMu.Unlock()

	s.wg.Go(func() {
		resp, err := s.handler(ctx, s.peer, kind, body)
		cancel()
		s.callMu.Lock()
		delete(s.running, f.callID)
		s.slotsUsed -= slots
		s.callMu.Unlock()
		s.sendResponse(f.callID, resp, err)
	})
	return nil
}

// withRemainingTime returns a context that applies a request's timeout of ms
// milliseconds. Zero means no timeout.
func withRemainingTime(ctx context.Context, ms uint32) (context.Context, context.CancelFunc) {
	if ms == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, time.Duration(ms)*time.Millisecond)
}

func (s *serverConn) sendResponse(callID uint64, resp []byte, err error) {
	if err == nil && len(resp) > maxBody {
		err = fmt.Errorf("response of %d bytes is too large", len(resp))
	}
	frameType := byte(frameResponse)
	if err != nil {
		frameType, resp = encodeError(err)
	}
	s.send(waitForSpace, frameType, callID, resp) // only fails if the connection is closed, which the client will notice
}
