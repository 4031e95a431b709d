package port

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"

	"mailraft/cluster/pki"
	"mailraft/internal/limit"
)

// ErrRefused means that the peer has refused the connection after the TLS handshake. The
// error contains its reason.
var ErrRefused = errors.New("rejected by peer")

// Conn is a TLS connection of the cluster port, with the identity of the peer.
//
// A TLS alert cannot say why a peer is refused. So after the handshake the listening side sends
// a welcome: one byte that is 0 if it accepts the connection, and otherwise the length of the
// reason that follows. The protocol API is plain HTTP, and has no welcome.
type Conn struct {
	net.Conn          // the TLS connection
	raw      net.Conn // the TCP connection below it
	peer     pki.Identity
	chain    []*x509.Certificate
	proto    string
	port     *Port        // nil for DialJoin
	place    *limit.Place // its share of the limited connections for hosts that join; otherwise nil
}

var errNoProtocol = errors.New("the peer does not support this protocol or did not select one")

// newConn does the handshake of t, which is the client or the server of TLS on raw.
func newConn(ctx context.Context, p *Port, raw net.Conn, t *tls.Conn) (*Conn, error) {
	if err := t.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	cs := t.ConnectionState()
	if cs.NegotiatedProtocol == "" { // package tls refuses a protocol that this side has not offered
		return nil, errNoProtocol
	}
	c := &Conn{Conn: t, raw: raw, chain: cs.PeerCertificates, proto: cs.NegotiatedProtocol, port: p}
	if len(c.chain) == 0 {
		return c, nil // a host that joins
	}
	id, err := pki.IdentityOf(c.chain[0])
	c.peer = id
	return c, err
}

// Peer returns the identity of the peer. It is empty for hosts that join.
func (c *Conn) Peer() pki.Identity { return c.peer }

// PeerCertificates returns the certificates that the peer has sent, its own first. After
// DialJoin, the CA is among them.
func (c *Conn) PeerCertificates() []*x509.Certificate { return c.chain }

// Read implements net.Conn. While Read waits for a host that joins, the connection may be closed
// to make room for another such host, so that silent connections do not prevent hosts from joining.
func (c *Conn) Read(b []byte) (int, error) {
	c.place.SetServing(false)
	n, err := c.Conn.Read(b)
	c.place.SetServing(true)
	return n, err
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.removeFromPort()
	return c.Conn.Close()
}

// abort closes the connection without a TLS close message, because that can wait seconds
// for a peer that does not read.
func (c *Conn) abort() {
	c.removeFromPort()
	c.raw.Close()
	c.Conn.Close()
}

func (c *Conn) removeFromPort() {
	if c.port != nil {
		c.port.removeConn(c)
	}
}

// sendWelcome sends the first byte of the listening side, which accepts the connection.
func (c *Conn) sendWelcome() error {
	if c.proto == API {
		return nil
	}
	if _, err := c.Write([]byte{0}); err != nil {
		return fmt.Errorf("accept connection: %w", err)
	}
	return nil
}

// sendRefusal sends the reason for a refusal, after a byte with its length. It returns the
// reason.
func (c *Conn) sendRefusal(reason error) error {
	if c.proto != API {
		text := reason.Error()
		text = text[:min(len(text), 255)]
		// An error does not matter, because the connection is closed next.
		c.Write(append([]byte{byte(len(text))}, text...))
	}
	return reason
}

// readWelcome reads the answer of sendWelcome or sendRefusal.
func (c *Conn) readWelcome() error {
	if c.proto == API {
		return nil
	}
	var b [256]byte
	if _, err := io.ReadFull(c, b[:1]); err != nil {
		return err
	}
	if b[0] == 0 {
		return nil
	}
	text := b[1 : 1+int(b[0])]
	if _, err := io.ReadFull(c, text); err != nil {
		return ErrRefused
	}
	return fmt.Errorf("%w: %q", ErrRefused, text)
}
