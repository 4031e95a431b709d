//go:build e2e

package e2e

import (
	"bufio"
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base32"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/hashicorp/go-hclog"
)

// This file contains the attacker's tools for theft_test.go. They enroll rogue
// hosts, forge certificates, and probe the cluster port without the checks that
// mailraft's own client performs.

// newToken returns a token that can be used multiple times, unless flags override that.
func (b *boundary) newToken(role string, flags ...string) string {
	b.t.Helper()
	if !slices.Contains(flags, "--max-uses") {
		flags = append(flags, "--max-uses", "9")
	}
	return b.cli(append([]string{"boundary", "token", "--role", role, "-o", "id"}, flags...)...)
}

// replacePin returns a token with the same secret but a different CA pin. CA
// pins are public.
func (b *boundary) replacePin(token, pin string) string {
	b.t.Helper()
	encoding := base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz").WithPadding(base32.NoPadding)
	secret, decodeErr := encoding.DecodeString(strings.Split(token, ".")[2])
	changed, err := pki.NewToken(pin, bytes.NewReader(secret))
	if err = errors.Join(decodeErr, err); err != nil {
		b.t.Fatal(err)
	}
	return changed.String()
}

// joinAs requests a certificate from the first member and stores it in dir.
func (b *boundary) joinAs(request enroll.Request, dir, token string) error {
	parsed, err := pki.ParseToken(token)
	if err == nil {
		_, err = enroll.Join(b.ctx, dir, b.clusterAddr(b.Members[0]), parsed, request)
	}
	return err
}

// enrollClient enrolls a new client and returns its credentials directory.
func (b *boundary) enrollClient(name, token string) string {
	b.t.Helper()
	dir := b.t.TempDir()
	b.eventually(name+" joins", func() error { return b.joinAs(enroll.Request{Client: name}, dir, token) })
	return dir
}

func (b *boundary) loadKey(dir string) tls.Certificate {
	b.t.Helper()
	creds, err := enroll.Read(dir)
	if err != nil {
		b.t.Fatal(err)
	}
	return creds.Cert
}

// readDisk reads the Boundary row and the secret from a stopped member's disk.
func (b *boundary) readDisk(m *loopback.Member) (tables.Boundary, []byte) {
	b.t.Helper()
	c, err := config.Load(m.Config)
	if err != nil {
		b.t.Fatal(err)
	}
	disk, err := datadir.OpenOffline(&c, hclog.NewNullLogger(), func(err error) { b.t.Error(err) })
	if err != nil {
		b.t.Fatal(err)
	}
	defer disk.Close()
	return disk.FSM.Settings().Boundary, disk.Identity.Secret()
}

// forgeMember signs a certificate for a member that never joined.
func (b *boundary) forgeMember(ca *pki.CA, id mail.MemberID, name string) tls.Certificate {
	b.t.Helper()
	return b.forge(ca, pki.Identity{Boundary: ca.Boundary(), Role: pki.RoleMember, Member: id, Name: name})
}

// forgeCopy signs a certificate with the same identity as original, using only
// information available in the stolen state.
func (b *boundary) forgeCopy(ca *pki.CA, original tls.Certificate) tls.Certificate {
	b.t.Helper()
	who, err := pki.IdentityOf(original.Leaf)
	if err != nil {
		b.t.Fatal(err)
	}
	return b.forge(ca, who)
}

// forge signs a certificate for a new key, reusing the given identity's serial
// number if it has one.
func (b *boundary) forge(ca *pki.CA, who pki.Identity) tls.Certificate {
	b.t.Helper()
	key, keyErr := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	csr, requestErr := pki.RequestFor(key)
	der, issueErr := ca.Issue(csr, who, time.Now(), pki.CertLifetime)
	leaf, leafErr := x509.ParseCertificate(der)
	issuer, issuerErr := x509.ParseCertificate(ca.Cert())
	if err := errors.Join(keyErr, requestErr, issueErr, leafErr, issuerErr); err != nil {
		b.t.Fatal(err)
	}
	if who.Serial != "" {
		leaf.SerialNumber.SetString(who.Serial, 16)
	}
	der, err := x509.CreateCertificate(rand.Reader, leaf, issuer, key.Public(), b.extractKey(ca))
	if err != nil {
		b.t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// extractKey returns a CA's private key. Package pki doesn't expose it, but an
// attacker isn't limited to that API.
func (b *boundary) extractKey(ca *pki.CA) *ecdsa.PrivateKey {
	return (*ecdsa.PrivateKey)(reflect.ValueOf(ca).Elem().FieldByName("key").UnsafePointer())
}

// connect opens a connection to the cluster port at addr, and returns an error
// if the member rejects the protocol. For the API, a rejection only shows up in
// the response to a request.
func connect(addr string, key tls.Certificate, protocol string) (*tls.Conn, error) {
	c, err := tls.Dial("tcp", addr, &tls.Config{
		InsecureSkipVerify:   true,
		NextProtos:           []string{protocol},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &key, nil },
	})
	if err != nil {
		return nil, err
	}
	var welcome [1]byte // 0 if the member accepts
	if err = c.SetDeadline(time.Now().Add(time.Minute)); err == nil && protocol != port.API {
		_, err = io.ReadFull(c, welcome[:])
	}
	if err != nil || welcome[0] != 0 {
		c.Close()
		return nil, fmt.Errorf("%s was rejected: %v", protocol, err)
	}
	return c, nil
}

// greet performs the handshake that precedes Raft messages. greeting and
// verdict are CBOR-encoded; see package peering.
func greet(c *tls.Conn, greeting, verdict []byte) error {
	frame := func(b []byte) []byte { return append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...) }
	var size uint16
	_, writeErr := c.Write(frame(greeting))
	sizeErr := binary.Read(c, binary.BigEndian, &size)
	_, answerErr := io.CopyN(io.Discard, c, int64(size))
	_, verdictErr := c.Write(frame(verdict))
	return errors.Join(writeErr, sizeErr, answerErr, verdictErr)
}

// claimRecovery tells each member that the cluster was recovered without it. A
// member that believes this stops handling mail.
func (b *boundary) claimRecovery(key tls.Certificate) {
	greeting := []byte("\xa3\x03\x09\x0a\xf5\x0f\x81\x6b127.0.0.1:1") // generation 9, has a quorum, and another voter
	verdict := []byte("\xa1\x01\x62no")                               // rejects the member
	for _, m := range b.Members {
		if c, err := connect(b.clusterAddr(m), key, port.Raft); err == nil {
			if greet(c, greeting, verdict) == nil {
				_, _ = io.Copy(io.Discard, c) // the member closes the connection once it has evaluated the claim
			}
			c.Close()
		}
	}
}

// getsResponse reports whether the member responds to a Raft message or to a
// request for an API route.
func getsResponse(c *tls.Conn, protocol, route string) bool {
	switch protocol {
	case port.Raft:
		emptyMap, appendEntries := []byte{0xa0}, []byte{0, 0x80}
		greetErr := greet(c, emptyMap, emptyMap)
		_, writeErr := c.Write(appendEntries)
		_, readErr := c.Read(make([]byte, 1))
		return errors.Join(greetErr, writeErr, readErr) == nil
	case port.API:
		fmt.Fprintf(c, "%s HTTP/1.1\r\nHost: m1\r\nContent-Length: 1\r\n\r\n?", route) // an invalid body, so that nothing changes
		reply, err := http.ReadResponse(bufio.NewReader(c), nil)
		return err == nil && reply.StatusCode != http.StatusForbidden
	}
	return true // the greeting already counts as a response
}

// probeProtocols returns the protocols that m allows key to use. The API is
// included if any route responds.
func (b *boundary) probeProtocols(m *loopback.Member, key tls.Certificate) (open []string) {
	addr := b.clusterAddr(m)
	isOpen := func(protocol, route string) bool {
		c, err := connect(addr, key, protocol)
		if err != nil {
			return false
		}
		defer c.Close()
		return getsResponse(c, protocol, route)
	}
	for _, protocol := range []string{port.Raft, port.Link, port.Content} {
		if isOpen(protocol, "") {
			open = append(open, protocol)
		}
	}
	if slices.ContainsFunc(b.listRoutes(), func(route string) bool { return isOpen(port.API, route) }) {
		open = append(open, port.API)
	}
	return open
}

// listRoutes returns a method and sample path for each API route.
func (b *boundary) listRoutes() []string {
	b.t.Helper()
	var document struct{ Paths map[string]map[string]any }
	text, err := os.ReadFile("../../docs/reference/openapi.json")
	if err = errors.Join(err, json.Unmarshal(text, &document)); err != nil {
		b.t.Fatal(err)
	}
	routes := []string{"GET /metrics", "GET /readyz", "POST " + api.PathRenew}
	for path, methods := range document.Paths {
		for method := range methods {
			routes = append(routes, strings.ToUpper(method)+" "+pathVariable.ReplaceAllString(path, "x"))
		}
	}
	return routes
}

var pathVariable = regexp.MustCompile(`\{\w+\}`)

// awaitAccess waits until key can use the given protocols. Calling it before
// the response steps proves that the attacker's tools work.
func (b *boundary) awaitAccess(key tls.Certificate, want ...string) {
	b.t.Helper()
	b.eventually(fmt.Sprint("the attacker can use ", want), func() error {
		open := b.probeProtocols(b.Members[0], key)
		if slices.ContainsFunc(want, func(door string) bool { return !slices.Contains(open, door) }) {
			return fmt.Errorf("accessible protocols: %v", open)
		}
		return nil
	})
}

// checkLockedOut waits until none of the keys can use any protocol on any
// member. It has to wait because members apply a change shortly after the
// command returns, and allow unknown members to use Raft while they have no
// lease.
func (b *boundary) checkLockedOut(keys map[string]tls.Certificate) {
	b.t.Helper()
	for _, m := range b.Members {
		for owner, key := range keys {
			b.eventually(m.Name+" refuses "+owner, func() error {
				if open := b.probeProtocols(m, key); len(open) > 0 {
					return fmt.Errorf("accessible protocols: %v", open)
				}
				return nil
			})
		}
	}
}

// holdConnection returns a connection that the first member has accepted.
func (b *boundary) holdConnection(key tls.Certificate, protocol string) *tls.Conn {
	b.t.Helper()
	c, err := connect(b.clusterAddr(b.Members[0]), key, protocol)
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { c.Close() })
	if !getsResponse(c, protocol, "GET /v1/members") {
		b.t.Fatalf("no response from %s", protocol)
	}
	return c
}

// checkClosed checks that the member closes c before the idle timeout would.
func (b *boundary) checkClosed(c *tls.Conn) {
	b.t.Helper()
	if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		b.t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
		b.t.Error("the attacker's connection is still open")
	}
}
