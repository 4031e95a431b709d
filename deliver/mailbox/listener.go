package mailbox

import (
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// listener limits the number of connections to the LMTP server. At the limit,
// it closes the connection that has been idle the longest, so that idle clients
// can't lock out members that have mail to deliver.
type listener struct {
	net.Listener
	slots   chan struct{} // semaphore; held by each open connection and pending Accept
	maxIdle time.Duration // idle time after which a connection may be closed

	mu   sync.Mutex
	open map[*conn]struct{}
}

func newListener(l net.Listener, connections int, maxIdle time.Duration) *listener {
	return &listener{
		Listener: l,
		slots:    make(chan struct{}, connections),
		maxIdle:  maxIdle,
		open:     map[*conn]struct{}{},
	}
}

// Accept waits for a free slot, then accepts the next connection.
func (l *listener) Accept() (net.Conn, error) {
	l.acquireSlot()
	nc, err := l.Listener.Accept()
	if err != nil {
		<-l.slots
		return nil, err
	}
	c := &conn{Conn: nc}
	c.free = sync.OnceFunc(func() {
		l.mu.Lock()
		delete(l.open, c)
		l.mu.Unlock()
		<-l.slots
	})
	l.mu.Lock()
	l.open[c] = struct{}{}
	l.mu.Unlock()
	return c, nil
}

// acquireSlot blocks until a connection slot is free. While it waits, it
// periodically tries to free one by closing an idle connection.
func (l *listener) acquireSlot() {
	for {
		select {
		case l.slots <- struct{}{}:
			return
		default:
			l.closeIdlest()
		}
		select {
		case l.slots <- struct{}{}:
			return
		case <-time.After(l.maxIdle / 10):
		}
	}
}

// closeIdlest closes the connection that has been idle the longest, provided it
// has been idle for more than maxIdle. A connection is idle while it's blocked
// in Read, waiting for the client.
func (l *listener) closeIdlest() {
	l.mu.Lock()
	defer l.mu.Unlock()
	var idlest *conn
	since := time.Now().Add(-l.maxIdle).UnixNano()
	for c := range l.open {
		if at := c.readingSince.Load(); at != 0 && at < since {
			idlest, since = c, at
		}
	}
	if idlest != nil {
		idlest.Conn.Close() // its session will see the error and free the slot
	}
}

// conn wraps a connection to work around two go-smtp behaviors:
//
//   - go-smtp sets one deadline for the whole message, so conn resets the
//     deadline on every read.
//   - go-smtp treats a disconnect during the last BDAT chunk as the end of the
//     message, so conn records read errors for the session to check.
type conn struct {
	net.Conn
	readFailed   atomic.Bool
	readingSince atomic.Int64 // start of the pending read in Unix nanoseconds, or 0
	// free releases the connection's slot. It's safe to call more than once.
	free func()
}

func (c *conn) Read(b []byte) (int, error) {
	now := time.Now()
	if err := c.SetReadDeadline(now.Add(readTimeout)); err != nil {
		c.readFailed.Store(true)
		return 0, err
	}
	c.readingSince.Store(now.UnixNano())
	n, err := c.Conn.Read(b)
	c.readingSince.Store(0)
	if err != nil {
		c.readFailed.Store(true)
	}
	return n, err
}

func (c *conn) Close() error {
	c.free()
	return c.Conn.Close()
}
