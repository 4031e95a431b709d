package transport

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"mailraft/cluster/port"
)

// This file implements the stream layer that Raft's connections run on. It adds
// two things to cluster port connections: a greeting that lets members reject
// peers they mustn't exchange votes or entries with, and a timeout for peers
// that freeze in the middle of a request.

// greetingTimeout is the time limit for the greeting on an incoming connection.
const greetingTimeout = 5 * time.Second

// A Greeter performs an application-level handshake on each new connection,
// before the first Raft RPC. Returning an error rejects the connection. The
// content of the greeting is up to the implementation.
type Greeter interface {
	Dialled(c net.Conn) error  // called for outgoing connections
	Accepted(c net.Conn) error // called for incoming connections
}

// A DialFunc connects to a member, given its address in the Raft configuration.
type DialFunc func(ctx context.Context, addr, protocol string) (net.Conn, error)

// stream implements raft.StreamLayer on top of the cluster port. Raft only gets
// a connection once its greeting has succeeded.
type stream struct {
	net.Listener
	addr         address
	greeter      Greeter
	dial         DialFunc
	logger       hclog.Logger
	ready        chan net.Conn   // greeted connections waiting for Accept
	ctx          context.Context // canceled when the stream is closed
	stop         context.CancelFunc
	stallTimeout time.Duration
	work         sync.WaitGroup
}

// acceptConns runs the accept loop. It greets each peer in a separate goroutine
// so that a slow one can't delay the others. A second goroutine per connection
// closes it when the stream is closed.
func (s *stream) acceptConns() {
	for {
		conn, err := s.Listener.Accept()
		if err != nil {
			return // a cluster port listener only fails once it's closed
		}
		ctx, cancel := context.WithCancel(s.ctx)
		s.work.Go(func() {
			<-ctx.Done()
			conn.Close()
		})
		c := &acceptedConn{Conn: conn, s: s, cancel: cancel}
		s.work.Go(func() { s.greet(c) })
	}
}

// greet performs the greeting on an incoming connection and, if it succeeds,
// hands the connection to Accept.
func (s *stream) greet(c *acceptedConn) {
	c.SetDeadline(time.Now().Add(greetingTimeout))
	if err := s.greeter.Accepted(c.Conn); err != nil {
		s.logger.Debug("raft connection not established", "remote", c.RemoteAddr(), "reason", err)
		c.Close()
		return
	}
	c.SetDeadline(time.Time{})
	select {
	case s.ready <- c:
	case <-s.ctx.Done():
	}
}

// Accept implements net.Listener.
func (s *stream) Accept() (net.Conn, error) {
	select {
	case c := <-s.ready:
		return c, nil
	case <-s.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Addr returns this member's address in the Raft configuration.
func (s *stream) Addr() net.Addr { return s.addr }

// Dial implements raft.StreamLayer.
func (s *stream) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := s.dial(ctx, string(to), port.Raft)
	if err != nil {
		return nil, err
	}
	conn.SetDeadline(time.Now().Add(timeout))
	if err := s.greeter.Dialled(conn); err != nil {
		conn.Close()
		return nil, err
	}
	conn.SetDeadline(time.Time{})
	return conn, nil
}

// Close implements net.Listener. It closes accepted connections asynchronously;
// wait on s.work to be sure that they're all closed.
func (s *stream) Close() error {
	s.stop()
	return s.Listener.Close()
}

// stallTimeout is how long a peer may go silent in the middle of a request.
// Raft receives snapshots in its main loop, so without a timeout, a leader that
// froze while sending one would block this member forever and prevent it from
// voting for a new leader.
const stallTimeout = 15 * time.Second

// acceptedConn is an incoming connection that enforces stallTimeout. Raft
// always reads a whole request before writing the response, so we consider a
// request to be in progress from its first byte until the next Write.
type acceptedConn struct {
	net.Conn
	s           *stream
	cancel      context.CancelFunc // stops the goroutine that closes the connection on shutdown
	inRequest   bool               // part of a request has been read
	hasDeadline bool               // a read deadline is set
}

// Read applies the stall timeout while a request is in progress. Between
// requests it clears the deadline, since a connection may be idle indefinitely.
func (c *acceptedConn) Read(b []byte) (int, error) {
	if c.inRequest || c.hasDeadline {
		var deadline time.Time
		if c.inRequest {
			deadline = time.Now().Add(c.s.stallTimeout)
		}
		if err := c.SetReadDeadline(deadline); err != nil {
			return 0, err
		}
		c.hasDeadline = c.inRequest
	}
	n, err := c.Conn.Read(b)
	c.inRequest = c.inRequest || n > 0
	if c.hasDeadline && errors.Is(err, os.ErrDeadlineExceeded) {
		c.Close() // otherwise Raft would keep trying to read the rest of a snapshot
	}
	return n, err
}

func (c *acceptedConn) Write(b []byte) (int, error) {
	c.inRequest = false
	return c.Conn.Write(b)
}

func (c *acceptedConn) Close() error {
	defer c.cancel()
	return c.Conn.Close()
}

// address is the member's advertised address, as a net.Addr. It may contain a
// hostname and can differ from the listening address.
type address string

func (address) Network() string  { return "tcp" }
func (a address) String() string { return string(a) }
