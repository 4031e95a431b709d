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

// This file handles the start of a connection. It finds the real address of a client behind
// a load balancer, and detects clients that send without waiting for the server. Such
// clients are usually spam programs, or try to smuggle commands.

// prepare does everything that comes before the greeting: it reads the PROXY header, and
// performs the handshake of implicit TLS. It runs in the goroutine of the connection, so
// that a slow client does not delay others.
func (c *Conn) prepare() error {
	if c.proxied {
		if c.readErr != nil {
			return c.readErr
		}
		if err := c.readProxy(); err != nil {
			return err
		}
	}
	return c.startImplicitTLS()
}

// readProxy reads the PROXY header to get the address of the client. If the header is
// missing or invalid, the connection is closed without a reply.
func (c *Conn) readProxy() error {
	_ = c.startWaiting(time.Now().Add(c.cfg.Timeouts.Proxy), connecting) // stopWaiting returns the error again
	h, err := readProxyHeader(c.raw)
	revoked := c.stopWaiting() != nil
	if err != nil || revoked {
		if !revoked {
			c.cfg.ProxyFailed(c.raw.RemoteAddr(), err)
		}
		c.raw.Close()
		c.readErr = net.ErrClosed
		return c.readErr
	}

	c.proxied = false
	switch {
	case h.local: // the load balancer itself is the client, so the addresses are right
	case h.client.IsValid():
		c.remote, c.local = net.TCPAddrFromAddrPort(h.client), net.TCPAddrFromAddrPort(h.server)
	default:
		c.remote = unknownAddr{}
	}

	c.refusal = c.cfg.Identify(c)
	return nil
}

// unknownAddr is the address of a client that the load balancer does not know. It is in
// no network, so it gives no rights.
type unknownAddr struct{}

func (unknownAddr) Network() string { return "unknown" }
func (unknownAddr) String() string  { return "unknown" }

// proxyVerb begins a PROXY header of version 1.
const proxyVerb = "PROXY"

// refuseEarlyTalker returns the reply for a client that has sent something before the greeting, or nil. A proxy that
// is missing in the configuration gets a temporary reply, so that its clients keep their mail.
func (c *Conn) refuseEarlyTalker() *mail.Reply {
	switch input := c.findEarlyInput(); {
	case len(input) == 0:
		return nil
	case beginsProxyHeader(input):
		return reply.ProxyUnlisted.Reply()
	}
	return reply.EarlyTalker.Reply()
}

// beginsProxyHeader reports whether the first bytes of a connection are those of a PROXY header of either version.
func beginsProxyHeader(input []byte) bool {
	return bytes.HasPrefix(input, []byte(proxyVerb)) || bytes.HasPrefix(input, []byte(proxySignature[:len(proxyVerb)]))
}

// findEarlyInput returns the beginning of what the client has sent before the greeting. With
// GreetDelay, it waits for that time. Otherwise it only checks whether the kernel has unread
// input, and only on a connection without TLS. The input is not lost: it is read as commands.
func (c *Conn) findEarlyInput() []byte {
	if c.cfg.EarlyTalkers {
		return nil
	}

	delay := c.cfg.GreetDelay(c)
	switch {
	case delay <= 0 && c.tls == nil:
		return peekInput(c.raw)
	case delay <= 0:
		return nil
	}

	if c.startWaiting(time.Now().Add(delay), idle) != nil {
		return nil // the client gets another negative reply instead
	}
	n, err := c.nc.Read(c.buf[c.w:])
	c.stopWaiting()
	c.w += n
	if n == 0 && !errors.Is(err, os.ErrDeadlineExceeded) {
		c.readErr = err // the client has disconnected
	}
	return c.buf[c.w-n : c.w]
}

// peekInput returns the first bytes that the kernel has of the connection. They stay unread.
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
	_ = rc.Read(func(fd uintptr) bool { // if it fails, the next read fails, too
		n, _, _ = unix.Recvfrom(int(fd), b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
		return true
	})
	return b[:max(n, 0)]
}

// checkSynchronized returns false, and closes the connection, if the client has sent
// something after EHLO or HELO without waiting for the reply. It may pipeline only after
// that reply has offered it (RFC 2920 §3.1).
func (c *Conn) checkSynchronized() bool {
	if c.cfg.EarlyTalkers || len(c.unread()) == 0 {
		return true
	}
	c.hangUp(reply.Unsynchronized.Reply())
	return false
}
