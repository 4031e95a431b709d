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

// This file takes an incoming connection from TCP to the listener of its protocol: the TLS
// handshake, the check of the peer, and the answer that accepts or refuses it. Any host can connect
// before it has shown a certificate, so handshakes are limited in number and time. Each takes a
// "place", and some places are reserved for known peers, so that a flood cannot lock members out.

// acceptConnections accepts connections until the port closes. After an error, it waits and
// tries again, because the port is needed again as soon as there are free file descriptors.
func (p *Port) acceptConnections() {
	const waitMin, waitMax = 5 * time.Millisecond, time.Second
	wait := waitMin
	for {
		raw, err := p.ln.Accept()
		if err == nil {
			wait = waitMin
			if isFinishedPing(raw) {
				raw.Close()
				continue
			}

			place := p.handshakes.Enter(p.isFromPeer(raw), func() { raw.Close() })
			if place == nil {
				raw.Close()
				continue
			}
			p.work.Go(func() { p.handshake(raw, place) })
			continue
		}

		select {
		case <-p.quit:
			return
		case <-time.After(wait):
			p.cfg.Logger.Error("cannot accept connections on the cluster port, will retry", "error", err)
			wait = min(2*wait, waitMax)
		}
	}
}

// handshake does the handshake of an incoming connection and passes it to the listener of
// its protocol.
func (p *Port) handshake(raw net.Conn, place *limit.Place) {
	raw.SetDeadline(time.Now().Add(p.cfg.HandshakeTimeout))
	if t, ok := raw.(*net.TCPConn); ok {
		t.SetKeepAliveConfig(keepAlive)
	}
	c, err := newConn(context.Background(), p, raw, tls.Server(raw, p.serverConfig())) // raw has a deadline
	place.Leave()
	if err != nil {
		isPing := errors.Is(err, io.EOF)
		if !isPing && p.failures.Allow(netip.Prefix{}, time.Now()) { // anybody can make handshakes fail
			p.cfg.Logger.Info("handshake on the cluster port failed", "remote", raw.RemoteAddr(), "error", err)
		}
		raw.Close()
		return
	}
	if err := p.assign(c); err != nil {
		p.cfg.Logger.Warn("rejected a connection on the cluster port",
			"remote", raw.RemoteAddr(), "peer", c.peer, "protocol", c.proto, "error", err)
		c.Close()
	}
}

// assign accepts or refuses a connection, and informs the peer. An accepted connection is
// added to the queue of its protocol.
func (p *Port) assign(c *Conn) error {
	q, err := p.reserveQueue(c)
	if err != nil {
		return c.sendRefusal(err)
	}
	if err := c.sendWelcome(); err != nil {
		q.free()
		return err
	}
	var end time.Time // no deadline
	if c.proto == Join {
		end = time.Now().Add(joinTime)
	}
	c.SetDeadline(end)
	return q.push(c)
}

// reserveQueue checks whether the peer is allowed, and reserves room in the queue of its protocol. This happens
// before the peer is told that the connection is accepted, so that a full queue is reported to the peer as a refusal.
func (p *Port) reserveQueue(c *Conn) (*queue, error) {
	if err := p.addConn(c); err != nil {
		return nil, err
	}

	// A host that joins has no certificate yet, and so no identity that Allow could check.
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
	if q.reserved >= waitingMax {
		return nil, errors.New("too many pending connections")
	}
	q.reserved++
	return q, nil
}

// isFromPeer reports whether a connection comes from the address of a member or
// client that has a connection already. Such addresses have a reserved share of the
// handshakes in progress.
func (p *Port) isFromPeer(raw net.Conn) bool {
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
