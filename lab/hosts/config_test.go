//go:build e2e

package hosts

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/lab/internal/page"
)

// TestPullConfig follows docs/pair/config-sync.md on a mixed Debian 12 and 13 pair.
func TestPullConfig(t *testing.T) {
	t.Setenv("DEBIAN_RELEASE", "bookworm")
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	s := &configSite{site: newSite(t), guide: page.Read(t, "pair/config-sync")}
	s.install(packages + "/this")
	s.pullSecrets()
	s.expectMatchingFiles()

	s.addDomain(oldHost, newHost, "first.example")
	s.addDomain(newHost, oldHost, "second.example")
	s.rotateKey()
	s.rollBack()
	s.choosePaths()
	s.awaitFileWarning()
	s.copyMainCF()
}

// expectMatchingFiles fails if the file comparison raises a false alarm.
func (s *site) expectMatchingFiles() {
	s.t.Helper()

	// If mailraft-host has just restarted, it may not be listening yet.
	retry(s.t, func() error {
		_, err := tryDebianHosts("", "run", "host2", "--", "sh", "-c", "ss -Hltn sport = :12346 | grep -q .")
		return err
	})
	s.expectLines(s.typeCommand("host1", "mailraft host compare || true"), `Maps, .* match\.`)
}

type configSite struct {
	*site
	guide *page.Page
}

const pullConfig = "echo yes | mailraft host pull-config"

func (s *configSite) install(packageDir string) {
	script, err := os.ReadFile("testdata/filters.sh")
	if err != nil {
		s.t.Fatal(err)
	}

	s.installDebian13(newHost)
	s.build()
	s.copyPostfixSettings()
	s.typeCommand(newHost, "echo '"+closePort2000+"' >>/etc/dovecot/local.conf")
	s.typeCommand(newHost, "useradd --system --uid 777 --user-group _rspamd") // owners must be mapped by name
	for _, host := range s.mailboxHosts() {
		s.installPackages(host, "rspamd", "opendkim")
		debianHosts(s.t, string(script), "run", host, "--", "sh")
	}

	copyPackage(s.t, packageDir, allHosts...)
	s.followInstallGuide()
}

func (s *configSite) pullSecrets() {
	s.typeCommand(oldHost, "echo 'guest:{PLAIN}new-password' >/etc/dovecot/users")
	out := s.typeCommand(newHost, "! "+s.guide.Section("Find files that differ")[0]) + s.typeCommand(newHost, pullConfig+" /etc")
	s.expectLines(out, `/etc/dovecot/users +present +different`, `skip +/etc/dovecot/users`, `skip +/etc/dkimkeys/mail.private`, `No files`)
	if leak := regexp.MustCompile(`-password|[0-9a-f]{16}`).FindString(out); leak != "" {
		s.t.Errorf("the output reveals %q", leak)
	}

	s.typeCommand(newHost, "echo yes | "+s.guide.Block("pull-config /etc/dovecot/users"))
	s.typeCommand(newHost, "mailraft host pull-config /etc/dkimkeys/mail.private --confirm 192.0.2.11")
	s.typeCommand(newHost, "doveadm auth test guest new-password")
}

// addDomain configures aliases, a Sieve rule and two DKIM signers on source. After
// a pull, mail that enters at target must go through all of them.
func (s *configSite) addDomain(source, target, domain string) {
	expand := strings.NewReplacer("DOMAIN", domain, "TARGET", target).Replace
	s.typeCommand(source, expand(`set -e
		echo DOMAIN@example.org anna@example.org >>/etc/postfix/virtual && postmap /etc/postfix/virtual
		echo DOMAIN: root >>/etc/aliases && newaliases
		echo 'require ["fileinto", "mailbox"]; if address :domain "from" "DOMAIN" { fileinto :create "TARGET"; }' >/srv/mail/after.sieve
		sievec /srv/mail/after.sieve
		install -d -o _rspamd -g _rspamd -m 700 /var/lib/rspamd/dkim
		openssl genrsa | install -o _rspamd -g _rspamd -m 400 /dev/stdin /var/lib/rspamd/dkim/DOMAIN.TARGET.key
		echo 'selector = "TARGET";' >/etc/rspamd/local.d/dkim_signing.conf
		sed -i '/^Domain/s/$/,DOMAIN/' /etc/opendkim.conf`))

	s.typeCommand(target, "mailraft host pull-config --dry-run && ! mailraft host pull-config </dev/null")
	rcpt := expand("swaks --silent 2 --server TARGET --from you@example.net --to DOMAIN@example.org --quit-after RCPT")
	s.typeCommand("client", rcpt+" 2>&1 | grep 550")

	out := s.typeCommand(target, "echo yes | "+s.guide.Section("Copy files from the other server")[0])
	s.expectLines(out, "Source: "+addressOf(source), "Copied 6 files")
	s.expectMatchingFiles()
	s.typeCommand("client", rcpt)
	s.typeCommand(target, expand("postalias -q DOMAIN /etc/aliases"))

	retry(s.t, func() error { // the milters reload in the background
		s.runScript(target, expand("echo From: me@DOMAIN | sendmail -f me@DOMAIN DOMAIN@example.org; sleep 2"))
		search := "doveadm search -u anna@example.org mailbox TARGET header DKIM-Signature s=TARGET header DKIM-Signature s=opendkim | grep ."
		_, err := tryDebianHosts("", "run", oldHost, "--", "sh", "-c", expand(search))
		return err
	})
	s.typeCommand(target, "! journalctl --facility mail | grep -E 'older than source file|need to be pre-compiled'")
}

// rotateKey replaces a DKIM key along with its settings. Meanwhile, Rspamd's
// account plants code that the validator will run.
func (s *configSite) rotateKey() {
	const key, settings = "/etc/dkimkeys/mail.private", "/etc/rspamd/local.d/dkim_signing.conf"
	const planted = "/var/lib/rspamd/dynamic/milter_headers.conf"
	s.typeCommand(oldHost, "openssl genrsa >"+key+" && echo '# rotated' >>"+settings)
	s.typeCommand(newHost, "install -d -o _rspamd $(dirname "+planted+")")
	s.writeFile(newHost, planted, `use = ["x"]; custom { x = "os.execute('id -un >/tmp/validator'); return function() end"; }`+"\n")

	out := s.typeCommand(newHost, "! "+pullConfig+" 2>&1")
	s.expectLines(out, ".*nothing was copied.*mailraft host pull-config "+key+" "+settings)
	s.typeCommand(newHost, pullConfig+" "+key+" "+settings)
	s.expectLines(s.typeCommand(newHost, "rm "+planted+" && stat -c %U /tmp/validator"), "_rspamd")
	s.expectMatchingFiles()
}

// rollBack pulls a good map together with a file that fails validation.
func (s *configSite) rollBack() {
	const snapshot = `find /etc/postfix /etc/rspamd /etc/opendkim.conf /srv/mail -type f -printf '%p %u %g %m %T@\n' -exec md5sum {} + | sort`
	const lookup = "postmap -q late@example.org /etc/postfix/virtual"
	before := s.runScript(newHost, snapshot)
	s.typeCommand(oldHost, "echo late@example.org anna@example.org >>/etc/postfix/virtual && postmap /etc/postfix/virtual")

	for path, validator := range map[string]string{
		"/etc/rspamd/local.d/dkim_signing.conf": "rspamadm", "/etc/opendkim.conf": "opendkim", "/srv/mail/after.sieve": "sievec",
	} {
		s.typeCommand(oldHost, "cp -p "+path+` good && echo 'typo = "' >>`+path)
		s.expectLines(s.typeCommand(newHost, "! "+pullConfig+" 2>&1"), ".*"+validator+" failed.*previous files were restored")
		if s.runScript(newHost, snapshot) != before {
			s.t.Errorf("files were not restored after a typo in %s", path)
		}
		s.typeCommand(oldHost, "cp -p good "+path)
	}

	s.typeCommand(newHost, pullConfig+" && "+lookup+" && systemctl is-active rspamd && systemctl is-active opendkim")
	s.typeCommand(newHost, "cp -p $(ls -d /var/lib/mailraft-host/config-backups/*Z | tail -1)/etc/postfix/* /etc/postfix && ! "+lookup)
	s.typeCommand(newHost, pullConfig)
}

func (s *configSite) choosePaths() {
	s.typeCommand(oldHost, "mkdir -p /etc/spamassassin && touch /etc/spamassassin/site.cf /etc/postfix/{blocklist-1,local-clients}")
	s.typeCommand(oldHost, "! "+s.guide.Block("--accept"))
	s.writeFile(oldHost, "/etc/mailraft/compare-paths", s.guide.Block("blocklist"))
	s.expectLines(s.typeCommand(newHost, pullConfig), `skip .*site.cf .*only one server`, `skip .*local-clients .*accepted`, `No files`)

	s.writeFile(newHost, "/etc/mailraft/compare-paths", s.guide.Block("blocklist"))
	s.expectLines(s.typeCommand(newHost, pullConfig+" && mailraft host compare"), `create .*site.cf`, `Copied 1 file`)
}

// awaitFileWarning checks that a lasting difference is reported, and that the standby stays ready.
func (s *configSite) awaitFileWarning() {
	s.typeCommand(oldHost, "touch /etc/postfix/access")
	s.writeFile(oldHost, "/etc/mailraft/host.env", "OPTIONS=--interval 1s\n") // an hour becomes a minute
	s.typeCommand(oldHost, "systemctl restart mailraft-host")

	st := s.awaitProblem("host1: configuration files differ.*: /etc/postfix/access$")
	if st.Answers.Failover.Value != api.ValueOK || !st.Servers[0].MatchesPeer {
		s.t.Errorf("the difference affects failover or failback: %+v, %+v", st.Answers.Failover, st.Servers[0])
	}
	s.typeCommand(newHost, "! mailraft check && "+pullConfig)
	s.awaitHealthy()

	s.speedUpChecks()
	retry(s.t, func() error { // the restarted service takes a moment to open the link
		_, err := tryDebianHosts("", "run", newHost, "--", "mailraft", "host", "compare")
		return err
	})
}

func (s *configSite) copyMainCF() {
	s.typeCommand(oldHost, "postconf message_size_limit=20000000")
	s.expectLines(s.typeCommand(newHost, pullConfig), `Postfix message_size_limit +\d+ +20000000`, `No files`)

	s.copyPostfixSettings()
	s.expectLines(s.typeCommand(newHost, "! mailraft host compare 2>&1"), ".*main.cf was copied")
	s.awaitProblem("host2: Postfix uses this server as its own fallback")
	s.typeCommand(newHost, s.guide.Block("host connect"))
	s.awaitHealthy()
}
