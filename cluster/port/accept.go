package port

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"mailraft/internal/limit"
)

// This file handles incoming connections. It performs the TLS handshake,
// authorizes the peer, tells it the outcome with a "welcome" or a rejection
// message, and queues the connection for the protocol's listener.
//
// Anyone can open a connection before presenting a certificate, so handshakes
// are limited in both number and duration. Each one holds a slot, and when none
// is free, the oldest handshake is evicted by closing its connection. Some
// slots are reserved for hosts that are already connected, to keep a connection
// flood from locking out members.

// acceptConnections runs the accept loop until the port is closed. It retries
// errors with backoff, so the port recovers from temporary problems such as
// running out of file descriptors.
func (p *Port) acceptConnections() {
	const minWait, maxWait = 5 * time.Millisecond, time.Second
	wait := minWait
	for {
		raw, err := p.ln.Accept()
		if err == nil {
			wait = minWait
			// Don't spend a slot on a ping.
			if isFinishedPing(raw) {
				raw.Close()
				continue
			}

			slot := p.handshakeSlots.Acquire(p.isFromConnectedHost(raw), func() { raw.Close() })
			// There's no slot if none is free and no handshake can be evicted.
			if slot == nil {
				raw.Close()
				continue
			}
			p.work.Go(func() { p.handshake(raw, slot) })
			continue
		}

		select {
		case <-p.quit:
			return
		case <-time.After(wait):
			p.cfg.Logger.Error("cannot accept connections on the cluster port, will retry", "error", err)
			wait = min(2*wait, maxWait)
		}
	}
}

// handshake performs the TLS handshake on an incoming connection, releases
// slot, and hands the connection to its protocol's listener.
func (p *Port) handshake(raw net.Conn, slot *limit.Slot) {
	raw.SetDeadline(time.Now().Add(p.cfg.HandshakeTimeout))
	if t, ok := raw.(*net.TCPConn); ok {
		t.SetKeepAliveConfig(keepAlive)
	}
	c, err := newConn(context.Background(), p, raw, tls.Server(raw, p.serverConfig())) // bounded by raw's deadline
	slot.Release()
	if err != nil {
		// A ping hangs up without sending anything, and isn't worth logging.
		// Anyone can trigger the other failures, so their logging is rate
		// limited. The empty prefix makes all clients share one limit.
		isPing := errors.Is(err, io.EOF)
		if !isPing && p.failureLogLimit.Allow(netip.Prefix{}, time.Now()) {
			p.cfg.Logger.Info("handshake on the cluster port failed", "remote", raw.RemoteAddr(), "error", err)
		}
		raw.Close()
		return
	}
	if err := p.dispatch(c); err != nil {
		if c.proto != Join || p.failureLogLimit.Allow(netip.Prefix{}, time.Now()) {
			p.cfg.Logger.Warn("rejected a connection on the cluster port",
				"remote", raw.RemoteAddr(), "peer", c.peer, "protocol", c.proto, "error", err)
		}
		c.Close()
	}
}

// dispatch accepts or rejects c and tells the peer which. If c is accepted,
// it's queued for its protocol's listener. On error, the caller must close c.
func (p *Port) dispatch(c *Conn) error {
	q, err := p.reserveQueue(c)
	if err != nil {
		return c.sendRejection(err)
	}
	if err := c.sendWelcome(); err != nil {
		q.release()
		return err
	}
	var deadline time.Time // zero clears the handshake deadline
	// Join connections are unauthenticated, so they can't stay open indefinitely.
	if c.proto == Join {
		deadline = time.Now().Add(joinTimeout)
	}
	c.SetDeadline(deadline)
	return q.push(c)
}

// reserveQueue registers and authorizes c, then reserves space for it in its
// protocol's queue. Reserving before we send the welcome lets us report a full
// queue to the peer as a rejection. On success, the caller must call the
// queue's push or release method.
func (p *Port) reserveQueue(c *Conn) (*queue, error) {
	// Register c before authorizing it, or a Drop between the two steps would miss it.
	if err := p.addConn(c); err != nil {
		return nil, err
	}

	// A joining host has no certificate yet, so there's no identity to authorize.
	if c.proto != Join {
		if err := p.cfg.Allow(c.peer, c.proto); err != nil {
			return nil, err
		}
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	q := p.queues[c.proto]
	if q == nil {
		return nil, fmt.Errorf("protocol %s is currently unavailable", c.proto)
	}
	if q.reserved >= maxWaiting {
		return nil, errors.New("too many pending connections")
	}
	q.reserved++
	return q, nil
}

// isFromConnectedHost reports whether raw comes from the IP address of a member
// or client that is already connected. Such addresses may use the reserved
// handshake slots. Join connections don't count, because anyone can open one.
func (p *Port) isFromConnectedHost(raw net.Conn) bool {
	from, ok := raw.RemoteAddr().(*net.TCPAddr)
	if !ok {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		peer, ok := c.raw.RemoteAddr().(*net.TCPAddr)
		if ok && c.proto != Join && peer.IP.Equal(from.IP) {
			return true
		}
	}
	return false
}
