package port

import "net"

// maxWaiting is the maximum number of connections per protocol that can be
// waiting for Accept.
const maxWaiting = 64

// queue is the net.Listener for one protocol. Raft, the HTTP server and the
// other users of the cluster port each expect their own listener, so after the
// handshake the Port routes each connection to its protocol's queue.
//
// Adding a connection takes two steps, so that the peer can still be rejected
// if the queue is full. Port.reserveQueue increments reserved, and once the
// peer has been told that it's accepted, push adds the connection to ready.
type queue struct {
	p     *Port
	proto string
	ready chan *Conn
	done  chan struct{}

	reserved int // connections in ready or about to be pushed; guarded by p.mu
}

// Listener returns a listener that yields a [*Conn] for each incoming
// connection using proto. Connections are rejected while their protocol has no
// open listener.
//
// Listener panics if proto already has an open listener.
func (p *Port) Listener(proto string) net.Listener {
	q := &queue{p: p, proto: proto, ready: make(chan *Conn, maxWaiting), done: make(chan struct{})}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.queues[proto] != nil {
		panic("port: duplicate listener for " + proto)
	}
	if p.closed {
		close(q.done)
		return q
	}
	p.queues[proto] = q
	return q
}

// Accept implements net.Listener. It checks done first, because otherwise
// select could choose a waiting connection even after Close.
func (q *queue) Accept() (net.Conn, error) {
	select {
	case <-q.done:
		return nil, net.ErrClosed
	default:
	}
	select {
	case c := <-q.ready:
		q.release()
		return c, nil
	case <-q.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. It also closes any connections that haven't
// been accepted yet.
func (q *queue) Close() error {
	q.p.mu.Lock()
	if q.isOpen() {
		delete(q.p.queues, q.proto)
		close(q.done)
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

// isOpen reports whether q is still its protocol's listener. q.p.mu must be held.
func (q *queue) isOpen() bool { return q.p.queues[q.proto] == q }

// Addr implements net.Listener.
func (q *queue) Addr() net.Addr { return q.p.Addr() }

// release gives up a reservation made by reserveQueue.
func (q *queue) release() {
	q.p.mu.Lock()
	defer q.p.mu.Unlock()
	q.reserved--
}

// push queues c for Accept. The caller must hold a reservation from
// reserveQueue, which guarantees that push won't block.
func (q *queue) push(c *Conn) error {
	q.p.mu.Lock()
	defer q.p.mu.Unlock()
	if !q.isOpen() {
		return net.ErrClosed
	}
	q.ready <- c
	return nil
}
