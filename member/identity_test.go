package member

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"mailraft/cluster/pki"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/hashicorp/go-hclog"
)

// A data directory that's marked as unusable can't be reopened. The error gives
// the reason and the command that restores the member.
func TestUnusableDirectoryIsNotOpened(t *testing.T) {
	c := config.Config{Name: "m1", Hostname: "m1.example.test", Dir: t.TempDir()}
	c.SMTP.Listen, c.Cluster.Listen, c.HTTP.Listen = freeAddr(t), freeAddr(t), freeAddr(t)
	if err := c.Complete(); err != nil {
		t.Fatal(err)
	}
	id, err := boundary.Init(c, "test", nil)
	if err != nil {
		t.Fatal(err)
	}
	stopped := id.MarkUnusable(fmt.Errorf("it was rolled back: %w", datadir.ErrUnusable))
	if !errors.Is(stopped, datadir.ErrUnusable) || datadir.ExitCode(stopped) != 78 {
		t.Errorf("stopped with %v, want ErrUnusable and exit code 78", stopped)
	}
	for range 2 {
		_, err = Start(c, hclog.NewNullLogger(), nil)
		if !errors.Is(err, datadir.ErrUnusable) || !strings.Contains(err.Error(), "it was rolled back") || !strings.Contains(err.Error(), "boundary token --replace m1") {
			t.Errorf("started: %v", err)
		}
	}

	var report strings.Builder
	if _, err := datadir.Verify(c.Dir, &report); !errors.Is(err, datadir.ErrUnusable) {
		t.Errorf("Verify returned %v, want ErrUnusable:\n%s", err, &report)
	}
}

// A renewed certificate keeps its key, has its serial number recorded in the
// state, and is still used after a restart.
func TestRenewCertificate(t *testing.T) {
	h := newTestBoundary(t, 1)
	m := h.members[0]
	was := m.id.Credentials().Cert.Leaf
	if err := m.authority.RenewCertificate(pki.RenewAt(was)); err != nil {
		t.Fatal(err)
	}
	is := m.id.Credentials().Cert.Leaf
	if is.SerialNumber.Cmp(was.SerialNumber) == 0 || is.NotAfter.Sub(was.NotAfter) < pki.CertLifetime/2 {
		t.Errorf("certificate wasn't renewed: expires %v, old one expired %v", is.NotAfter, was.NotAfter)
	}
	id, err := pki.IdentityOf(is)
	if err != nil || id.Member != m.id.ID {
		t.Fatalf("%+v, %v", id, err)
	}
	h.until("the serial number is in the state", func() bool {
		v := m.fsm.View()
		defer v.Close()
		row, _ := v.Member(m.id.ID)
		return row.Serial == id.Serial
	})
	h.stop(0)
	h.start(0)
	if leaf := h.members[0].id.Credentials().Cert.Leaf; leaf.SerialNumber.Cmp(is.SerialNumber) != 0 || time.Until(leaf.NotAfter) < pki.CertLifetime {
		t.Errorf("renewed certificate wasn't used after a restart; expires %v", leaf.NotAfter)
	}
}
