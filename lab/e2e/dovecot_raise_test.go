//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
)

// startRaiseSite starts a server whose next block is 4, and on which Ann has folders with awkward names. Each doveadm that the
// script starts to raise a folder adds a line to the file "slow" in her home, and then runs a command of the shell.
func startRaiseSite(t *testing.T, format string, folders int, command string) syncPeer {
	d := startSyncPeer(t, dovecotSite{format: format})
	d.imap("SELECT INBOX", `CREATE "-A"`, `CREATE "a \\t $(false) 'b'"`, "CREATE &AMQ-", "CREATE Work.Sub")
	create := []string{"mailbox", "create", "-u", "ann"}
	for n := range folders {
		create = append(create, fmt.Sprint("Project", n))
	}
	d.doveadm("", create...)

	script := d.dir + "/mailraft/mailraft-mailbox"
	d.run("sed", "-i", `/^raise_folder() {/a echo >>"$HOME/slow"; `+command, script)
	d.run(script, "announce", "4", "0")
	return d
}

func (d syncPeer) countSlowRaises() int {
	lines, _ := os.ReadFile(d.home("ann") + "/slow")
	return len(lines)
}

// expectBlock checks the block of the next UID in some folders of Ann.
func (d syncPeer) expectBlock(pattern string, want int) {
	d.t.Helper()
	out, _ := d.command("doveadm", "-c", d.config(), "mailbox", "status", "-u", "ann", "uidnext", pattern).Output() // Work is no folder
	rows := regexp.MustCompile(`.* uidnext=(\d+)`).FindAllStringSubmatch(string(out), -1)
	if len(rows) == 0 {
		d.t.Errorf("no folder matches %s", pattern)
	}
	for _, row := range rows {
		var next int
		if _, _ = fmt.Sscan(row[1], &next); next>>16 != want {
			d.t.Errorf("%s, want block %d", row[0], want)
		}
	}
}

func TestDovecotRaisesAllFoldersOfALoginOverTheSocket(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		d := startRaiseSite(t, format, 110, "")
		var logins sync.WaitGroup
		for range 3 {
			logins.Go(func() { d.imap() })
		}
		logins.Wait()
		d.expectBlock("*", 4)

		// A folder that has reached its block goes to the next one of this server.
		d.run(d.dir+"/mailraft/mailraft-mailbox", "release", "ann")
		d.imap()
		d.expectBlock("*", 6)
		if count := d.countSlowRaises(); count > 0 {
			t.Errorf("%s: %d folders were raised by a program of their own", format, count)
		}
	}
}

func TestDovecotRaisesSlowlyIfRootCannotHelp(t *testing.T) {
	t.Parallel()
	d := startRaiseSite(t, "maildir", 1, "")
	d.run("rm", d.dir+"/run/doveadm-server")
	d.imap()
	d.expectBlock("*", 4)

	script := d.dir + "/mailraft/mailraft-mailbox"
	d.run("sed", "-i", "s,"+exe+",/missing,", script)
	d.run(script, "announce", "6", "0")
	d.imap()
	d.expectBlock("*", 6)
}

func TestDovecotRaisesForALoginBeforeADeliveryHasFinished(t *testing.T) {
	t.Parallel()
	d := startRaiseSite(t, "maildir", 20, `until [ -e "$HOME/$wanted" ]; do sleep 0.1; done`)
	var delivery sync.WaitGroup
	delivery.Go(func() { d.deliverStamped("ann", 1, 0) })
	d.await("the delivery has the lock", func() error { return errorUnless(d.countSlowRaises() > 0) })

	d.imap()
	delivery.Wait()
	d.expectBlock("*", 4)
	if count := d.countSlowRaises(); count > 20 {
		t.Errorf("the login has waited for %d folders", count)
	}
}

// Ann controls her part of the script, and so the request.
func TestDovecotRaisesNothingElseForAForgedRequest(t *testing.T) {
	t.Parallel()
	d := startRaiseSite(t, "maildir", 1, "")
	for _, c := range []struct{ user, request string }{
		{user: "ann", request: "60000 "},
		{user: "a*", request: "4 "},
		{user: "ann", request: "4 INBOX\n\tann\tmailbox update\t--min-next-uid\t999999\tINBOX"},
	} {
		d.run("env", "USER="+c.user, exe, "dovecot", "raise", "--doveadm-socket", d.dir+"/run/doveadm-server", "--block", "4",
			"--pattern", "Project*", "--", "sh", "-c", `echo "$0"; cat >&2`, c.request)
		d.expectBlock("INBOX", 0)
		if !strings.Contains(c.request, "INBOX") {
			d.expectBlock("Project*", 0)
		}
	}
}

// After a switch, the old server is closed and passive. A claim there would cause a merge, or a reseed if it meets a push.
func TestDovecotRaisesNothingOnAClosedServer(t *testing.T) {
	t.Parallel()
	d := startRaiseSite(t, "maildir", 1, "")
	d.run(d.dir+"/mailraft/mailraft-mailbox", "announce", "4", "600")
	if c, err := d.logIn("ann"); err == nil {
		c.Close()
		t.Error("the closed server has accepted a login")
	}
	d.expectBlock("*", 0)
}

// This login goes on only when the server waits for it, or has been closed.
func TestDovecotClosesAfterTheLoginsInFlight(t *testing.T) {
	t.Parallel()
	d := startRaiseSite(t, "maildir", 1, `until [ -e "$HOME/awaited" ] || is_closed; do sleep 0.1; done; return`)
	script := d.dir + "/mailraft/mailraft-mailbox"
	d.run("sed", "-i", `s,^\t\tsleep 0.2$,touch `+d.home("ann")+`/awaited; sleep 2,`, script)
	d.run("rm", d.dir+"/run/doveadm-server") // the login must take the slow way

	result := make(chan error, 1)
	go func() {
		c, err := d.logIn("ann")
		if err == nil {
			c.Close()
		}
		result <- err
	}()
	d.await("the login is in the script", func() error { return errorUnless(d.countSlowRaises() > 0) })

	d.run(script, "announce", "4", "600")
	if err := <-result; err != nil {
		t.Errorf("the login has failed: %v", err)
	}
}
