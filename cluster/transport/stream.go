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

// This file gives Raft its connections. It adds two things to those of the cluster port: a greeting,
// in which members that must not exchange votes or entries refuse each other, and a timeout for
// peers that freeze in the middle of a request.

// greetingTimeout limits the greeting on an accepted connection.
const greetingTimeout = 5 * time.Second

// Greeter greets the other side of a new connection, before the first RPC. Each method returns
// an error if there must be no connection. The package does not know what the two sides say.
type Greeter interface {
	Dialled(c net.Conn) error  // on the dialling side
	Accepted(c net.Conn) error // on the listening side
}

// DialFunc connects to the member that has addr in Raft's configuration.
type DialFunc func(ctx context.Context, addr, protocol string) (net.Conn, error)

// stream implements raft.StreamLayer. It has the Raft connections of the port on which
// both sides have greeted each other.
type stream struct {
	net.Listener
	addr         address
	greeter      Greeter
	dial         DialFunc
	logger       hclog.Logger
	ready        chan net.Conn   // connections for Accept
	ctx          context.Context // ends when the stream is closed
	stop         context.CancelFunc
	stallTimeout time.Duration
	work         sync.WaitGroup
}

// acceptConns greets each peer in its own goroutine, so that a slow peer does not delay
// others. Another goroutine closes the connection when the stream is closed.
func (s *stream) acceptConns() {
	for {
		conn, err := s.Listener.Accept()
		if err != nil {
			return // a listener of the port fails only when it is closed
		}
		ctx, closed := context.WithCancel(s.ctx)
		s.work.Go(func() {
			<-ctx.Done()
			conn.Close()
		})
		c := &acceptedConn{Conn: conn, s: s, closed: closed}
		s.work.Go(func() { s.prepare(c) })
	}
}

// prepare greets the peer of an accepted connection and passes the connection to Accept.
func (s *stream) prepare(c *acceptedConn) {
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

// Addr returns the address of this member in the Raft configuration.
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

// Close implements net.Listener. The accepted connections are closed when work has ended.
func (s *stream) Close() error {
	s.stop()
	return s.Listener.Close()
}

// stallTimeout is how long a peer may pause within a request. Raft receives a snapshot in
// its main loop. Without this limit, a leader that freezes while it sends one would block
// this member for ever, and the member could not vote for another leader.
const stallTimeout = 15 * time.Second

// acceptedConn applies the stall timeout. Raft reads a whole request and then writes its
// answer, so a request is incomplete from the first Read to the next Write.
type acceptedConn struct {
	net.Conn
	s           *stream
	closed      context.CancelFunc // ends the goroutine that would close the connection
	inRequest   bool               // a part of a request was read
	hasDeadline bool               // for reading
}

// Read has a deadline only within a request. Between two requests a connection may be idle for any time, so Read then
// removes the deadline of the last request.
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
		c.Close() // after an error, Raft still tries to read the rest of a snapshot
	}
	return n, err
}

func (c *acceptedConn) Write(b []byte) (int, error) {
	c.inRequest = false
	return c.Conn.Write(b)
}

func (c *acceptedConn) Close() error {
	defer c.closed()
	return c.Conn.Close()
}

// address is the advertised address as a net.Addr. It may contain a host name, and may
// differ from the address on which the port listens.
type address string

func (address) Network() string  { return "tcp" }
func (a address) String() string { return string(a) }
