package simulation

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// Real sockets don't work in virtual time, so this file provides in-memory
// connections and listeners. They behave like TCP when the network is slow or
// partitioned.

// maxWindow is the maximum number of bytes in flight in each direction.
const maxWindow = 256 << 10

var errReset = errors.New("connection reset")

// conn is one end of a connection between two machines. As with TCP, data
// written during a partition is delivered once the partition heals.
type conn struct {
	net       *network
	from, to  int
	endpoints [2]int // {dialing machine, accepting machine}; the same at both ends
	in, out   *flow
	other     *conn

	mu        sync.Mutex
	deadlines [2]time.Time // {read, write}
}

// flow buffers the data traveling in one direction of a connection.
type flow struct {
	mu      sync.Mutex
	packets []packet
	size    int
	closed  bool          // the writer has closed; reads return io.EOF once drained
	err     error         // set on reset, or when the reader closes
	changed chan struct{} // closed and replaced on every change
}

type packet struct {
	at time.Time // arrival time
	b  []byte
}

func (f *flow) update(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
	close(f.changed)
	f.changed = make(chan struct{})
}

// connect creates a connection and returns the dialing and accepting ends.
func (n *network) connect(from, to int) (near, far *conn) {
	there, back := &flow{changed: make(chan struct{})}, &flow{changed: make(chan struct{})}
	near = &conn{net: n, from: from, to: to, in: back, out: there}
	far = &conn{net: n, from: to, to: from, in: there, out: back}
	near.other, far.other = far, near
	near.endpoints, far.endpoints = [2]int{from, to}, [2]int{from, to}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns[near], n.conns[far] = struct{}{}, struct{}{}
	return near, far
}

func (c *conn) unregister() {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	delete(c.net.conns, c)
}

// reset aborts the connection at both ends, discarding any data in flight.
func (c *conn) reset() {
	c.in.update(func() { c.in.err, c.in.packets = errReset, nil })
	c.out.update(func() { c.out.err, c.out.packets = errReset, nil })
	c.unregister()
	c.other.unregister()
}

// wait blocks until one of up to two channels is closed, delay elapses, or
// deadline passes. A zero delay or deadline is ignored. It reports whether the
// deadline has passed, and may return false early, so callers must loop.
func wait(deadline time.Time, delay time.Duration, changed ...<-chan struct{}) (timedOut bool) {
	soonest := time.Hour
	if delay > 0 {
		soonest = delay
	}
	if !deadline.IsZero() {
		left := time.Until(deadline)
		if left <= 0 {
			return true
		}
		soonest = min(soonest, left)
	}
	t := time.NewTimer(soonest)
	defer t.Stop()
	for len(changed) < 2 {
		changed = append(changed, nil)
	}
	select {
	case <-changed[0]:
	case <-changed[1]:
	case <-t.C:
		return !deadline.IsZero() && !time.Now().Before(deadline)
	}
	return false
}

func (c *conn) deadline(i int) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.deadlines[i]
}

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	for {
		cut, healed := c.net.isCut(c.to, c.from)
		n, until, changed, err := c.in.receive(p, cut || c.net.ruleFor(c.endpoints) == drop)
		if n > 0 || err != nil {
			return n, err
		}
		if wait(c.deadline(0), until, changed, healed) {
			return 0, os.ErrDeadlineExceeded
		}
	}
}

// receive copies data that has already arrived into p, without blocking.
// Nothing arrives while cut is set. If data is still in flight, until is the
// time remaining before the next packet arrives.
func (f *flow) receive(p []byte, cut bool) (n int, until time.Duration, changed <-chan struct{}, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	changed = f.changed
	switch {
	case f.err != nil:
		return 0, 0, changed, f.err
	case cut:
		return 0, 0, changed, nil
	case len(f.packets) == 0 && f.closed:
		return 0, 0, changed, io.EOF
	case len(f.packets) == 0:
		return 0, 0, changed, nil
	}
	if until = time.Until(f.packets[0].at); until > 0 {
		return 0, until, changed, nil
	}
	n = copy(p, f.packets[0].b)
	if f.packets[0].b = f.packets[0].b[n:]; len(f.packets[0].b) == 0 {
		f.packets = f.packets[1:]
	}
	f.size -= n
	close(f.changed)
	f.changed = make(chan struct{})
	return n, 0, changed, nil
}

// Write implements net.Conn.
func (c *conn) Write(p []byte) (int, error) {
	done := 0
	for done < len(p) {
		n, changed, err := c.out.send(p[done:], c.net.delayBetween(c.from, c.to))
		if err != nil {
			return done, err
		}
		if done += n; n == 0 && wait(c.deadline(1), 0, changed) {
			return done, os.ErrDeadlineExceeded
		}
	}
	return done, nil
}

func (f *flow) send(p []byte, delay time.Duration) (int, <-chan struct{}, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil || f.closed {
		return 0, nil, errReset
	}
	n := min(len(p), maxWindow-f.size)
	if n <= 0 {
		return 0, f.changed, nil
	}
	at := time.Now().Add(delay)
	if l := len(f.packets); l > 0 && f.packets[l-1].at.After(at) {
		at = f.packets[l-1].at
	}
	f.packets = append(f.packets, packet{at, append([]byte(nil), p[:n]...)})
	f.size += n
	close(f.changed)
	f.changed = make(chan struct{})
	return n, nil, nil
}

// Close implements net.Conn. Data that has already been written is still delivered.
func (c *conn) Close() error {
	c.out.update(func() { c.out.closed = true })
	c.in.update(func() {
		if c.in.err == nil {
			c.in.err = net.ErrClosed
		}
	})
	c.unregister()
	return nil
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return &net.UnixAddr{} }

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return &net.UnixAddr{} }

// SetDeadline implements net.Conn.
func (c *conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetReadDeadline implements net.Conn.
func (c *conn) SetReadDeadline(t time.Time) error { return c.setDeadline(0, t, c.in) }

// SetWriteDeadline implements net.Conn.
func (c *conn) SetWriteDeadline(t time.Time) error { return c.setDeadline(1, t, c.out) }

func (c *conn) setDeadline(i int, t time.Time, f *flow) error {
	c.mu.Lock()
	c.deadlines[i] = t
	c.mu.Unlock()
	f.update(func() {})
	return nil
}

// listener is an in-memory net.Listener belonging to one process.
type listener struct {
	backlog chan net.Conn
	once    sync.Once
	done    chan struct{}
}

func newListener() *listener {
	return &listener{backlog: make(chan net.Conn, 64), done: make(chan struct{})}
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.backlog:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *listener) Close() error { l.once.Do(func() { close(l.done) }); return nil }

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return &net.UnixAddr{} }

// dial connects p to the content listener of the machine at addr. It blocks
// while the two are partitioned.
func (p *process) dial(ctx context.Context, addr string) (net.Conn, error) {
	w, from := p.machine.world, p.machine
	to := w.machineAt(addr)
	if err := w.net.handshake(ctx, from.i, to.i); err != nil {
		return nil, err
	}
	target := to.process()
	if target == nil || p.dead() || !target.accepts(p.id) {
		return nil, errReset // connection refused
	}
	near, far := w.net.connect(from.i, to.i)
	select {
	case target.contentListener.backlog <- far:
		return near, nil
	case <-target.gone:
	case <-ctx.Done():
	}
	near.reset()
	return nil, errReset
}
