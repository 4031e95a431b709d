package mailbox

import (
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// listener limits the number of connections to the LMTP server. If all are in use, it closes
// the one that has been silent for longest, so that idle clients cannot keep out the members
// that want to deliver mail.
type listener struct {
	net.Listener
	slots     chan struct{} // has an element for each open or awaited connection
	silentMax time.Duration // how long a connection may be silent before it can be closed

	mu   sync.Mutex
	open map[*conn]struct{}
}

func newListener(l net.Listener, connections int, silentMax time.Duration) *listener {
	return &listener{
		Listener:  l,
		slots:     make(chan struct{}, connections),
		silentMax: silentMax,
		open:      map[*conn]struct{}{},
	}
}

// Accept waits for a free slot, and then for a connection.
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

func (l *listener) acquireSlot() {
	for {
		select {
		case l.slots <- struct{}{}:
			return
		default:
			l.closeSilent()
		}
		select {
		case l.slots <- struct{}{}:
			return
		case <-time.After(l.silentMax / 10):
		}
	}
}

// closeSilent closes the connection that has been silent for longest, if that is longer than
// silentMax.
func (l *listener) closeSilent() {
	l.mu.Lock()
	defer l.mu.Unlock()
	var silent *conn
	since := time.Now().Add(-l.silentMax).UnixNano()
	for c := range l.open {
		if at := c.readingSince.Load(); at != 0 && at < since {
			silent, since = c, at
		}
	}
	if silent != nil {
		silent.Conn.Close() // its session notices that, and frees the slot
	}
}

// conn works around two properties of go-smtp. It sets one deadline for the whole message,
// so each read gets a new deadline here. And it treats a connection that ends within the last
// chunk of BDAT as the end of the message, so conn records that the connection has ended.
type conn struct {
	net.Conn
	ended        atomic.Bool
	readingSince atomic.Int64 // Unix time in nanoseconds since which a read waits; 0 if none does
	free         func()
}

func (c *conn) Read(b []byte) (int, error) {
	now := time.Now()
	if err := c.SetReadDeadline(now.Add(readTimeout)); err != nil {
		c.ended.Store(true)
		return 0, err
	}
	c.readingSince.Store(now.UnixNano())
	n, err := c.Conn.Read(b)
	c.readingSince.Store(0)
	if err != nil {
		c.ended.Store(true)
	}
	return n, err
}

func (c *conn) Close() error {
	c.free()
	return c.Conn.Close()
}
