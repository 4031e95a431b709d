package port

import (
	"errors"
	"net"
	"sync"
)

// waitingMax limits the connections of one protocol that wait for Accept.
const waitingMax = 64

// queue is the net.Listener of one protocol. Several protocols share the cluster port, but Raft,
// the HTTP server and the others each expect a listener of their own. The port puts each
// connection into the queue of its protocol after the handshake.
type queue struct {
	p     *Port
	proto string
	ready chan *Conn
	done  chan struct{}

	mu       sync.Mutex
	reserved int // connections that are waiting or will be added
	closed   bool
}

// Listener returns the listener for a protocol. Its connections are *Conn. Connections for
// the protocol are refused before this call and after the listener is closed. It panics if
// the protocol has a listener already.
func (p *Port) Listener(proto string) net.Listener {
	q := &queue{p: p, proto: proto, ready: make(chan *Conn, waitingMax), done: make(chan struct{})}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.queues[proto] != nil {
		panic("port: second listener for " + proto)
	}
	if p.closed {
		q.closed = true
		close(q.done)
		return q
	}
	p.queues[proto] = q
	return q
}

// Accept implements net.Listener.
func (q *queue) Accept() (net.Conn, error) {
	select {
	case <-q.done:
		return nil, net.ErrClosed
	default:
	}
	select {
	case c := <-q.ready:
		q.free()
		return c, nil
	case <-q.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. It also closes connections that wait for Accept.
func (q *queue) Close() error {
	q.mu.Lock()
	if q.closed {
		q.mu.Unlock()
		return nil
	}
	q.closed = true
	close(q.done)
	q.mu.Unlock()

	q.p.mu.Lock()
	if q.p.queues[q.proto] == q {
		delete(q.p.queues, q.proto)
	}
	q.p.mu.Unlock()
	for {
		select {
		case c := <-q.ready:
			c.abort()
		default:
			return nil
		}
	}
}

// Addr implements net.Listener.
func (q *queue) Addr() net.Addr { return q.p.Addr() }

// reserve reserves room for a connection. The port calls it before it tells the peer that the
// connection is accepted, so that a full queue is reported to the peer as a refusal.
func (q *queue) reserve() error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return net.ErrClosed
	}
	if q.reserved >= waitingMax {
		return errors.New("too many connections are waiting")
	}
	q.reserved++
	return nil
}

func (q *queue) free() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.reserved--
}

// push adds a connection. It never blocks, because there is room for each reservation.
func (q *queue) push(c *Conn) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return net.ErrClosed
	}
	q.ready <- c
	return nil
}
