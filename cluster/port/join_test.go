package port_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"testing"
	"time"

	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/cluster/port/porttest"
)

func TestJoinSendsNothingBeforeThePinIsVerified(t *testing.T) {
	a, mallory := porttest.New(t, "mail-a"), porttest.New(t, "mail-a")
	good := a.Open(1)
	echo(t, good, port.Join)
	pin := pki.Pin(a.CA.Cert())
	c, err := port.DialJoin(context.Background(), good.Addr().String(), pin)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got, err := sendHello(c); err != nil || got != " sent hello\n" {
		t.Fatalf("%q, %v", got, err)
	}
	if chain := c.(*port.Conn).PeerCertificates(); !bytes.Equal(chain[1].Raw, a.CA.Cert()) {
		t.Fatal("the CA's certificate is not in the chain")
	}

	fake := mallory.Issue(mallory.Member(1), pki.CertLifetime)
	client := a.Issue(pki.Identity{Boundary: "mail-a", Role: pki.RoleClient, Name: "op"}, pki.CertLifetime)
	with := func(cert tls.Certificate, more ...[]byte) tls.Certificate {
		cert.Certificate = append([][]byte{cert.Certificate[0]}, more...)
		return cert
	}
	for name, cert := range map[string]tls.Certificate{
		"another CA":                   with(fake.Cert, fake.IssuerDER),
		"no CA":                        with(fake.Cert),
		"the right CA and another one": with(fake.Cert, a.CA.Cert(), fake.IssuerDER),
		"the right CA, but signed by another one":    with(fake.Cert, a.CA.Cert()),
		"the certificate of a client":                with(client.Cert, client.IssuerDER),
		"the certificate of a member without its CA": with(a.Issue(a.Member(3), pki.CertLifetime).Cert),
		"an expired certificate with its CA":         with(a.Issue(a.Member(3), -time.Hour).Cert, a.CA.Cert()),
		"a certificate as its own CA":                with(fake.Cert, fake.Cert.Certificate[0], a.CA.Cert()),
	} {
		t.Run(name, func(t *testing.T) {
			l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{cert}, NextProtos: []string{port.Join}})
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			heard := make(chan []byte)
			go func() {
				c, err := l.Accept()
				if err != nil {
					heard <- []byte(err.Error())
					return
				}
				defer c.Close()
				c.Write([]byte{0}) // accept the connection
				b, _ := io.ReadAll(c)
				heard <- b
			}()
			c, err := port.DialJoin(context.Background(), l.Addr().String(), pin)
			if err == nil {
				c.Close()
				t.Error("the connection was accepted")
			}
			if b := <-heard; len(b) != 0 {
				t.Errorf("the client sent %q", b)
			}
		})
	}
}

func TestSilentConnectionsDoNotPreventJoining(t *testing.T) {
	b := porttest.New(t, "mail-a")
	p := b.Open(1)
	echo(t, p, port.Join)
	join := func() net.Conn {
		c, err := port.DialJoin(context.Background(), p.Addr().String(), pki.Pin(b.CA.Cert()))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	first := join()
	for range 40 {
		join()
	}
	if _, err := first.Read(make([]byte, 1)); err == nil {
		t.Error("the longest-idle connection is still open")
	}
	if _, err := sendHello(join()); err != nil {
		t.Errorf("join failed: %v", err)
	}
	if _, joins := p.Shortages(); joins.Evicted == 0 || joins.Rejected != 0 {
		t.Errorf("got %+v, want some evicted connections and none rejected", joins)
	}
}
