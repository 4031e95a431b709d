//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// The commands in docs/queue/install.md must create a cluster that
// delivers mail, and those in docs/queue/recovery.md must replace
// a member that has lost its disk.
func TestInstallGuide(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	newHosts(t, 3)
	server := startSlowMailboxServer(t)
	g := readGuide(t, server.addr)
	g.install(3)
	out := g.hosts[0].run(g.Block("swaks --server"), nil)
	if !strings.Contains(out, "anna@example.org") || !strings.Contains(out, "250 2.") {
		t.Errorf("the message was not accepted:\n%s", out)
	}
	retry(t, func() error { return server.checkTotal(1) })
	g.play("Replace a failed member", nil)
	retry(t, g.checkHealthy)
}

// install creates a cluster on the first n hosts by following
// docs/queue/install.md.
func (g *guide) install(n int) {
	g.t.Helper()
	g.hosts[0].run(g.Block("mailraft boundary init"), nil)
	for _, h := range g.hosts[1:n] {
		h.run(g.Block("mailraft boundary join "+hostAddr(0)), nil)
	}
	g.hosts[1].run(g.Block("mailraft database add")+g.Block("domain add '*'"), nil)
	retry(g.t, g.checkHealthy)
}

// checkHealthy returns nil if all three members are up and no problems are reported.
func (g *guide) checkHealthy() error {
	for _, h := range g.hosts[:3] {
		if status := h.sh("mailraft status"); !strings.Contains(status, "Cluster mailraft is healthy: 3 of 3 voters up") {
			return fmt.Errorf("host %d: %w", h.i, errors.New(status))
		}
	}
	return nil
}
