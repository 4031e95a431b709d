package wire

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"time"

	"mailraft/internal/mail/reply"
)

// This file starts TLS on a connection, either at once (implicit TLS, as on port 465) or after
// the command STARTTLS. go-smtp never sees TLS, because this package must read the commands
// and the content in clear text.

// startImplicitTLS performs the handshake if the connection begins with TLS and the
// handshake was not done yet.
func (c *Conn) startImplicitTLS() error {
	if !c.implicit || c.tls != nil {
		return nil
	}
	if c.readErr != nil {
		return c.readErr
	}
	return c.handshake(c.cfg.tls())
}

// handshake starts TLS. If it fails, the dialogue must not go on in clear text, so the connection
// is closed, and go-smtp reads the end of the input.
func (c *Conn) handshake(cfg *tls.Config) error {
	if cfg == nil {
		c.readErr = io.EOF
		return io.EOF
	}

	tc := tls.Server(c.raw, cfg)
	end := time.Now().Add(c.cfg.Timeouts.Handshake)
	c.raw.SetWriteDeadline(end)
	_ = c.startWaiting(end, connecting) // stopWaiting returns the error again
	err := tc.Handshake()
	if revoked := c.stopWaiting(); revoked != nil {
		err = revoked
	}
	c.raw.SetDeadline(time.Time{})

	if err != nil {
		if !c.refuseUnlistedProxy(err) {
			c.reportFailedHandshake(tc, err)
		}
		c.raw.Close()
		c.readErr = io.EOF
		return io.EOF
	}

	c.tls, c.nc = tc, tc
	return nil
}

// refuseUnlistedProxy replies in clear text if implicit TLS has failed because the connection began with a PROXY header.
// Otherwise the proxy could not tell that it is missing in the configuration. The result reports whether it has replied.
func (c *Conn) refuseUnlistedProxy(err error) bool {
	record, isNoTLS := errors.AsType[tls.RecordHeaderError](err)
	isProxy := c.implicit && isNoTLS && beginsProxyHeader(record.RecordHeader[:])
	if !isProxy {
		return false
	}

	r := reply.ProxyUnlisted.Reply()
	c.cfg.Refused(c, "connect", r.Code, r.String())
	c.raw.SetWriteDeadline(time.Now().Add(closeTime))
	_, _ = io.WriteString(c.raw, r.String()+"\r\n") // the connection is closed anyway
	return true
}

// reportFailedHandshake passes the reason to the owner, unless the server itself has closed
// the connection, or the connection was a health check.
func (c *Conn) reportFailedHandshake(tc *tls.Conn, err error) {
	disconnected := err == io.EOF || errors.Is(err, syscall.ECONNRESET)
	silent := tc.ConnectionState().Version == 0 // no ClientHello was read
	isHealthCheck := disconnected && silent && c.implicit
	closedByServer := errors.Is(err, net.ErrClosed) || err == errRevoked
	if closedByServer || isHealthCheck {
		return
	}
	if disconnected {
		err = fmt.Errorf("the client closed the connection during the handshake: %w", err)
	}
	c.cfg.HandshakeFailed(c, err)
}

// startTLS handles STARTTLS (RFC 3207).
//
// Everything that was sent in clear text must be forgotten, because an attacker on the path
// may have inserted it (CVE-2011-0411). So commands that the client has sent after STARTTLS are
// dropped, and go-smtp gets RSET to reset its session.
func (c *Conn) startTLS(arg string) error {
	cfg := c.cfg.tls()
	switch {
	case c.tls != nil:
		c.answer(reply.TLSActive)
		return nil
	case cfg == nil && c.cfg.TLS != nil: // TLS is offered, but has no certificate now (RFC 3207 §4)
		c.answer(reply.TLSUnavailable)
		return nil
	case cfg == nil:
		c.answer(reply.TLSNotOffered)
		return nil
	case arg != "":
		c.answer(reply.TLSArgument)
		return nil
	}

	c.r, c.w = 0, 0 // drop the unread input
	c.answer(reply.TLSReady)
	if err := c.flush(writeTime); err != nil {
		return err
	}
	if err := c.handshake(cfg); err != nil {
		return err
	}

	c.helloVerb = ""
	c.inTransaction = false
	c.dropReply = true // the client has not sent the RSET, so it must not get the reply
	c.passToLibrary("RSET")
	return nil
}
