package port

import "net"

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

	reserved int // connections that are waiting or will be added; guarded by p.mu
}

// Listener returns the listener for a protocol. Its connections are *Conn. Connections for
// the protocol are refused before this call and after the listener is closed. It panics if
// the protocol has a listener already.
func (p *Port) Listener(proto string) net.Listener {
	q := &queue{p: p, proto: proto, ready: make(chan *Conn, waitingMax), done: make(chan struct{})}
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

// isOpen reports whether the queue is still the listener of its protocol. The caller holds p.mu.
func (q *queue) isOpen() bool { return q.p.queues[q.proto] == q }

// Addr implements net.Listener.
func (q *queue) Addr() net.Addr { return q.p.Addr() }

func (q *queue) free() {
	q.p.mu.Lock()
	defer q.p.mu.Unlock()
	q.reserved--
}

// push adds a connection. It never blocks, because there is room for each reservation.
func (q *queue) push(c *Conn) error {
	q.p.mu.Lock()
	defer q.p.mu.Unlock()
	if !q.isOpen() {
		return net.ErrClosed
	}
	q.ready <- c
	return nil
}
