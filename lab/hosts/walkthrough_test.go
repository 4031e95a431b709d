//go:build e2e

package hosts

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"mailraft/lab/internal/page"
)

// TestWalkthroughOnDebian13 follows docs/pair/install-by-hand.md from one server to a
// pair, loses the first server, and replaces it with a clone of the survivor.
// Users keep working after each snapshot, so both clones are stale when they join.
func TestWalkthroughOnDebian13(t *testing.T) {
	t.Setenv("DEBIAN_RELEASE", "trixie")
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	w := &walkthrough{recipes: newRecipes(t), doc: page.Read(t, "pair/install-by-hand").Replace("eth0", "host0"), relay: startRelay(t)}
	w.buildOriginal()
	copyPackage(t, packages+"/this", "host1", "host3")

	w.cloneOriginal()
	w.step("create the pair", w.createPair)
	w.step("go live", w.goLive)
	w.step("replace the first server", func() {
		w.loseOriginal()
		w.cloneSurvivor()
		w.reconfigureClone()
		w.joinReplacement()
	})
	w.doc.CheckComplete("")
}

// walkthrough is a site that's built by following docs/pair/install-by-hand.md.
type walkthrough struct {
	*recipes
	doc   *page.Page
	relay *relay
	inbox []string // subjects that Anna should have, in order of arrival
}

// buildOriginal sets up the standalone server, and powers host2 off.
func (w *walkthrough) buildOriginal() {
	script, err := os.ReadFile("testdata/mariadb.sh")
	if err != nil {
		w.t.Fatal(err)
	}

	w.writeNames()
	w.writeFile("host3", aptSettings, assumeYes)
	w.cutPower("host2")

	w.buildServer("host1")
	w.installPackages("host1", "mariadb-server", "dovecot-mysql", "postfix-mysql", "fail2ban", "python3-systemd", "cron", "openssh-server")
	w.installCertificate("host1", 89*day, commonName)
	debianHosts(w.t, string(script), "run", "host1", "--", "sh")
	w.installRspamd("host1")
	w.train("host1", "ham", "agenda")

	// The name and address go where Debian's installer puts them, so a clone inherits both.
	w.typeCommand("host1", "hostnamectl set-hostname mbx1 && postconf -e myhostname=mbx1.example.org && postfix reload")
	w.editAddresses("host1")
}

// forClone adapts a block from step 3, which is written for mbx2, to host.
func forClone(host, block string) string { return adapt(otherServer(host), block) }

func (w *walkthrough) editAddresses(host string) {
	others := w.runScript(host, "grep -v '^127.0.1.1 ' /etc/hosts")
	w.writeFile(host, "/etc/hosts", forClone(host, w.doc.Block("# /etc/hosts"))+others+"\n")
	w.writeFile(host, "/etc/network/interfaces", "auto host0\n"+forClone(host, w.doc.Block("# /etc/network/interfaces")))
}

// cloneOriginal follows steps 1 to 3.
func (w *walkthrough) cloneOriginal() {
	w.runBlock("host1", w.doc.Section("1. Install the package")[0])
	for _, subject := range []string{"old-1", "old-2", "old-3", "old-4"} {
		w.deliver("host1", subject)
	}
	w.queueMail("host1", "first")
	w.writeFile("host1", "/etc/cron.d/report", "@reboot root echo Subject: report | /usr/sbin/sendmail bert@example.org\n")

	blocks := w.doc.Section("2. Clone your server")
	w.runBlock("host1", blocks[0])
	debianHosts(w.t, "", "clone", "host1", "host2")
	w.runBlock("host1", blocks[1])
	w.keepWorking("host1", "first")

	w.prepareOffline("host2")
	w.bringOnline("host2")
}

// prepareOffline follows step 3.
func (w *walkthrough) prepareOffline(clone string) {
	debianHosts(w.t, "", "boot-offline", clone)
	w.awaitCommand(clone, "systemctl is-active mariadb dovecot | grep -cx active | grep 2")

	w.runBlock(clone, forClone(clone, w.doc.Block("hostnamectl")))
	w.editAddresses(clone)
	w.typeCommand(clone, "postqueue -j | grep later-")
	w.runBlock(clone, w.doc.Block("mv maildrop"))
	w.typeCommand(clone, "grep -rl later- /var/spool/postfix.cloned.*")
}

func (w *walkthrough) bringOnline(clone string) {
	debianHosts(w.t, "", "stop", clone)
	debianHosts(w.t, "", "start", clone)

	for _, identity := range []string{"hostname --fqdn", "cat /etc/machine-id", "cut -d' ' -f2 /etc/ssh/ssh_host_ed25519_key.pub"} {
		if got := w.runScript(clone, identity); got == w.runScript(otherServer(clone), identity) {
			w.t.Errorf("%s prints %q on both servers", identity, got)
		}
	}
}

// createPair follows steps 4 to 7.
func (w *walkthrough) createPair() {
	w.prepareHosts()
	w.buildTunnel()
	w.guide.Replace(" && systemctl start postfix", "")
	w.replicateDatabases()
	w.guide.Replace("</root/mail.sql", "</root/mail.sql && systemctl start postfix") // a replacement follows the recipe as written
	w.replicateRedis()
	w.typeCommand("host2", "! pgrep -x master")

	blocks := w.doc.Section("6. Set up mailraft")
	w.runBlock("host1", blocks[0])
	w.runBlock("host3", blocks[1])
	w.token = w.lastToken
	w.forgetToMoveQueue()
	w.runBlock("host2", blocks[2])
	w.runBlock("host1", blocks[3])
	w.awaitCommand("host1", blocks[4])

	blocks = w.doc.Section("7. Test a switchover")
	w.runBlock("host1", blocks[0])
	w.awaitActive("b")
	w.checkCaughtUp("host2", "first")
	w.runBlock("host1", blocks[1])
	w.awaitActive("a")
	w.checkSentOnce("first")
}

// forgetToMoveQueue puts the cloned queue back, and follows the advice from "host join".
func (w *walkthrough) forgetToMoveQueue() {
	w.typeCommand("host2", "systemctl stop postfix && cp -a /var/spool/postfix.cloned.*/* /var/spool/postfix")
	w.followAdvice("host2", "sent twice", "--confirm more-mail")
}

// followAdvice checks that a single "host join" reports all the given problems,
// and runs the commands that it suggests.
func (w *walkthrough) followAdvice(host string, problems ...string) {
	out := w.typeCommand(host, "! mailraft host join")
	for _, problem := range problems {
		if !strings.Contains(out, problem) {
			w.t.Fatalf("host join doesn't mention %q", problem)
		}
	}
	for line := range strings.Lines(out) {
		if command, isCommand := strings.CutPrefix(line, "     "); isCommand {
			w.runBlock(host, command)
		}
	}
}

// goLive follows steps 8 to 10.
func (w *walkthrough) goLive() {
	w.shareAddress()
	w.startCA()
	certbot := w.guide.Section(certificateRecipe)
	w.apply(w.mailboxHosts(), certbot[:3]...)

	blocks := w.doc.Section("9. Get a certificate for each server")
	for _, host := range w.mailboxHosts() {
		w.writeFile(host, "/etc/letsencrypt/cli.ini", "server = https://host3:14000/dir\nno-verify-ssl = true\n"+
			"non-interactive = true\nagree-tos = true\nregister-unsafely-without-email = true\n")
		w.apply([]string{host}, certbot[3])

		path, _ := page.FileName(blocks[0])
		w.writeFile(host, path, w.runScript(host, "grep -Ev '^ssl_server_(cert|key)_file' "+path)+"\n"+blocks[0])
		w.runBlock(host, blocks[1])
		w.awaitCertificate(host, readSubmissionCertificate)
	}
	w.awaitCertificate("host1", readIMAPCertificate)

	w.runBlock("host2", w.doc.Section("10. Go live")[0])
	w.awaitCommand("host1", "mailraft host compare")
	w.awaitHolder("host1")
}

func (w *walkthrough) loseOriginal() {
	w.deliver("host2", "before-failover")
	w.awaitInSync("b")
	w.cutPower("host1")

	w.awaitActive("b")
	w.awaitLogin(commonName)
	w.deliver("host2", "after-failover")
}

func (w *walkthrough) cloneSurvivor() {
	w.runBlock("host2", w.doc.Block("mailraft host replace"))
	w.queueMail("host2", "second")
	debianHosts(w.t, "", "clone", "host2", "host1")
	debianHosts(w.t, "", "save", "host1")
	w.keepWorking("host2", "second")

	w.joinWithoutCleaningUp()
	debianHosts(w.t, "", "restore", "host1")

	w.prepareOffline("host1")
	w.runBlock("host1", w.doc.Block("mv /var/vmail"))
	w.runBlock("host1", w.doc.Block("dpkg-reconfigure"))
	w.bringOnline("host1")
}

// joinWithoutCleaningUp tries to join an untouched clone of the survivor. It
// stays offline, with just enough of a network to have the right address.
func (w *walkthrough) joinWithoutCleaningUp() {
	debianHosts(w.t, "", "boot-offline", "host1")
	w.awaitCommand("host1", "systemctl is-active mailraft-haproxy && postfix status")
	w.typeCommand("host1", "ip address flush dev wg0 && ip address add 10.25.0.11/24 dev wg0")
	w.followAdvice("host1", "cannot reach", "also named mbx2", "must never run here", "sent twice", "must start without mail")

	w.runBlock("host1", forClone("host1", w.doc.Block("hostnamectl")))
	w.editAddresses("host1")
	w.followAdvice("host1", "2 preflight checks failed", "cannot reach", "must start without mail")
}

// reconfigureClone follows the numbered list under "Join the pair" in docs/pair/install-by-hand.md.
func (w *walkthrough) reconfigureClone() {
	w.typeCommand("host1", "umask 077 && wg genkey >key")
	keys := strings.NewReplacer(
		"PRIVATE_KEY_OF_mbx1", w.runScript("host1", "cat key"),
		"PUBLIC_KEY_OF_mbx2", w.runScript("host2", "wg show wg0 public-key"),
		"PUBLIC_KEY_OF_witness", w.runScript("host3", "wg show wg0 public-key"))
	w.apply([]string{"host1"}, keys.Replace(w.guide.Block("[Interface]")), w.guide.Block("enable --now wg-quick"))

	oldKey := w.runScript("host2", "wg show wg0 allowed-ips | grep -F 10.25.0.11/ | cut -f1")
	newKey := w.runScript("host1", "wg pubkey <key")
	for _, host := range allHosts[1:] {
		w.typeCommand(host, "sed -i 's|"+oldKey+"|"+newKey+"|' /etc/wireguard/wg0.conf && systemctl reload wg-quick@wg0")
	}

	w.apply([]string{"host1"}, w.guide.Section(databaseRecipe)[:2]...)
	w.copyDatabases("host2")
	w.chooseRedisPrimary("host2")
}

func (w *walkthrough) joinReplacement() {
	w.typeCommand("host1", "systemctl start dovecot")
	w.awaitCommand("host1", "ss -Hltn sport = :24 | grep .")
	for _, port := range []string{"24", "25"} {
		w.typeCommand("client", "! (exec 3<>/dev/tcp/host1/"+port+")")
	}

	w.runBlock("host1", w.doc.Block("enable --now dovecot"))
	w.apply([]string{"host1"}, w.guide.Block("vrrp_instance"))
	w.apply([]string{"host1"}, w.guide.Section(certificateRecipe)[1:]...)
	w.runBlock("host1", w.doc.Block("postconf -X"))
	w.awaitInSync("a")
	w.awaitHealthy()
	w.checkSentOnce("second")

	w.runBlock("host1", adapt("host2", w.doc.Block("--away-from")))
	w.awaitActive("a")
	w.awaitHolder("host1")
	w.checkCaughtUp("host1", "second")
	w.awaitCertificate("host1", readIMAPCertificate)
	w.deliver("host1", "after-replacement")
	w.checkBothDirections()

	w.runBlock("host1", adapt("host2", w.doc.Block("--back-to")))
	w.awaitActive("b")
	w.awaitInbox("host2")
}

// deliver sends Anna a message through host, and waits until she can see it.
func (w *walkthrough) deliver(host, subject string) {
	retry(w.t, func() error { return sendText(host, "anna@example.org", "Subject: "+subject+"\r\n\r\n") })
	w.inbox = append(w.inbox, subject)
	w.awaitInbox(host)
}

// awaitInbox waits until IMAP shows exactly the expected messages.
func (w *walkthrough) awaitInbox(host string) {
	w.t.Helper()
	const listSubjects = `import imaplib, sys
c = imaplib.IMAP4_SSL(sys.argv[1], timeout=20)
c.login("anna@example.org", "secret")
c.select()
print(*(part[1].split()[1].decode() for part in c.fetch("1:*", "BODY.PEEK[HEADER.FIELDS (Subject)]")[1] if type(part) is tuple))`

	retry(w.t, func() error {
		out, err := tryDebianHosts(listSubjects, "run", "client", "--", "python3", "-", host)
		if got := strings.Fields(out); err == nil && !slices.Equal(got, w.inbox) {
			return fmt.Errorf("the inbox on %s has %q, want %q", host, got, w.inbox)
		}
		return err
	})
}

// keepWorking makes the changes that a clone of host has missed. More mail is
// expunged than arrives, which leaves the clone with the larger inbox.
func (w *walkthrough) keepWorking(host, tag string) {
	w.awaitLogin(host)
	w.typeCommand("client", fmt.Sprintf(`for command in 'STORE 1:2 +FLAGS \Deleted' EXPUNGE; do `+
		`curl -ksS --user anna@example.org:secret -X "$command" imaps://%s/INBOX; done`, host))
	w.inbox = w.inbox[2:]

	w.deliver(host, "after-"+tag+"-snapshot")
	w.setPassword(host, tag+"-password")
	w.train(host, "spam", tag)
}

// checkCaughtUp checks that a clone, now active, has the changes from keepWorking.
func (w *walkthrough) checkCaughtUp(clone, tag string) {
	w.awaitInbox(clone)
	w.awaitPassword(clone, tag+"-password")
	w.awaitSpam(clone, tag)
}

// queueMail leaves an outgoing message in the deferred queue of host.
func (w *walkthrough) queueMail(host, tag string) {
	w.relay.setOpen(false)
	w.typeCommand(host, "echo Subject: queued | sendmail later-"+tag+"@example.net")
	w.awaitCommand(host, "postqueue -j | grep deferred.*later-"+tag)
}

// checkSentOnce drains both queues, and counts the deliveries of the message from queueMail.
func (w *walkthrough) checkSentOnce(tag string) {
	w.relay.setOpen(true)
	for _, host := range w.mailboxHosts() {
		w.awaitCommand(host, "postqueue -f && sleep 1 && postqueue -p | grep 'queue is empty'")
	}
	if n := len(w.relay.list("later-" + tag + "@example.net")); n != 1 {
		w.t.Errorf("the message queued before the %s snapshot was sent %d times, want 1", tag, n)
	}
}
