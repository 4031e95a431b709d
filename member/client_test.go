//go:build e2e

package member

import (
	"bufio"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/member/boundary"
)

// A client renews its certificate on use, even if several commands are running
// concurrently. Once the client has been removed, it can no longer renew.
func TestClientRenewsCertificateOnUse(t *testing.T) {
	h := newTestBoundary(t, 1)
	dir := filepath.Join(h.dir, "client")
	token, err := h.members[0].NewToken(h.ctx, api.TokenRequest{Role: tables.RoleReader, MaxUses: 1, TTL: mail.Duration(time.Hour.Milliseconds())})
	if err != nil {
		t.Fatal(err)
	}
	if err := boundary.Enroll(h.ctx, dir, "monitor", h.configs[0].Cluster.Listen, token); err != nil {
		t.Fatal(err)
	}
	use := func() error {
		dial, err := boundary.DialAPI(dir)
		if err != nil {
			t.Fatal(err)
		}
		c := api.NewRemoteClient([]string{h.configs[0].Cluster.Listen}, dial)
		defer c.Close()
		renewed := boundary.RenewClient(h.ctx, dir, c, time.Now())
		var members api.List[api.MemberInfo]
		return errors.Join(renewed, c.Get(h.ctx, "/v1/members", nil, &members))
	}
	serial := func() string {
		creds, err := enroll.Read(dir)
		if err != nil {
			t.Fatal(err)
		}
		id, err := pki.IdentityOf(creds.Cert.Leaf)
		if err != nil {
			t.Fatal(err)
		}
		return id.Serial
	}

	first := serial()
	if err := use(); err != nil || serial() != first {
		t.Errorf("with a new certificate: renewed %t, error %v; want no renewal", serial() != first, err)
	}
	for range 3 {
		old := h.ageClientCert(dir, "monitor", serial())
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() {
				if err := use(); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		if serial() == old {
			t.Error("the certificate expires soon, but was not renewed")
		}
	}

	// If other users can read the files, replacing them would lock those users
	// out.
	old := h.ageClientCert(dir, "monitor", serial())
	key, cert := filepath.Join(dir, enroll.FileKey), filepath.Join(dir, enroll.FileCert)
	chmod := func(mode os.FileMode) {
		if err := os.Chmod(key, mode); err != nil {
			t.Fatal(err)
		}
	}
	chmod(0o640)
	if err := use(); err == nil || !strings.Contains(err.Error(), "is readable by other users") || serial() != old {
		t.Errorf("with files readable by others: renewed %t, %v", serial() != old, err)
	}
	chmod(0o600)

	// The old certificate can be renewed again in case the response was lost, but
	// not immediately, because each renewal adds a log entry.
	text, err := os.ReadFile(cert)
	if err != nil {
		t.Fatal(err)
	}
	if err := use(); err != nil || serial() == old {
		t.Fatalf("not renewed: %v", err)
	}
	if err := files.WriteFile(cert, text); err != nil {
		t.Fatal(err)
	}
	if err := use(); err == nil || !strings.Contains(err.Error(), "not due for renewal") || serial() != old {
		t.Errorf("second renewal of the same certificate: renewed %t, %v", serial() != old, err)
	}

	last := h.ageClientCert(dir, "monitor", serial())
	h.propose(command.KindPeer, command.PeerChange{Op: ops.Remove, Name: "monitor"})
	if err := use(); err == nil || !strings.Contains(err.Error(), "rejected this certificate") || serial() != last {
		t.Errorf("after the removal: renewed %t, %v", serial() != last, err)
	}
}

// A removed client must lose its open connection, and be told why it can't reconnect.
func TestRemovedClientIsDisconnected(t *testing.T) {
	h := newTestBoundary(t, 1)
	dir, addr := filepath.Join(h.dir, "client"), h.configs[0].Cluster.Listen
	token, err := h.members[0].NewToken(h.ctx, api.TokenRequest{Role: tables.RoleReader, MaxUses: 1, TTL: mail.Duration(time.Hour.Milliseconds())})
	if err != nil {
		t.Fatal(err)
	}
	if err := boundary.Enroll(h.ctx, dir, "monitor", addr, token); err != nil {
		t.Fatal(err)
	}
	dial, err := boundary.DialAPI(dir)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := dial(h.ctx, addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := io.WriteString(conn, "GET /v1/members HTTP/1.1\r\nHost: m1\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	r := bufio.NewReader(conn)
	answer, err := http.ReadResponse(r, nil)
	if err != nil || answer.StatusCode != http.StatusOK {
		t.Fatalf("before the removal: %+v, %v", answer, err)
	}
	if _, err := io.Copy(io.Discard, answer.Body); err != nil {
		t.Fatal(err)
	}

	h.propose(command.KindPeer, command.PeerChange{Op: ops.Remove, Name: "monitor"})
	conn.SetReadDeadline(time.Now().Add(time.Minute)) // shorter than the idle timeout
	if _, err := r.ReadByte(); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the connection is still open: %v", err)
	}
	c := api.NewRemoteClient([]string{addr}, dial)
	defer c.Close()
	large := make([]byte, 8<<20) // too large to be sent before the connection is closed
	if err := c.Post(h.ctx, "/v1/directory", nil, large, nil); err == nil || !strings.Contains(err.Error(), "rejected this certificate") {
		t.Errorf("a large request after the removal: %v", err)
	}
}

// ageClientCert replaces a client's certificate with one that's about to expire.
func (h *testBoundary) ageClientCert(dir, name, was string) (serial string) {
	h.t.Helper()
	creds, err := enroll.Open(dir)
	if err != nil {
		h.t.Fatal(err)
	}
	req, err := enroll.NewRenewRequest(creds.Current())
	if err != nil {
		h.t.Fatal(err)
	}
	ca := h.ca()
	cert, err := ca.Issue(req.CSR, pki.Identity{Boundary: ca.Boundary(), Role: pki.RoleClient, Name: name}, time.Now(), 20*time.Minute)
	if err != nil {
		h.t.Fatal(err)
	}
	serial = serialOf(h.t, cert)
	h.propose(command.KindPeer, command.PeerChange{Op: ops.Renew, Name: name, Serial: serial, PreviousSerial: was})
	if err := creds.SetCertificate(cert); err != nil {
		h.t.Fatal(err)
	}
	return serial
}
