package wire

import (
	"context"
	"net"
	"time"

	"mailraft/internal/mail"
)

// Listener is the net.Listener that go-smtp gets. It wraps each connection in a *Conn, and
// rejects connections that exceed a limit before go-smtp starts a goroutine for them.
type Listener struct {
	net.Listener
	cfg      *Config
	implicit bool // connections begin with TLS
}

// Listen returns a Listener for the connections of l. If implicit is true, they begin
// with TLS.
func (cfg Config) Listen(l net.Listener, implicit bool) *Listener {
	return &Listener{Listener: l, cfg: &cfg, implicit: implicit}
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

		cancelDrain := context.AfterFunc(l.cfg.Draining, c.startDraining)
		cancelClose := context.AfterFunc(l.cfg.Closing, func() { nc.Close() })
		c.onClose = func() {
			cancelDrain()
			cancelClose()
			l.cfg.Closed(c)
		}

		if !c.proxied { // otherwise the client is known only after the PROXY header
			if r := c.cfg.Identify(c); r != nil {
				l.reject(nc, r)
				c.Close()
				continue
			}
		}
		return c, nil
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
