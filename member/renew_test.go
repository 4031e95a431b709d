//go:build e2e

package member

import (
	"crypto"
	"crypto/x509"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/fsm/command"
	"mailraft/internal/files"
	"mailraft/internal/mail/ops"
	"mailraft/member/datadir"
)

func (h *testBoundary) ca() *pki.CA {
	h.t.Helper()
	m := h.any()
	v := m.fsm.View()
	defer v.Close()
	b, _ := v.Boundary()
	secret, readErr := os.ReadFile(m.id.Path(datadir.FileSecret))
	ca, err := pki.OpenCA(b.CA, b.CAKey, secret)
	if err = errors.Join(readErr, err); err != nil {
		h.t.Fatal(err)
	}
	return ca
}

// certify replaces a stopped member's certificate with one issued at the given time.
func (h *testBoundary) certify(i int, ca *pki.CA, made time.Time) (serial string) {
	h.t.Helper()
	id, err := datadir.OpenIdentityForStartup(h.configs[i].Dir)
	if err != nil {
		h.t.Fatal(err)
	}
	csr, err := pki.RequestFor(id.Credentials().Cert.PrivateKey.(crypto.Signer))
	if err != nil {
		h.t.Fatal(err)
	}
	cert, err := ca.Issue(csr, pki.Identity{Boundary: id.Boundary, Role: pki.RoleMember, Member: id.ID, Name: id.Name}, made, pki.CertLifetime)
	if err != nil {
		h.t.Fatal(err)
	}
	if err := files.WriteFile(id.Path(enroll.FileCert), pki.EncodeCert(cert)); err != nil {
		h.t.Fatal(err)
	}
	return serialOf(h.t, cert)
}

func serialOf(t *testing.T, der []byte) string {
	t.Helper()
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	id, err := pki.IdentityOf(cert)
	if err != nil {
		t.Fatal(err)
	}
	return id.Serial
}

// If all members stay down until their certificates expire, each issues itself
// a new one and the cluster recovers.
func TestBoundaryReturnsWithExpiredCertificates(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(5)
	ca := h.ca()
	for i := range h.members {
		h.stop(i)
	}
	over := map[string]bool{}
	for i := range h.members {
		over[h.certify(i, ca, time.Now().Add(-pki.CertLifetime-30*time.Minute))] = true
	}
	for i := range h.members {
		h.start(i)
	}
	h.ready()
	h.until("the new serial numbers are in the state", func() bool {
		v := h.members[1].fsm.View()
		defer v.Close()
		for m := range v.Members() {
			if over[m.Serial] {
				return false
			}
		}
		return true
	})
	for _, m := range h.members {
		if leaf := m.id.Credentials().Cert.Leaf; time.Until(leaf.NotAfter) < pki.CertLifetime/2 {
			t.Errorf("%s: the certificate expires %s", m.cfg.Name, leaf.NotAfter)
		}
	}
	h.send(5)
	h.sameState()
}

// A removed member is disconnected immediately and can't reconnect, even though
// its certificate is valid for months.
func TestRemovedMemberIsDisconnected(t *testing.T) {
	h := newTestBoundary(t, 3)
	removed, others := h.members[2], h.members[:2]
	closed := make(chan error, len(others))
	for _, m := range others {
		conn, err := removed.clusterPort.Dial(h.ctx, m.cfg.Cluster.Listen, port.Content)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		go func() {
			_, err := conn.Read(make([]byte, 1))
			closed <- err
		}()
	}
	h.propose(command.KindMemberRemove, command.MemberRemove{Member: removed.id.ID, SkipDrain: true})
	for range others {
		select {
		case <-closed:
		case <-h.ctx.Done():
			t.Fatal("connection wasn't closed")
		}
	}
	for _, m := range others {
		h.until(m.cfg.Name+" refuses the removed member", func() bool { // as soon as it has applied the removal
			conn, err := removed.clusterPort.Dial(h.ctx, m.cfg.Cluster.Listen, port.Content)
			if err == nil {
				conn.Close()
				return false
			}
			return strings.Contains(err.Error(), "was removed")
		})
	}
}

// While one member is down, a CA rotation starts, and a new member joins and
// becomes the leader. The returning member must accept this unknown leader.
// Both must get the new CA's secret, even though the rotation reached neither
// of them directly.
func TestAbsentAndNewMembersGetTheNewSecret(t *testing.T) {
	const away = 2
	h := newTestBoundary(t, 3)
	h.stop(away)
	rotation, err := h.members[0].authority.NewCA()
	if err != nil {
		t.Fatal(err)
	}
	h.propose(command.KindCA, rotation)
	newcomer := h.configure()
	h.join(newcomer)
	leader := h.members[newcomer].id.ID
	h.until("the new member leads", func() bool {
		id, err := h.members[0].TransferLeader(h.ctx, leader)
		return err == nil && id == leader
	})
	h.start(away)
	h.until("all members have a certificate from the new CA", func() bool {
		v := h.members[0].fsm.View()
		defer v.Close()
		_, isBehind := v.MemberBehindCA(ops.Finish, rotation.Pin)
		return !isBehind
	})
	for _, m := range h.members {
		secret, readErr := os.ReadFile(m.id.Path(datadir.FileSecret))
		if _, err := pki.OpenCA(rotation.CA, rotation.CAKey, secret); err != nil {
			t.Errorf("secret on %s's disk doesn't decrypt the new CA: %v", m.cfg.Name, errors.Join(readErr, err))
		}
	}
}
