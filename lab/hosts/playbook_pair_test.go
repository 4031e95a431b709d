//go:build e2e

package hosts

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"mailraft/internal/ledger"
)

// TestPlaybookOnDebian13 follows docs/pair/install.md on an ISPmail-style
// server, with every optional feature. It then loses that server and replaces it.
func TestPlaybookOnDebian13(t *testing.T) {
	t.Setenv("DEBIAN_RELEASE", "trixie")
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	p := newPlaybookSite(t, packages, "root")
	p.stage("prepare", p.buildFullServer)
	p.stage("preflight", p.refuseFullServer)
	p.stage("interrupted installation", p.installWithInterruptions)
	p.stage("acceptance", p.acceptFullPair)
	p.stage("second run", p.repeatOnFullPair)
	p.stage("power failure", p.failOverUnderMailFlow)
	p.stage("replacement", p.replaceFirstServer)
	p.stage("guide", func() { p.doc.CheckComplete("Use sudo or a workstation") }) // the other two tests cover the rest
}

var fullServerPackages = []string{"postfix", "postfix-sqlite", "postfix-mysql", "sqlite3", "dovecot-imapd", "dovecot-pop3d",
	"dovecot-lmtpd", "dovecot-managesieved", "dovecot-sqlite", "dovecot-mysql", "mariadb-server", "fail2ban", "python3-systemd",
	"apache2", "libapache2-mod-php", "roundcube-core", "roundcube-mysql"}

var fullServerDownloads = append([]string{"rspamd", "redis-server", "keepalived", "curl", "certbot"}, fullServerPackages...)

// fullServerSecrets are the scripts that print a server's secrets.
var fullServerSecrets = []string{
	"wg show wg0 private-key",
	"sed -n 's/^requirepass //p' /etc/redis/second-server.conf",
	"grep -Eo '[0-9a-f]{48}' /var/lib/redis/role.conf",
	"grep -Ex '[0-9a-f]{32}' /var/lib/mysql/master.info",
	"grep -o sql-password /etc/postfix/users.cf",
	"sed -n 2p /etc/ssl/private/ssl-cert-snakeoil.key",
	"doveconf -P -h doveadm_password",
}

func (p *playbookSite) pairCommand() string {
	return strings.TrimSpace(p.doc.Block("mailraft.deploy.pair"))
}

// fullInventory is the guide's inventory, plus what the preflight checks ask for on this site.
func (p *playbookSite) fullInventory() string {
	inventory := strings.Replace(p.doc.Block("mailraft_servers:"), "[mail.example.org]", "[mail.example.org, webmail.example.org]", 1)
	return inventory + "    mailraft_confirm: [sqlite]\n    mailraft_extra_paths: [/usr/local/lib/training]\n"
}

func (p *playbookSite) buildFullServer() {
	p.prepareFreshHost("host1", fullServerDownloads...)
	p.prepareFreshHost("host2", fullServerDownloads...)
	p.prepareFreshHost("host3")

	p.installPackages("host1", "--no-install-recommends", "mariadb-server") // Roundcube's package needs it running
	p.installPackages("host1", append([]string{"--no-install-recommends", "curl"}, fullServerPackages...)...)
	p.runTestdata("host1", "site.sh", "sh")
	p.writeFile("host1", "/etc/fail2ban/jail.d/test.local", "[DEFAULT]\nignoreip = 192.0.2.1\n")
	p.runTestdata("host1", "mariadb.sh", "sh")
	p.installRspamd("host1")
	p.train("host1", "ham", "agenda")
	p.train("host1", "spam", "lottery")
	p.runTestdata("host1", "webmail.sh", "sh")
	p.awaitWebmail("host1")

	p.addIPv6("client")
	p.addIPv6("host1")
	p.probe("host1", "before")
	p.setUpController("host2", "host3")
}

// awaitWebmail waits until Anna can log in to Roundcube on host.
func (p *playbookSite) awaitWebmail(host string) {
	p.t.Helper()
	p.awaitCommand(host, `get() { curl -ksS -b /tmp/cookies -c /tmp/cookies -L "$@" https://localhost/?_task=login; }; rm -f /tmp/cookies
		token=$(get | sed -n 's/.*name="_token" value="\([^"]*\).*/\1/p')
		get -d "_token=$token&_action=login&_user=anna@example.org&_pass=secret" | tee /dev/stderr | grep -c '"task":"mail"'`)
}

func (p *playbookSite) refuseFullServer() {
	p.writeInventory(strings.Replace(p.doc.Block("mailraft_servers:"), floatingIPv4, "192.0.2.1", 1))
	p.refuse(p.pairCommand(), "never replicated: /etc/mail.db", "Add /usr/local/lib/training to", "also cover webmail.example.org",
		"Another machine answers for 192.0.2.1")

	p.writeInventory(p.fullInventory())
	p.refuse(p.pairCommand()+" --limit mbx1,mbx2", "Don't use --limit")
	p.checkUnchanged(allHosts, func() { p.play(p.pairCommand()+" --check", "from mbx1 to mbx2", "files, mariadb, redis, join") })

	p.writeFile("host2", "/var/vmail/anna@example.org/Maildir/cur/1", "Subject: only here\n")
	p.refuse(p.pairCommand(), "Both servers may hold data")
	p.typeCommand("host2", "rm -r /var/vmail")
}

// sendSteadily sends Anna a message every few seconds until stop is called.
func (p *playbookSite) sendSteadily(interval time.Duration, targets ...string) (sent *ledger.Ledger, stop func()) {
	sender := &ledger.Sender{Ledger: ledger.New(), Targets: targets, From: "you@example.net", Sessions: len(targets),
		Recipient: func(int) string { return "anna@example.org" }, Size: func(int) int { return 2000 },
		RetryDelay: time.Second, Interval: interval, Timeout: 20 * time.Second}
	return sender.Ledger, runInBackground(p.t, sender.Run)
}

// awaitSentMail waits until Anna's inbox on host has every accepted message.
// Restarting or losing a server can duplicate the delivery that's in progress,
// so it tolerates one duplicate.
func (p *playbookSite) awaitSentMail(sent *ledger.Ledger, host string) {
	p.t.Helper()
	inbox := map[string]int{}
	retry(p.t, func() error {
		clear(inbox)
		ids := p.runScript(host, "postqueue -f; doveadm fetch -u anna@example.org hdr.message-id mailbox INBOX")
		for _, m := range markerInEnvelope.FindAllStringSubmatch(ids, -1) {
			inbox[m[1]]++
		}
		for _, e := range sent.Entries() {
			if !e.Acked.IsZero() && inbox[e.Marker] == 0 {
				return fmt.Errorf("%s lacks message %s with the queue ID %s", host, e.Marker, e.QueueID)
			}
		}
		return nil
	})

	duplicates, rejections := findDuplicates(sent, inbox), sent.Rejections()
	p.t.Logf("%s has all %d accepted messages, and %d duplicates", host, sent.Accepted(), len(duplicates))
	if len(duplicates) > 1 || len(rejections) > 0 || sent.Accepted() == 0 {
		p.t.Errorf("%d messages were accepted, with the duplicates %q and the rejections %q", sent.Accepted(), duplicates, rejections)
	}
}

// installWithInterruptions stops the playbook at the points where a mistake
// would cost the most, while mail is arriving.
func (p *playbookSite) installWithInterruptions() {
	const checksums = `mariadb -Ne "checksum table mail.users, roundcube.large"`
	tables := p.runScript("host1", checksums)
	p.startCA()
	sent, stop := p.sendSteadily(3*time.Second, "host1:25")
	defer stop()

	kill := p.startUntil(p.pairCommand(), "Install the same mail software")
	p.fail(p.pairCommand(), "Another run")
	kill() // apt keeps running on host2, and the next run has to wait for it

	kill = p.startUntil(p.pairCommand(), "Copy the databases")
	p.awaitCommand("host2", "test -e /var/lib/mysql/roundcube/large.frm")
	p.cutPower("host2")
	kill()
	debianHosts(p.t, "", "start", "host2")
	p.typeCommand("host2", "test -e /var/lib/mailraft-deploy/todo/mariadb && ! pgrep -x master && ! pgrep -x dovecot")

	// An error in the dump must be shown, and must leave the step pending.
	p.runSQL("host1", "use roundcube; create table gone (id int); create view broken as select * from gone; drop table gone")
	p.fail(p.pairCommand(), "The copy failed", "roundcube.broken")
	p.runSQL("host1", "drop view roundcube.broken")

	p.startUntil(p.pairCommand(), "Finish connecting the new server")()
	debianHosts(p.t, "", "stop", "host2")
	debianHosts(p.t, "", "start", "host2")
	p.typeCommand("host2", `echo Subject: early | sendmail anna@example.org && sleep 2 && [ -n "$(ls /var/spool/postfix/maildrop)" ]`)
	for _, port := range []string{"25", "993"} {
		p.typeCommand("client", "! (exec 3<>/dev/tcp/host2/"+port+")")
	}

	p.play(p.pairCommand(), "The pair is ready to fail over", "include ip4:192.0.2.11 ip4:192.0.2.12",
		"webmail.example.org at 192.0.2.10", "Only on mbx1: /etc/cron.d/empty-trash")
	stop()
	for _, host := range p.mailboxHosts() {
		p.awaitSentMail(sent, host)
		if got := p.runScript(host, checksums); got != tables {
			p.t.Errorf("the tables on %s have the checksums\n%s\nwant\n%s", host, got, tables)
		}
		p.checkSecrets(host, fullServerSecrets...)
	}
}

// acceptFullPair checks that the new server can do everything that the old one did.
func (p *playbookSite) acceptFullPair() {
	p.followAcceptanceTests()
	p.awaitHolder("host1")
	p.addIPv6("host2")
	p.probe("host2", "passive")
	p.awaitSpam("host2", "lottery")
	p.checkBothDirections()
	p.typeCommand("host2", "test -x /usr/local/lib/training/learn && runuser -u _rspamd -- grep KEY /var/lib/rspamd/dkim/*.key")
	for _, host := range p.mailboxHosts() {
		p.awaitPlaybookCertificate(host, "443")
		p.awaitWebmail(host)
	}

	// The admin now points the shared names at the floating IP.
	p.writeFile("host3", "/etc/hosts", strings.Replace(playbookHostsFile, " "+commonName, "\n192.0.2.10 "+commonName, 1))
	p.typeCommand("host2", "certbot renew --force-renewal --no-random-sleep-on-renew")
	p.awaitPlaybookCertificate("host2")
}

// awaitPlaybookCertificate waits until host presents its own latest certificate.
func (p *playbookSite) awaitPlaybookCertificate(host string, otherPorts ...string) {
	p.t.Helper()
	p.writeFile(host, "/root/ca.pem", p.readRootCertificate())
	connect := "openssl s_client -CAfile /root/ca.pem -verify_return_error -verify_hostname " + playbookNames[host] + ".example.org"
	const isLatest = ` </dev/null | openssl x509 | cmp - <(openssl x509 -in /etc/letsencrypt/mail/fullchain.pem)`
	p.awaitCommand(host, connect+" -starttls smtp -connect 127.0.0.1:25"+isLatest)
	for _, port := range append(otherPorts, "20993") { // this host's own Dovecot
		p.awaitCommand(host, connect+" -connect 127.0.0.1:"+port+isLatest)
	}
}

var serverLines = regexp.MustCompile(`(?m)^( +mbx1:.*\n)( +mbx2:.*\n)`)

func (p *playbookSite) repeatOnFullPair() {
	p.typeCommand("host2", "echo '# an edit' | tee -a /etc/wireguard/wg0.conf /etc/keepalived/keepalived.conf && systemctl restart keepalived")
	p.repeat(p.pairCommand())

	p.writeInventory(strings.NewReplacer("10.25.0.11", "10.25.0.12", "10.25.0.12", "10.25.0.11", "[mail, roundcube]", "[mail]",
		"[mail.example.org,", "[imap.example.org,").Replace(p.fullInventory()))
	p.refuse(p.pairCommand(), "mbx1 has the tunnel address 10.25.0.11", "mailraft_databases and", "has a certificate for mail.example.org")

	p.writeInventory(serverLines.ReplaceAllString(p.fullInventory(), "$2$1"))
	p.repeat(p.pairCommand())
	p.writeInventory(p.fullInventory())

	// A step that fails after the pair has gone live must not suppress the summary.
	p.typeCommand("host2", "systemctl mask --now keepalived")
	if out, err := p.tryPlaybook(p.pairCommand()); err == nil || !strings.Contains(out, "it has the failures listed after this summary") {
		p.t.Errorf("the playbook should print its summary and fail:\n%s", showFailure(out))
	}
	p.typeCommand("host2", "systemctl unmask keepalived && systemctl start keepalived")
}

func (p *playbookSite) failOverUnderMailFlow() {
	p.awaitInSync("b")
	sent, stop := p.sendSteadily(time.Second, "host1:25", "host2:25")
	defer stop()
	awaitAccepted(p.t, sent, 30)

	cut := time.Now()
	p.cutPower("host1")
	p.awaitLogin(floatingIPv4)
	checkTime(p.t, "users could log in at the floating IP", time.Since(cut), followWithin)
	awaitAccepted(p.t, sent, 30)
	stop()
	p.setPassword("host2", "after-the-failover")

	debianHosts(p.t, "", "start", "host1")
	p.awaitInSync("a")
	p.awaitHealthy()
	p.repeat(p.pairCommand())
	p.awaitActive("b")
	p.awaitPassword("host1", "after-the-failover")
	for _, host := range p.mailboxHosts() {
		p.awaitSentMail(sent, host)
	}
}

// replaceFirstServer loses host1, which the inventory lists first and which is
// the Redis primary. Copying from it would now destroy everything.
func (p *playbookSite) replaceFirstServer() {
	const countMail = "doveadm search -A mailbox INBOX | wc -l"
	command := strings.TrimSpace(p.doc.Block("mailraft.deploy.replace"))
	p.controller = "host2"
	p.reinstall("host1", fullServerDownloads...)
	p.setPassword("host2", "before-the-replacement")
	p.train("host2", "spam", "watches")
	messages := p.runScript("host2", countMail)

	const local = ", ansible_connection: local"
	inventory := strings.NewReplacer(local, "", "10.25.0.12", "10.25.0.12"+local).Replace(p.fullInventory())
	p.setUpController("host1", "host3")
	p.writeInventory(inventory + "    mailraft_replace: mbx1\n") // only -e counts
	withoutFlag, _, _ := strings.Cut(command, " -e ")
	p.refuse(withoutFlag, "with -e mailraft_replace=mbx1")

	p.writeInventory(inventory)
	p.play(command, "from mbx2 to mbx1", "The pair is ready to fail over")
	p.checkSecrets("host1", fullServerSecrets...)
	p.repeat(command)

	p.typeCommand("host2", "mailraft database activate --away-from 10.25.0.12")
	p.awaitActive("a")
	p.awaitHolder("host1")
	p.awaitLogin(floatingIPv4)
	p.awaitPlaybookCertificate("host1", "443")
	p.awaitWebmail("host1")
	for _, host := range p.mailboxHosts() {
		p.awaitPassword(host, "before-the-replacement")
		p.awaitSpam(host, "lottery", "watches")
		if got := p.runScript(host, countMail); got != messages {
			p.t.Errorf("%s has %s messages, want %s", host, got, messages)
		}
	}
	p.checkBothDirections()
}

// TestPlaybookThroughSudo sets up a Debian 12 site that has a password file and
// its own certificate, and needs none of the optional features. An ordinary
// user runs the playbook, and reaches all three hosts over SSH.
func TestPlaybookThroughSudo(t *testing.T) {
	t.Setenv("DEBIAN_RELEASE", "bookworm")
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	p := newPlaybookSite(t, packages, "admin")
	command := strings.TrimSpace(p.doc.Section("Use sudo or a workstation")[0])
	inventory, _, _ := strings.Cut(p.doc.Block("mailraft_servers:"), "    # The rest is optional")
	inventory = strings.NewReplacer(", ansible_connection: local", "", "user: root", "user: admin").Replace(inventory)
	inventory = serverLines.ReplaceAllString(inventory, "$2$1") // the empty server comes first
	confirmed := inventory + "    mailraft_confirm: [public]\n"

	p.stage("prepare", p.buildMinimalServer)

	p.stage("preflight", func() {
		p.writeInventory(inventory + "    mailraft_confirm: [Expunged]\n")
		p.typeCommand("host1", "systemctl start unknown && nft '"+slowLink+"'")
		p.refuse(command, "mailraft_confirm can't include Expunged", "mbx1 runs unknown", "mbx1 has a firewall")
		p.typeCommand("host1", "systemctl stop unknown && nft delete table ip slow")

		// Only mailraft itself knows about this problem.
		p.writeInventory(inventory)
		p.refuse(command, "--confirm public")
	})

	p.stage("installation", func() {
		p.writeInventory(confirmed)
		p.installPackages("host2", "--no-install-recommends", "nftables")
		p.typeCommand("host2", "nft '"+slowLink+"'")
		p.play(command+" -e mailraft_wait_seconds=5", "from mbx1 to mbx2", "the initial sync is still running")
		p.typeCommand("host2", "nft delete table ip slow")
		p.awaitHealthy()
		p.typeCommand("host2", "test $(doveadm search -A mailbox INBOX | wc -l) = 400 && test -d /var/indexes/bert@example.org")
		p.followAcceptanceTests()
		p.repeat(command)
		p.checkSecrets("host1", "wg show wg0 private-key", "sed -n 2p /etc/ssl/mail/key.pem", "doveconf -P -h doveadm_password")
	})

	p.stage("witness replacement", func() {
		replace := strings.Replace(strings.TrimSpace(p.doc.Block("mailraft.deploy.replace")), "mbx1", "witness", 1) + " --ask-become-pass"
		p.reinstall("host3")
		p.copyKey("host3")
		p.refuse(command, "with -e mailraft_replace=witness")
		p.play(replace, "The pair is ready to fail over")
		p.checkSecrets("host3", "wg show wg0 private-key")

		// A failover needs the new witness's vote.
		p.awaitInSync("b")
		p.cutPower("host1")
		p.awaitActive("b")
		p.awaitLogin("host2")
		debianHosts(p.t, "", "start", "host1")
		p.awaitHealthy()
	})

	p.stage("certificates", func() {
		p.startCA()
		p.writeInventory(confirmed + "    mailraft_certificate_names: [mail.example.org]\n    mailraft_certificate_email: anna@example.org\n")
		p.play(command)
		for _, host := range p.mailboxHosts() {
			p.awaitPlaybookCertificate(host)
		}
	})
}

// slowLink is an nftables table that makes the initial sync take many minutes.
const slowLink = `table ip slow { chain in { type filter hook input priority -9; ` +
	`tcp dport 12345-12346 meta length > 1000 limit rate over 100 kbytes/second drop; }; }`

func (p *playbookSite) buildMinimalServer() {
	packages := []string{"postfix", "dovecot-imapd", "dovecot-lmtpd", "dovecot-sieve"}
	for _, host := range p.mailboxHosts() {
		p.prepareFreshHost(host, append(packages, "certbot", "nginx")...)
	}
	p.prepareFreshHost("host3")

	p.installPackages("host1", append(packages, "--no-install-recommends", "nftables")...)
	p.runTestdata("host1", "minimal.sh", "bash")
	p.setUpController(allHosts...)
}
