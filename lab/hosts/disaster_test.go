//go:build e2e

package hosts

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"mailraft/lab/internal/page"
)

// TestDisastersOnDebian13 follows the runbooks for a bad day on a single site.
// This file has the drills that lose hosts, and cleanup_test.go has the rest.
func TestDisastersOnDebian13(t *testing.T) {
	t.Setenv("DEBIAN_RELEASE", "trixie")
	packages := runOnHosts(t, 5, "this")
	if packages == "" {
		return
	}

	d := newDrills(t, packages+"/this")
	d.build()
	copyPackage(t, d.packages, allHosts...)
	d.followInstallGuide()
	d.runAll()
}

// drills is a site whose administrator also has the disaster runbooks.
type drills struct {
	*site
	runbooks *page.Page
	packages string   // directory of the mailraft package
	inbox    []string // subjects that writingUser must have exactly once
}

func newDrills(t *testing.T, packages string) *drills {
	runbooks := page.Read(t, "queue/recovery", "queue/disk-space", "pair/recovery", "queue/security", "pair/security", "queue/safety-net")
	return &drills{site: newSite(t), runbooks: runbooks, packages: packages}
}

// runAll runs the drills. All but the last begin and end with host1 active.
func (d *drills) runAll() {
	d.step("a folder is deleted", d.restoreManyMessages)
	d.step("a file backup is restored", d.restoreFileBackup)
	d.step("a client floods the site", d.cleanUpFlood) // its purge would leave a gap in the restore's resubmission
	d.step("a disk fills up", d.freeDiskSpace)
	d.step("a clone is checked", d.checkClone)
	d.step("two hosts are lost and come back", d.recoverAndRejoin)
	d.step("a server is compromised", d.replaceCompromisedServer)
	d.t.Run("two hosts are lost for good", func(t *testing.T) { // step expects the original hosts
		d.t = t
		d.recoverAndReplace()
	})
}

// receive sends writingUser a message through host, and waits until the inbox is complete.
func (d *drills) receive(host, subject string) {
	d.t.Helper()
	d.sendToInbox(host, subject)
	d.awaitEachOnce(host, d.inbox)
}

func (d *drills) sendToInbox(host, subject string) {
	const command = "swaks --silent 2 --server %s --from you@example.net --to %s --header 'Subject: %s'"
	d.typeCommand("client", fmt.Sprintf(command, host, writingUser, subject))
	d.inbox = append(d.inbox, subject)
}

// quoted returns the first command in paragraph that's in backticks and starts with prefix.
func (d *drills) quoted(paragraph, prefix string) string {
	d.t.Helper()
	match := regexp.MustCompile("`(" + regexp.QuoteMeta(prefix) + "[^`]*)`").FindStringSubmatch(paragraph)
	if match == nil {
		d.t.Fatalf("no command starts with %q in: %s", prefix, paragraph)
	}
	return match[1]
}

// activate switches users over to host.
func (d *drills) activate(host string) {
	d.awaitStandby()
	d.typeCommand(host, "mailraft database activate DB1 --copy "+copyOn(host))
	d.awaitInSync(copyOn(otherServer(host)))
}

// recoverSecondServer restores service on host2 once it has lost its quorum.
func (d *drills) recoverSecondServer() {
	d.awaitOnHost("host2", "mailraft status | grep 'mailraft host recover'")
	d.typeCommand("host2", "mailraft host recover 2>&1 | grep -e '--confirm mailraft'")
	d.runBlock("host2", d.runbooks.Section("A pair has lost two hosts")[0])

	d.typeCommand("host2", "mailraft host is-active && ! mailraft boundary client list | grep dovecot@host1")
	d.awaitEachOnce("host2", d.inbox)
}

// recoverAndRejoin loses the witness and the active server, which has queued
// mail and changes that were never replicated.
func (d *drills) recoverAndRejoin() {
	const hasOutgoing = "postqueue -j | grep outgoing@example.net"
	const recoverNow = "mailraft host recover --confirm mailraft 2>&1"
	d.typeCommand("host1", "echo Subject: outgoing | sendmail outgoing@example.net") // the relay is down
	d.awaitQueue("host1", 1, 0)
	d.typeCommand("host1", pauseSync)
	d.receive("host1", "not-replicated")
	retry(d.t, func() error {
		return appendToInbox("host1", writingUser, []byte("Subject: only-on-host1\r\n\r\nHello\r\n"))
	})

	const readPID = "systemctl show --property=MainPID mailraft"
	pid := d.runScript("host2", readPID)
	d.typeCommand("host2", recoverNow+" | grep 'has a quorum'")
	d.cutPower("host3")
	d.typeCommand("host1", "systemctl stop mailraft") // its Dovecot keeps serving users
	d.awaitOnHost("host2", recoverNow+" | grep '192.0.2.11 is still responding'")
	if d.runScript("host2", readPID) != pid {
		d.t.Error("a rejected recovery restarted the member")
	}

	d.cutPower("host1")
	d.recoverSecondServer()
	d.typeCommand("host2", d.quoted(d.runbooks.Line("- If it warns about the Postfix queue"), "mailraft host takeover-queue"))
	d.awaitOnHost("host2", hasOutgoing)
	d.receive("host2", "alone")

	blocks := d.runbooks.Section("Rejoin hosts that come back")
	rejoin := func(host string) {
		debianHosts(d.t, "", "start", host)
		token := strings.Replace(blocks[0], "NAME", host, 1)
		d.awaitOnHost(host, "mailraft status | grep -F '"+strings.TrimSpace(token)+"'")
		d.typeCommand(host, "! mailraft status | grep 'systemctl restart'")
		d.runBlock("host2", token)
		d.runBlock(host, blocks[1])
	}
	rejoin("host3")
	d.awaitOnHost("host2", "mailraft status | grep -F '"+strings.TrimSpace(blocks[2])+"'")
	d.runBlock("host2", blocks[2])
	rejoin("host1")
	d.runBlock("host1", blocks[3])
	d.typeCommand("host1", "! "+hasOutgoing)
	d.typeCommand("host2", "postsuper -d ALL")

	d.inbox = append(d.inbox, "only-on-host1")
	d.awaitEachOnce("host2", d.inbox)
	d.activate("host1")
	d.receive("host1", "rejoined")
}

// queueSpam leaves a message in host's Postfix queue, and waits until it's mirrored.
func (d *drills) queueSpam(host string) {
	d.typeCommand(host, "echo Subject: spam | sendmail victim@example.net") // the relay is down
	d.awaitQueue(host, 1, 0)
}

// spamIsHeld succeeds if the message from queueSpam is in the hold queue.
const spamIsHeld = `postqueue -j | grep '"queue_name": "hold".*victim@'`

// replaceCompromisedServer cuts off host2 while it's active. The survivor runs
// the replication service, whose certificate the CA rotation revokes.
func (d *drills) replaceCompromisedServer() {
	d.activate("host2")
	d.receive("host2", "before-the-breach")
	const readSecret = "cat /etc/dovecot/mailraft/secret.conf"
	stolen := d.runScript("host2", readSecret)
	d.queueSpam("host2")

	debianHosts(d.t, "", "cut", "host2")
	secret := d.runScript("host1", d.quoted(d.runbooks.Line("**1. Change the secret.**"), "openssl"))
	d.typeCommand("host1", `sed -i 's/".*"/"`+secret+`"/' /etc/dovecot/mailraft/secret.conf && systemctl restart dovecot mailraft-host`)
	d.awaitActive("a")
	d.awaitOnHost("host1", d.quoted(d.runbooks.Line("2. [Change the doveadm secret]"), "mailraft host takeover-queue")+" && "+spamIsHeld)

	for line := range strings.Lines(strings.Replace(d.runbooks.Block("boundary remove m3 --compromised"), "m3", "host2", 1)) {
		d.runBlock("host1", line)
		if strings.Contains(line, "# repeat until") {
			d.awaitOnHost("host1", "mailraft boundary ca show >ca && grep 'remains trusted' ca && ! grep blocking ca")
		}
	}
	d.typeCommand("host1", "mailraft boundary ca show | grep 'no rotation in progress'")
	d.receive("host1", "after-the-rotation")

	debianHosts(d.t, "", "wipe", "host2")
	debianHosts(d.t, "", "start", "host2")
	d.buildServer("host2")
	d.replace("host1", "host2", "b", d.packages)
	d.typeCommand("host1", spamIsHeld+" && postsuper -d ALL")
	if d.runScript("host1", readSecret) == stolen {
		d.t.Error("the stolen secret is still in use")
	}

	d.activate("host2")
	d.receive("host2", "after-the-breach")
	d.activate("host1")
}

// recoverAndReplace loses the witness and the passive server, which runs the
// replication service. Their replacements have new names and addresses.
func (d *drills) recoverAndReplace() {
	const server, witness = "host4", "host5"
	d.buildServer(server)
	copyPackage(d.t, d.packages, server, witness)
	d.typeCommand(witness, "apt-get install -y ./mailraft_*.deb")
	d.typeCommand("host2", "mailraft config set safety-net-hold-time=3d")
	d.activate("host2")
	d.queueSpam("host1")

	d.cutPower("host3")
	d.cutPower("host1")
	hold := d.quoted(d.runbooks.Line("**If the other server was compromised"), "mailraft host takeover-queue")
	d.awaitOnHost("host2", hold+" && "+spamIsHeld)
	d.recoverSecondServer()
	d.receive("host2", "alone-again")

	blocks := d.runbooks.Section("A pair has lost two hosts")
	token, join, _ := strings.Cut(blocks[1], "\n")
	d.runBlock("host2", token)
	d.runBlock(witness, strings.Replace(join, "on the witness", "", 1))
	replace := d.Section("Replace a failed server")
	d.runBlock("host2", replace[0])
	d.runBlock(server, replace[1])
	d.typeCommand("host2", spamIsHeld+" && postsuper -d ALL")
	for _, lost := range []string{"host1", "host3"} {
		d.runBlock("host2", strings.ReplaceAll(blocks[2], "NAME", lost))
	}
	for _, host := range []string{"host2", server, witness} {
		d.awaitOnHost(host, "mailraft check")
	}
	d.typeCommand("host2", `! grep -rE '192\.0\.2\.1[13]\b' /etc/mailraft /etc/postfix/main.cf /etc/dovecot/mailraft`)
	d.typeCommand(server, "mailraft config show safety-net-hold-time | grep -w 3d")

	debianHosts(d.t, "", "start", "host1")
	if open := d.runScript("host1", scanPorts("host2 "+server)); open != "" {
		d.t.Errorf("the lost server can reach %s", open)
	}
	d.cutPower("host1")

	d.awaitOnHost(server, "mailraft check")
	d.cutPower("host2")
	d.awaitOnHost(server, "mailraft host is-active")
	d.receive(server, "on-the-new-server")
}
