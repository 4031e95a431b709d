package wire

import (
	"context"
	"net"
)

// Listener is a [net.Listener] for go-smtp that wraps each connection in a
// [Conn]. Connections that exceed a limit are rejected in Accept, before
// go-smtp starts a goroutine for them.
type Listener struct {
	net.Listener
	cfg         *Config
	implicitTLS bool
}

// Listen returns a Listener that wraps l and applies cfg to its connections. If
// implicitTLS is set, connections start with a TLS handshake, as on port 465.
func (cfg Config) Listen(l net.Listener, implicitTLS bool) *Listener {
	return &Listener{Listener: l, cfg: &cfg, implicitTLS: implicitTLS}
}

// Accept implements net.Listener. It returns the next *Conn that's accepted by
// the Config.Admit and Config.Identify callbacks. Identify needs the client's
// real address, so for a connection from a load balancer, it's postponed until
// the PROXY header has supplied that.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		nc, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		c := newConn(nc, l.cfg, l.implicitTLS)
		if r := l.cfg.Admit(c); r != nil {
			c.reject(r)
			continue
		}

		cancelDrain := context.AfterFunc(l.cfg.Draining, c.startDraining)
		cancelClose := context.AfterFunc(l.cfg.Closing, func() { nc.Close() })
		c.onClose = func() {
			cancelDrain()
			cancelClose()
			l.cfg.Closed(c)
		}

		if !c.expectProxyHeader {
			if r := c.cfg.Identify(c); r != nil {
				c.reject(r)
				c.Close()
				continue
			}
		}
		return c, nil
	}
}
