package wire

import (
	"bytes"
	"errors"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file handles the start of a connection. It obtains the real address of a
// client behind a load balancer, which sends it in a PROXY header before any
// other data. It also detects early talkers: clients that send without waiting
// for their turn. These are usually spambots or attempts to smuggle commands.

// ensureSetup completes any steps that are still required before the greeting:
// reading the PROXY header and performing the implicit TLS handshake. It's
// called from Read and Write rather than Accept, so that a slow client can't
// hold up others.
func (c *Conn) ensureSetup() error {
	// An earlier call may have closed the connection instead of greeting it.
	if !c.greeted && c.readErr != nil {
		return c.readErr
	}
	if c.expectProxyHeader {
		if err := c.handleProxyHeader(); err != nil {
			return err
		}
	}
	return c.startImplicitTLS()
}

// handleProxyHeader reads the PROXY header, updates the connection's addresses
// and calls Config.Identify. It closes the connection if Identify rejects the
// client, the header is missing or invalid, or a full server evicts the
// connection while we wait.
func (c *Conn) handleProxyHeader() error {
	// If we've already been evicted, the read fails at once and stopWaiting
	// reports it, so we can ignore startWaiting's error.
	_ = c.startWaiting(time.Now().Add(c.cfg.Timeouts.Proxy), phaseConnecting)
	h, err := readProxyHeader(c.socket)
	revoked := c.stopWaiting() != nil
	if err != nil || revoked {
		if !revoked {
			c.cfg.ProxyFailed(c.socket.RemoteAddr(), err)
		}
		c.socket.Close()
		c.readErr = net.ErrClosed
		return c.readErr
	}

	c.expectProxyHeader = false
	switch {
	case h.local: // the load balancer's own connection, so keep the socket's addresses
	case h.client.IsValid():
		c.remote, c.local = net.TCPAddrFromAddrPort(h.client), net.TCPAddrFromAddrPort(h.server)
	default:
		c.remote = unknownAddr{}
	}

	if r := c.cfg.Identify(c); r != nil {
		c.reject(r)
		c.readErr = net.ErrClosed
		return c.readErr
	}
	return nil
}

// reject sends r in place of the greeting and closes the socket. It never waits
// for the client, who could otherwise hold a slot in spite of its limits. The
// reply fits in a new socket's empty send buffer. With implicit TLS we send
// nothing, since that would require a handshake.
func (c *Conn) reject(r *mail.Reply) {
	if !c.implicitTLS {
		c.socket.SetWriteDeadline(time.Now().Add(closeTimeout))
		_, _ = c.socket.Write([]byte(r.String() + "\r\n")) // we're closing the connection anyway
	}
	c.socket.Close()
}

// unknownAddr stands in for a client address that the load balancer didn't
// provide. It doesn't match any network, so it grants no permissions.
type unknownAddr struct{}

func (unknownAddr) Network() string { return "unknown" }
func (unknownAddr) String() string  { return "unknown" }

const proxyVerb = "PROXY"

// checkEarlyTalker returns the rejection for a client that sent data before the
// greeting, or nil if it sent nothing. If the data is a PROXY header, the
// sender is a load balancer that's missing from Config.ProxyFrom. It gets a 4xx
// reply so that its clients will retry instead of bouncing their mail.
func (c *Conn) checkEarlyTalker() *mail.Reply {
	switch input := c.detectEarlyInput(); {
	case len(input) == 0:
		return nil
	case hasProxyPrefix(input):
		return reply.ProxyUnlisted.Reply()
	case c.isUnexpectedHandshake(input):
		return reply.UnexpectedHandshake.Reply()
	case c.IsLenient:
		return nil
	}
	return reply.EarlyTalker.Reply()
}

// hasProxyPrefix reports whether input starts like a version 1 or 2 PROXY header.
func hasProxyPrefix(input []byte) bool {
	return bytes.HasPrefix(input, []byte(proxyVerb)) || bytes.HasPrefix(input, []byte(proxySignature[:len(proxyVerb)]))
}

// detectEarlyInput returns the first bytes that the client sent before the
// greeting, without consuming them. It waits up to Config.GreetDelay for input.
// With no delay, it only peeks at the socket's receive buffer. That buffer
// holds ciphertext on a TLS connection, so in that case the check is skipped.
func (c *Conn) detectEarlyInput() []byte {
	if c.cfg.AllowEarlyTalkers {
		return nil
	}

	delay := c.cfg.GreetDelay(c)
	switch {
	case delay <= 0 && c.tls == nil:
		return peekInput(c.socket)
	case delay <= 0:
		return nil
	}

	// With phaseIdle, a shutdown can interrupt the wait, as can an eviction.
	if c.startWaiting(time.Now().Add(delay), phaseIdle) != nil {
		return nil // the next read will reject the client
	}
	// Read through TLS, if any, and append to the buffer of unread input.
	n, err := c.stream.Read(c.buf[c.writePos:])
	c.stopWaiting()
	c.writePos += n
	if n == 0 && !errors.Is(err, os.ErrDeadlineExceeded) {
		c.readErr = err // the client disconnected
	}
	return c.buf[c.writePos-n : c.writePos]
}

// peekInput returns enough of the socket's pending input to recognize a PROXY
// header or a TLS handshake, without blocking or consuming it.
func peekInput(nc net.Conn) []byte {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return nil
	}
	rc, err := sc.SyscallConn()
	if err != nil {
		return nil
	}
	var b [len(proxyVerb)]byte
	var n int
	_ = rc.Read(func(fd uintptr) bool { // any error will recur on the next read
		n, _, _ = unix.Recvfrom(int(fd), b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
		return true
	})
	return b[:max(n, 0)]
}

// checkSynchronized reports whether the client may continue after EHLO or HELO.
// Pipelining isn't allowed until our reply has offered it (RFC 2920 §3.1), so
// if more input has already arrived, we hang up unless Config.AllowEarlyTalkers
// or c.IsLenient is set.
func (c *Conn) checkSynchronized() bool {
	if c.cfg.AllowEarlyTalkers || c.IsLenient || len(c.unread()) == 0 {
		return true
	}
	c.hangUp(reply.Unsynchronized.Reply())
	return false
}
