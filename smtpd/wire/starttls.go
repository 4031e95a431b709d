package wire

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file implements STARTTLS and implicit TLS (as on port 465). We terminate
// TLS here rather than in go-smtp, because this package needs to read commands
// and message content as plaintext.

// startImplicitTLS performs the handshake for an implicit TLS connection,
// unless it's already been done.
func (c *Conn) startImplicitTLS() error {
	if !c.implicitTLS || c.tls != nil {
		return nil
	}
	if c.readErr != nil {
		return c.readErr
	}
	return c.handshake(c.cfg.tls())
}

// handshake performs a TLS handshake and switches the connection over to TLS.
// The session must not continue in plaintext, so a failed handshake closes the
// connection. On any failure, including a nil cfg, it returns io.EOF and makes
// all further reads fail.
func (c *Conn) handshake(cfg *tls.Config) error {
	if cfg == nil {
		c.readErr = io.EOF
		return io.EOF
	}

	tc := tls.Server(c.stream, cfg)
	end := time.Now().Add(c.cfg.Timeouts.Handshake)
	c.socket.SetWriteDeadline(end)
	_ = c.startWaiting(end, phaseConnecting) // stopWaiting reports the same error
	err := tc.Handshake()
	if revoked := c.stopWaiting(); revoked != nil {
		err = revoked
	}
	c.socket.SetDeadline(time.Time{})

	if err != nil {
		if !c.rejectUnlistedProxy(err) {
			c.reportFailedHandshake(tc, err)
		}
		c.socket.Close()
		c.readErr = io.EOF
		return io.EOF
	}

	c.tls, c.stream = tc, tc
	return nil
}

// rejectUnlistedProxy handles a load balancer that's missing from
// Config.ProxyFrom. We don't expect its PROXY header, so on an implicit TLS
// port the header shows up as a failed handshake. If err indicates that, we
// send a plaintext rejection to tell the load balancer what's wrong. The result
// reports whether we did.
func (c *Conn) rejectUnlistedProxy(err error) bool {
	record, notTLS := errors.AsType[tls.RecordHeaderError](err)
	isProxy := c.implicitTLS && notTLS && hasProxyPrefix(record.RecordHeader[:])
	if !isProxy {
		return false
	}

	r := reply.ProxyUnlisted.Reply()
	c.cfg.Rejected(c, "connect", r.Code, r.String())
	c.socket.SetWriteDeadline(time.Now().Add(closeTimeout))
	_, _ = io.WriteString(c.socket, r.String()+"\r\n") // we're closing the connection anyway
	return true
}

// reportFailedHandshake calls Config.HandshakeFailed, unless we closed the
// connection ourselves or the peer looks like a health check, which connects to
// an implicit TLS port and disconnects without sending anything.
func (c *Conn) reportFailedHandshake(tc *tls.Conn, err error) {
	disconnected := err == io.EOF || errors.Is(err, syscall.ECONNRESET)
	silent := tc.ConnectionState().Version == 0 // no ClientHello was received
	isHealthCheck := disconnected && silent && c.implicitTLS
	closedByServer := errors.Is(err, net.ErrClosed) || err == errRevoked
	if closedByServer || isHealthCheck {
		return
	}
	if disconnected {
		err = fmt.Errorf("the client closed the connection during the handshake: %w", err)
	}
	c.cfg.HandshakeFailed(c, err)
}

// errUnexpectedHandshake is also the reply to send.
var errUnexpectedHandshake error = reply.UnexpectedHandshake.Reply()

// isUnexpectedHandshake reports whether input, which we expect to be a session's
// first command, shows that the client is using implicit TLS. It recognizes a
// handshake record (RFC 8446 §5.1), and the SSL 2.0 ClientHello with which old
// devices start (RFC 5246 appendix E.2).
func (c *Conn) isUnexpectedHandshake(input []byte) bool {
	if c.tls != nil || c.helloVerb != "" || len(input) < 3 {
		return false
	}
	return input[0] == 0x16 && input[1] == 3 || input[0] == 0x80 && input[2] == 1
}

// startTLS handles the STARTTLS command (RFC 3207).
//
// Nothing received in plaintext may carry over into the TLS session, because a
// man-in-the-middle could have injected it (CVE-2011-0411). We discard any
// commands pipelined after STARTTLS, and pass go-smtp an RSET to clear its
// session state.
func (c *Conn) startTLS(arg string) error {
	cfg := c.cfg.tls()
	switch {
	case c.tls != nil:
		c.sendPredefined(reply.TLSActive)
		return nil
	case cfg == nil && c.cfg.TLS != nil: // TLS is configured, but no certificate is available right now (RFC 3207 §4)
		c.sendPredefined(reply.TLSUnavailable)
		return nil
	case cfg == nil:
		c.sendPredefined(reply.TLSNotOffered)
		return nil
	case arg != "":
		c.sendPredefined(reply.TLSArgument)
		return nil
	}

	c.readPos, c.writePos = 0, 0 // discard pipelined plaintext
	c.sendPredefined(reply.TLSReady)
	if err := c.flush(writeTimeout); err != nil {
		return err
	}
	if err := c.handshake(cfg); err != nil {
		return err
	}

	c.helloVerb = ""
	c.inTransaction = false
	c.IsForwarded, c.OriginalClient = false, mail.Forwarded{} // RSET only does this after EHLO
	c.dropLibraryReply = true                                 // the client didn't send this RSET, so hide the reply
	c.passToLibrary("RSET")
	return nil
}
