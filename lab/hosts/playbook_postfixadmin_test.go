//go:build e2e

package hosts

import (
	"fmt"
	"strings"
	"testing"
)

// TestPlaybookWithPostfixAdmin installs on the kind of server that many
// tutorials build. Its Postfix skips any milter that it can't reach, so only
// the delivered mail shows whether a copy of the server works.
func TestPlaybookWithPostfixAdmin(t *testing.T) {
	t.Setenv("DEBIAN_RELEASE", "bookworm")
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	p := newPlaybookSite(t, packages, "root")
	inventory, _, _ := strings.Cut(p.doc.Block("mailraft_servers:"), "    # The rest is optional")
	inventory += "    mailraft_databases: [postfixadmin]\n    mailraft_unreplicated_tables: [postfixadmin.quota2]\n"
	replace := strings.TrimSpace(p.doc.Block("mailraft.deploy.replace")) + " -e mailraft_wait_seconds=30"

	p.stage("prepare", func() {
		p.buildPostfixAdminServer()
		p.writeInventory(inventory)
		p.checkPostfixAdminServer("host1", "original")
	})

	p.stage("preflight", func() {
		p.typeCommand("host1", "setfacl -m u:1600:r /etc/postfix/sql/aliases.cf")
		p.refuse(p.pairCommand(), "/etc/postfix/sql/aliases.cf has the UID 1600")
		p.typeCommand("host1", "setfacl -x u:1600 /etc/postfix/sql/aliases.cf")
	})

	p.stage("installation", func() {
		p.play(p.pairCommand(), "The pair is ready to fail over", "If it needs shadow, add it yourself")
		p.checkSamePermissions()
		p.typeCommand("host2", "! id -nG www-data | grep -w shadow")
	})

	p.stage("switchover", func() {
		p.runBlock("host1", p.doc.Block("--away-from"))
		p.awaitActive("b")
		p.checkPostfixAdminServer("host2", "switchover")
		p.runBlock("host1", p.doc.Block("--back-to"))
		p.awaitActive("a")
		p.awaitHealthy()
	})

	p.stage("failover", func() {
		p.awaitInSync("b")
		p.cutPower("host1")
		p.awaitActive("b")
		p.checkPostfixAdminServer("host2", "failover")
	})

	p.stage("replacement", func() {
		const local = ", ansible_connection: local"
		p.controller = "host2"
		p.reinstall("host1", postfixAdminDownloads...)
		p.setUpController("host1", "host3")
		p.writeInventory(strings.NewReplacer(local, "", "10.25.0.12", "10.25.0.12"+local).Replace(inventory))

		// The survivor's warning has nothing to do with the new server.
		p.typeCommand("host2", "chmod 0 /var/spool/postfix/opendmarc/opendmarc.sock && systemctl reload mailraft-host")
		p.awaitCommand("host2", "mailraft status | grep milter")
		p.play(replace, "from mbx2 to mbx1", "The pair is ready to fail over", "Warning: mbx2: Postfix cannot reach a mail filter")
		p.typeCommand("host2", "systemctl restart opendmarc && systemctl reload mailraft-host")
		p.awaitHealthy()
		p.checkSamePermissions()

		p.typeCommand("host2", "mailraft database activate --away-from 10.25.0.12")
		p.awaitActive("a")
		p.checkPostfixAdminServer("host1", "replacement")
	})

	p.stage("finding on the new server", func() {
		p.typeCommand("host1", "touch /var/lib/mailraft-deploy/unverified") // as if the last run had stopped early
		p.typeCommand("host1", "gpasswd --delete postfix opendkim && systemctl reload postfix mailraft-host")
		p.awaitCommand("host2", "mailraft status | grep milter")

		out, err := p.tryPlaybook(replace)
		if err == nil || !strings.Contains(showFailure(out), "opendkim.sock") || !strings.Contains(out, "MX records in each domain") {
			p.t.Errorf("the playbook should print its summary, and then fail because of the milter:\n%s", showFailure(out))
		}
		p.typeCommand("host1", "test -e /var/lib/mailraft-deploy/unverified")
	})
}

var postfixAdminPackages = strings.Fields(`dbconfig-no-thanks postfix postfix-mysql postfix-policyd-spf-python dovecot-imapd dovecot-lmtpd
	dovecot-mysql dovecot-sieve dovecot-managesieved mariadb-server opendkim opendkim-tools opendmarc spamassassin spamd spamc nginx php-fpm
	php-mysql php-mbstring php-imap php-cli certbot python3-certbot-nginx acl rsyslog cron ssl-cert ca-certificates curl`)

// SpamAssassin needs either curl or libwww-perl. The playbook doesn't copy curl,
// so apt picks libwww-perl on a new server.
var postfixAdminDownloads = append([]string{"postfixadmin", "spamass-milter", "libwww-perl"}, postfixAdminPackages...)

func (p *playbookSite) buildPostfixAdminServer() {
	p.prepareFreshHost("host1", postfixAdminDownloads...)
	p.prepareFreshHost("host2", postfixAdminDownloads...)
	p.prepareFreshHost("host3")

	p.installPackages("host1", append([]string{"--no-install-recommends"}, postfixAdminPackages...)...)
	p.installPackages("host1", "--no-install-recommends", "postfixadmin", "spamass-milter") // the milter needs Postfix's account
	p.runTestdata("host1", "postfixadmin.sh", "bash")

	// No package creates auditor, and its IDs are someone else's on host2.
	p.typeCommand("host1", "useradd --uid 1500 auditor && install -o auditor -g auditor -m 640 /dev/null /etc/postfix/audit && "+
		"setfacl -m u:auditor:rx,d:g:auditor:r /etc/postfix/sql /var/vmail && gpasswd --add www-data shadow")
	p.typeCommand("host2", "useradd --uid 1500 stranger")
	p.setUpController("host2", "host3")
}

// checkSamePermissions compares the owners, modes and ACLs on both servers by name.
func (p *playbookSite) checkSamePermissions() {
	p.t.Helper()
	const list = `getfacl -p /etc/postfix/{audit,sql,sql/*} /etc/letsencrypt/{live,archive,archive/*/privkey*} /etc/opendkim/keys/*/* \
		/var/vmail /var/spool/postfix/{opendkim,opendmarc,spamass}`
	if first, second := p.runScript("host1", list), p.runScript("host2", list); first != second {
		p.t.Errorf("host1 has the permissions\n%s\nbut host2 has\n%s", first, second)
	}
}

// checkPostfixAdminServer checks that the active server signs mail, filters spam
// and accepts a password change. tag must be different in each call.
func (p *playbookSite) checkPostfixAdminServer(host, tag string) {
	p.t.Helper()
	p.typeCommand(host, "apt-get install -qy --no-install-recommends curl") // the playbook only copies mail software
	p.awaitLogin(host)
	p.awaitCommand(host, `printf 'From: anna@example.org\r\nSubject: `+tag+`\r\n\r\nHello\r\n' | curl -ksS --ssl-reqd -T - `+
		fmt.Sprintf("--user anna@example.org:secret --mail-from anna@example.org --mail-rcpt ben@example.org smtp://%s:587", addressOf(host)))
	p.awaitCommand(host, "doveadm fetch -u ben@example.org hdr mailbox INBOX subject "+tag+" | tee /dev/stderr | grep ^DKIM-Signature:")

	retry(p.t, func() error {
		return sendText(host, "ben@example.org", "Subject: cheap watches "+tag+"\r\n\r\nBuy now\r\n")
	})
	for _, header := range []string{"Received-SPF:\\|X-Comment: SPF", "Authentication-Results:.*dmarc="} {
		p.awaitCommand(host, fmt.Sprintf("doveadm fetch -u ben@example.org hdr mailbox Junk subject %s | tee /dev/stderr | grep '^%s'",
			tag, header))
	}

	p.changePasswordInPostfixAdmin(host, "secret", tag)
	p.changePasswordInPostfixAdmin(host, tag, "secret")
}

// changePasswordInPostfixAdmin changes Ben's password on host's web page, and waits until Dovecot accepts the new one.
func (p *playbookSite) changePasswordInPostfixAdmin(host, from, to string) {
	p.t.Helper()
	p.runScript(host, fmt.Sprintf(`get() { curl -ksSf -b /tmp/cookies -c /tmp/cookies "https://localhost/users/$@"; }; rm -f /tmp/cookies
		post() { get "$1" -d "token=$(get "$1" | sed -n 's/.*name="token" value="\([^"]*\).*/\1/p' | head -1)&$2"; }
		post login.php 'fUsername=ben@example.org&fPassword=%s&lang=en'
		post password.php 'fPassword_current=%[1]s&fPassword=%s&fPassword2=%[2]s'`, from, to))
	p.awaitCommand(host, "curl -ksS --max-time 20 --user ben@example.org:"+to+" imaps://localhost/")
}
