package bench

// This file plays the mail provider for the relay workloads. A real one is far
// away, so a relay's speed depends on how many round trips it needs per message.

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"net"
	"path/filepath"
	"strings"
	"time"

	"mailraft/lab/internal/provider"
)

const (
	providerUser        = "relay"
	providerRoundTrip   = 20 * time.Millisecond
	providerCertificate = "provider/cert.pem" // relative to the system's directory
)

// startSmartHost starts a provider that lets users log in with password, and
// records its deliveries in mailboxes. It writes providerCertificate in dir.
func startSmartHost(dir string, mailboxes *sink, users ...string) (*provider.Provider, error) {
	// P-256 is cheap, which matters because we share the CPUs with the relay.
	dir = filepath.Join(dir, filepath.Dir(providerCertificate))
	if err := writeCertificates(dir, []Key{P256}); err != nil {
		return nil, err
	}
	cert, err := tls.LoadX509KeyPair(filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"))
	if err != nil {
		return nil, err
	}

	var accounts []provider.Account
	for _, user := range users {
		accounts = append(accounts, provider.Account{User: user, Secret: password})
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	p := provider.Serve(distantListener{Listener: l}, &tls.Config{Certificates: []tls.Certificate{cert}}, accounts...)
	p.OnDelivery(func(d provider.Delivery) {
		mailboxes.readMessage(bufio.NewReader(strings.NewReader(d.Text+".\r\n")), []string{d.To})
	})
	return p, nil
}

// distantListener accepts connections that appear to be providerRoundTrip away.
type distantListener struct{ net.Listener }

func (l distantListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := distantConn{Conn: nc, packets: make(chan packet, 64), closed: make(chan struct{})}
	go c.transmit()
	return c, nil
}

// distantConn delays each write without blocking the writer. Unlike a pause
// before each reply, that also applies to the TLS handshake, and doesn't slow
// down a client that sends ahead.
type distantConn struct {
	net.Conn
	packets chan packet
	closed  chan struct{}
}

type packet struct {
	data   []byte
	due    time.Time
	isLast bool
}

func (c distantConn) Write(b []byte) (int, error) {
	return len(b), c.send(packet{data: bytes.Clone(b)})
}

// Close closes the connection once the earlier writes have been transmitted.
func (c distantConn) Close() error { return c.send(packet{isLast: true}) }

// SetWriteDeadline does nothing. Closing a TLS connection sets a deadline in the
// past, which would discard the replies that are still on their way.
func (c distantConn) SetWriteDeadline(time.Time) error { return nil }

func (c distantConn) send(p packet) error {
	p.due = time.Now().Add(providerRoundTrip)
	select {
	case c.packets <- p:
		return nil
	case <-c.closed:
		return net.ErrClosed
	}
}

func (c distantConn) transmit() {
	defer close(c.closed)
	defer c.Conn.Close()

	time.Sleep(2 * providerRoundTrip) // the greeting also has to wait for the TCP handshake

	// The provider writes each line separately, so combine the writes that are due
	// together, as a real server would. If one fails, the next read will too.
	w := bufio.NewWriter(c.Conn)
	defer w.Flush()
	for p := range c.packets {
		if wait := time.Until(p.due); wait > time.Millisecond/4 || w.Buffered() == 0 {
			_ = w.Flush()
			time.Sleep(wait)
		}
		if p.isLast {
			return
		}
		_, _ = w.Write(p.data)
		if len(c.packets) == 0 {
			_ = w.Flush()
		}
	}
}
