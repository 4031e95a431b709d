package wire

import (
	"net"
	"sync"
	"time"

	"mailraft/internal/mail"
)

// Listener is the net.Listener that go-smtp gets. It wraps each connection in a *Conn, and
// rejects connections that exceed a limit before go-smtp starts a goroutine for them. It keeps
// a list of the open connections, so that the server can end them when it stops.
type Listener struct {
	net.Listener
	cfg      *Config
	implicit bool // connections begin with TLS

	mu       sync.Mutex
	conns    map[*Conn]struct{}
	draining bool
	killed   bool
}

// Listen returns a Listener for the connections of l. If implicit is true, they begin
// with TLS.
func (cfg Config) Listen(l net.Listener, implicit bool) *Listener {
	return &Listener{Listener: l, cfg: &cfg, implicit: implicit, conns: map[*Conn]struct{}{}}
}

// Accept implements net.Listener.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		nc, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		c := newConn(nc, l.cfg, l.implicit)
		if r := l.cfg.Admit(c); r != nil {
			l.reject(nc, r)
			nc.Close()
			continue
		}
		c.onClose = func() {
			l.remove(c)
			l.cfg.Closed(c)
		}
		if !c.proxied { // otherwise the client is known only after the PROXY header
			if r := c.cfg.Identify(c); r != nil {
				l.reject(nc, r)
				c.Close()
				continue
			}
		}
		if l.add(c) {
			return c, nil
		}
		c.Close()
	}
}

// reject sends the reply to a rejected connection. It does not need a goroutine, because
// the reply fits into the empty send buffer of a new connection, so the write does not
// block. With implicit TLS there is no reply, because it would need a handshake.
func (l *Listener) reject(nc net.Conn, r *mail.Reply) {
	if !l.implicit {
		nc.SetWriteDeadline(time.Now().Add(closeTime))
		_, _ = nc.Write([]byte(r.String() + "\r\n")) // the connection is closed anyway
	}
}

// add registers an open connection. It returns false if the listener was killed.
func (l *Listener) add(c *Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.killed {
		return false
	}
	c.drain = l.draining
	l.conns[c] = struct{}{}
	return true
}

func (l *Listener) remove(c *Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
}

// Drain closes each present and future connection with the reply 421 as soon as it has no
// open transaction.
func (l *Listener) Drain() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.draining = true
	for c := range l.conns {
		c.Drain()
	}
}

// Kill closes all present and future connections at once.
func (l *Listener) Kill() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.killed = true
	for c := range l.conns {
		c.Kill()
	}
}
