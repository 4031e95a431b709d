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
	"mailraft/frontend"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/member/boundary"
)

// A front end and a mailbox server follow the steps that they print when their certificates have expired.
func TestHostsWithExpiredCertificatesJoinAgain(t *testing.T) {
	h := newTestBoundary(t, 1)
	addr := h.configs[0].Cluster.Listen
	newToken := func(role tables.Role) string {
		token, err := h.members[0].NewToken(h.ctx, api.TokenOrder{Role: role, Uses: 1, Lifetime: mail.Duration(time.Hour.Milliseconds())})
		if err != nil {
			t.Fatal(err)
		}
		return token
	}
	front, client := frontend.Config{Name: "fe1", Dir: filepath.Join(h.dir, "front")}, filepath.Join(h.dir, "client")
	joinBoth := func() {
		_, err := frontend.Join(h.ctx, front, addr, newToken(tables.RoleFrontend))
		if err = errors.Join(err, boundary.Enroll(h.ctx, client, "mbx1", addr, newToken(tables.RoleMailbox))); err != nil {
			t.Fatal(err)
		}
	}
	joinBoth()
	if _, err := frontend.Join(h.ctx, front, addr, newToken(tables.RoleFrontend)); err == nil {
		t.Error("a valid certificate was replaced")
	}
	h.expireCertificate(front.Dir)
	h.expireCertificate(client)
	if _, err := boundary.DialAPI(client); !errors.Is(err, boundary.ErrExpired) || !strings.Contains(err.Error(), "--name mbx1 HOST") {
		t.Errorf("got %v, want the commands that help", err)
	}

	h.propose(command.KindFrontend, command.FrontendChange{Op: ops.Remove, Name: "fe1"})
	h.propose(command.KindFrontend, command.FrontendChange{Op: ops.Remove, Name: "mbx1"})
	joinBoth()
	if _, err := boundary.DialAPI(client); err != nil {
		t.Error(err)
	}
}

// expireCertificate replaces the certificate in dir by one that has expired.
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
