//go:build e2e

package member

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/member/boundary"
)

// The test follows the instructions that a mailbox server prints when its
// certificate has expired.
func TestHostsWithExpiredCertificatesRejoin(t *testing.T) {
	h := newTestBoundary(t, 1)
	addr := h.configs[0].Cluster.Listen
	newToken := func(role tables.Role) string {
		token, err := h.members[0].NewToken(h.ctx, api.TokenRequest{Role: role, MaxUses: 1, TTL: mail.Duration(time.Hour.Milliseconds())})
		if err != nil {
			t.Fatal(err)
		}
		return token
	}
	client := filepath.Join(h.dir, "client")
	join := func() {
		if err := boundary.Enroll(h.ctx, client, "mbx1", addr, newToken(tables.RoleMailbox)); err != nil {
			t.Fatal(err)
		}
	}
	join()
	h.expireCertificate(client)
	if _, err := boundary.DialAPI(client); !errors.Is(err, boundary.ErrExpired) || !strings.Contains(err.Error(), "--name mbx1 HOST") {
		t.Errorf("got %v, want an error that suggests the commands to run", err)
	}

	h.propose(command.KindPeer, command.PeerChange{Op: ops.Remove, Name: "mbx1"})
	join()
	if _, err := boundary.DialAPI(client); err != nil {
		t.Error(err)
	}
}

// expireCertificate replaces the certificate in dir with an expired one.
func (h *testBoundary) expireCertificate(dir string) {
	h.t.Helper()
	creds, err := enroll.Open(dir)
	if err != nil {
		h.t.Fatal(err)
	}
	request, requestErr := enroll.NewRenewRequest(creds.Current())
	self, selfErr := pki.IdentityOf(creds.Current().Cert.Leaf)
	cert, err := h.ca().Issue(request.CSR, self, time.Now().Add(-time.Minute), time.Second)
	if err = errors.Join(requestErr, selfErr, err, creds.SetCertificate(cert)); err != nil {
		h.t.Fatal(err)
	}
}
