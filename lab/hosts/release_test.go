//go:build e2e

package hosts

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/lab/internal/mailuser"
	"mailraft/lab/internal/page"
	"mailraft/member"
)

// TestUpgradeFromLastRelease installs a pair from the real previous release. It
// follows docs/pair/maintenance.md and the changelog to upgrade it, while mail
// arrives and users work, and moves the users once in each data format.
func TestUpgradeFromLastRelease(t *testing.T) {
	t.Setenv("DEBIAN_RELEASE", "trixie")
	packages := runOnHosts(t, 3, "last", "current")
	if packages == "" {
		return
	}

	e := &endurance{site: newSite(t), users: newUsers(t)}
	e.users.all = e.users.all[usersWithClients-1:][:3] // the first of these runs mail clients
	e.users.messageEvery, e.users.changeEvery = 2*time.Second, 6*time.Second
	e.install(packages + "/last")
	e.users.createFolders()
	e.began = time.Now()
	stopWork := runInBackground(t, e.users.work)
	defer stopWork()
	e.users.reserveMessage(e.users.all[0]) // the old version has delivered mail
	e.settle()

	e.upgradeHosts(packages + "/current")

	if move := e.failOver("Switchover", func() { e.runBlock("host1", e.Section("Test a failover")[0]) }); move.Missing > 0 {
		t.Errorf("users lost %d changes in the switchover", move.Missing)
	}
	e.typeCommand("host1", "mailraft database resume-activation DB1 --copy a")
	e.settle()

	e.switchFormat()
	e.awaitHealthy()
	e.cutPower()
	e.settle()

	stopWork()
	e.awaitEmptyQueues()
	e.settle()
	e.awaitHealthy()
	e.users.auditEverything() // also rejects duplicates, unless the sender had to retry
	e.compareServers()
	accepted, changes := e.users.count()
	t.Logf("the audit covered %d accepted messages and %d changes", accepted, changes)
}

// upgradeHosts installs the package everywhere, without waiting for the members
// to restart in between.
func (e *endurance) upgradeHosts(packageDir string) {
	for _, server := range servers {
		stop := runInBackground(e.t, func(ctx context.Context) { e.keepLoggingIn(ctx, server.host) })
		defer stop()
	}

	copyPackage(e.t, packageDir, allHosts...)
	for _, host := range allHosts {
		e.runBlock(host, page.Read(e.t, "queue/install").Section("Install the package")[0])
	}
	for _, host := range allHosts {
		retry(e.t, func() error {
			var st api.Status
			out, err := tryDebianHosts("", "run", host, "--", "sh", "-c", "sleep 1; mailraft status -o json 2>/dev/null")
			if json.Unmarshal([]byte(out), &st) != nil || st.Member.Version != member.Version {
				return fmt.Errorf("%s runs version %q, want %s (%v)", host, st.Member.Version, member.Version, err)
			}
			return nil
		})
	}

	e.awaitHealthy()
	for _, host := range allHosts {
		e.typeCommand(host, "mailraft config check")
		e.typeCommand(host, `! systemctl --failed | grep mailraft && ! ls -l /proc/[0-9]*/exe 2>/dev/null | grep 'mailraft.*deleted'`)
	}
	e.awaitActive("a") // an upgrade is no reason to fail over
	e.checkInternalPorts("host1", "host2")
}

// keepLoggingIn logs in through host every second until ctx is done, and also
// keeps one session open. The guide allows for one disconnection.
func (e *endurance) keepLoggingIn(ctx context.Context, host string) {
	const maxFailures = 10 // a restart of Dovecot may span several attempts
	var session *mailuser.Session
	var logins, failures, disconnections int
	for range tick(ctx, time.Second) {
		if session != nil && !isConnected(session) {
			e.t.Logf("the session through %s was disconnected", host)
			disconnections++
			session.Close()
			session = nil
		}

		logins++
		switch c, err := imapServer(host).LogIn("anna@example.org"); {
		case err != nil:
			e.t.Logf("cannot log in through %s: %v", host, err)
			failures++
		case session == nil:
			session = c
		default:
			c.Close()
		}
	}
	if session != nil {
		session.Close()
	}

	e.t.Logf("%d of %d logins through %s failed, and there were %d disconnections", failures, logins, host, disconnections)
	if failures > maxFailures || disconnections > 1 {
		e.t.Errorf("want at most %d failed logins and one disconnection", maxFailures)
	}
}

func isConnected(c *mailuser.Session) bool {
	defer c.CloseAfter(time.Minute).Stop()
	return c.Noop().Wait() == nil
}

// switchFormat ends the rollback period. Declaring an application shows which
// format is in force, since it needs format 2.
func (e *endurance) switchFormat() {
	const declare = "mailraft directory application add shop"
	e.await("the switch is scheduled", "host1", "mailraft status | grep 'Upgrade can be rolled back'")
	if out := e.typeCommand("host1", "! "+declare); !strings.Contains(out, "need format 2") {
		e.t.Error("the error doesn't mention the format")
	}

	e.typeCommand("host1", "mailraft boundary finish-upgrade")
	e.await("an application can be declared", "host1", declare)
	for _, host := range allHosts {
		e.await("the switch is over", host, "mailraft status -o json >shown && ! grep next_format_at shown")
	}
}
