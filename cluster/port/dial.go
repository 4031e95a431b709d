package port

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"
)

// This file opens connections to the cluster port of a member. Dial is for hosts that have a
// certificate. DialJoin is for a new host, which has none and knows only the hash (pin) of the CA
// from its join token.

// dialTime limits a call of Dial, in addition to its context.
const dialTime = 10 * time.Second

// Dial connects to a member and returns a *Conn. The member has accepted the connection,
// except for API, where a refusal shows at the first read.
func (p *Port) Dial(ctx context.Context, addr, proto string) (net.Conn, error) {
	cfg, err := p.clientConfig(proto)
	if err != nil {
		return nil, fmt.Errorf("dial %s for %s: %w", addr, proto, err)
	}
	c, err := dialTLS(ctx, p, addr, cfg, func(c *Conn) error {
		if err := p.addConn(c); err != nil {
			return err
		}
		return p.cfg.Allow(c.peer, proto)
	})
	if err != nil {
		return nil, fmt.Errorf("dial %s for %s: %w", addr, proto, err)
	}
	return c, nil
}

// DialJoin connects to a member whose CA has the given pin. It sends nothing except the TLS
// handshake before it has checked the pin.
func DialJoin(ctx context.Context, addr, pin string) (net.Conn, error) {
	c, err := dialTLS(ctx, nil, addr, pinConfig(pin), func(*Conn) error { return nil })
	if err != nil {
		return nil, fmt.Errorf("dial %s to join: %w", addr, err)
	}
	return c, nil
}

// dialTLS connects, lets allow check the member, and waits until the member has accepted or
// refused the connection. p is nil for a host that joins.
func dialTLS(ctx context.Context, p *Port, addr string, cfg *tls.Config, allow func(*Conn) error) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()

	d := net.Dialer{KeepAliveConfig: keepAlive}
	raw, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}

	c, err := newConn(ctx, p, raw, tls.Client(raw, cfg))
	if err != nil {
		raw.Close()
		return nil, err
	}
	if err := errors.Join(allow(c), ctx.Err()); err != nil {
		c.abort()
		return nil, err
	}

	// readWelcome has no context of its own.
	stop := context.AfterFunc(ctx, c.abort)
	err = c.readWelcome()
	if !stop() {
		return nil, context.Cause(ctx)
	}
	if err != nil {
		c.abort()
		return nil, err
	}
	return c, nil
}
