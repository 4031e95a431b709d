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

// Handler answers one request of another member. Its context ends at the deadline of the caller,
// and when the caller gives up, the connection ends or the server stops. If the handler returns a
// *mail.Reply as its error, the caller receives that reply. Of other errors the caller receives the text.
type Handler func(ctx context.Context, peer pki.Identity, kind byte, body []byte) ([]byte, error)

// Serve answers the requests on all connections that l accepts. All requests of a member share one
// connection, so Serve calls the handler in one goroutine per request, and a slow request delays no
// other. It returns when ctx or the listener has ended and all handlers have returned.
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

// serverConn is the answering side of one connection.
type serverConn struct {
	*frameConn
	peer    pki.Identity
	handler Handler
	wg      sync.WaitGroup

	callMu    sync.Mutex
	running   map[uint64]context.CancelFunc // by call
	slotsUsed int                           // by running calls; slotsMax limits their number and their bytes
}

func serveConn(ctx context.Context, conn net.Conn, h Handler) {
	s := &serverConn{frameConn: newFrameConn(ctx, conn), handler: h, running: map[uint64]context.CancelFunc{}}
	if p, ok := conn.(interface{ Peer() pki.Identity }); ok {
		s.peer = p.Peer()
	}
	s.run(answeringSide, s.handle)
	s.wg.Wait()
}

func (s *serverConn) handle(f frame) error {
	switch f.kind {
	case framePing:
		_, err := s.send(neverWait, framePong, 0)
		return err
	case frameCancel:
		s.callMu.Lock()
		if cancel := s.running[f.call]; cancel != nil {
			cancel()
		}
		s.callMu.Unlock()
		return nil
	case frameRequest:
		if len(f.body) < requestHeadSize {
			return fmt.Errorf("%w: request of %d bytes", errFrame, len(f.body))
		}
		return s.startHandler(f)
	}
	return fmt.Errorf("%w: unexpected type %d from caller", errFrame, f.kind)
}

// startHandler runs the handler for a request. It returns an error, which ends the
// connection, if the caller exceeds slotsMax: a correct caller waits instead.
func (s *serverConn) startHandler(f frame) error {
	ctx, cancel := withRemainingTime(s.ctx, binary.BigEndian.Uint32(f.body))
	kind, body := f.body[4], f.body[requestHeadSize:]
	slots := slotsFor(len(body))

	s.callMu.Lock()
	_, isDuplicate := s.running[f.call]
	if isDuplicate || s.slotsUsed+slots > slotsMax {
		s.callMu.Unlock()
		cancel()
		return fmt.Errorf("%w: too many concurrent calls or duplicate call number", errFrame)
	}
	s.running[f.call] = cancel
	s.slotsUsed += slots
	s.callMu.Unlock()

	s.wg.Go(func() {
		answer, err := s.handler(ctx, s.peer, kind, body)
		cancel()
		s.callMu.Lock()
		delete(s.running, f.call)
		s.slotsUsed -= slots
		s.callMu.Unlock()
		s.sendAnswer(f.call, answer, err)
	})
	return nil
}

// withRemainingTime sets the deadline that a request contains; see remainingTime.
func withRemainingTime(ctx context.Context, ms uint32) (context.Context, context.CancelFunc) {
	if ms == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, time.Duration(ms)*time.Millisecond)
}

func (s *serverConn) sendAnswer(call uint64, answer []byte, err error) {
	if err == nil && len(answer) > bodyMax {
		err = fmt.Errorf("response of %d bytes is too large", len(answer))
	}
	kind := byte(frameAnswer)
	if err != nil {
		kind, answer = encodeError(err)
	}
	s.send(waitForRoom, kind, call, answer) // if this fails, the connection has ended, which the caller notices
}
