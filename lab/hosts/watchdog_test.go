//go:build e2e

package hosts

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
)

// These tests break the services of a site with MariaDB and fail2ban one at a
// time, on both the active and the passive server. The status must report each
// problem once, and its suggested fix must clear it.
func TestWatchdogOnDebian12(t *testing.T) { watchSite(t, "bookworm") }
func TestWatchdogOnDebian13(t *testing.T) { watchSite(t, "trixie") }

// quickInterval replaces the default one-minute check interval after the first fault.
const quickInterval = 6 * time.Second

func watchSite(t *testing.T, release string) {
	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}
	s := newSite(t)
	s.buildWithMariaDB()
	copyPackage(t, packages+"/this", allHosts...)
	s.followInstallGuide()

	s.step("both servers stop Postfix and HAProxy", s.stopPublicServices)
	s.speedUpChecks()
	s.step("the probes log few lines", s.countLogLines)
	s.step("no alarm", s.doRoutineTasks)
	s.step("the site refuses the probes", s.rejectProbes)
	s.step("lookups are slow", s.delayLookups)
	s.step("MariaDB stops on the active server", s.stopActiveDatabase)
	s.step("a difference is accepted", s.acceptDifference)
	s.step("only one server has a user", s.addUserToOneServer)
	s.step("a reboot", s.rebootPassiveServer)

	s.moveMailToSmallDisks()
	for _, f := range siteFaults {
		s.step(f.name+" on the passive server", func() { s.injectAndFix(f, s.findServer(false)) })
		if !f.isOnlyPassive {
			s.step(f.name+" on the active server", func() { s.injectAndFix(f, s.findServer(true)) })
		}
	}
	s.step("the mailboxes are not copied", s.stopSyncService)
	s.step("fail2ban has banned no address", s.checkBans)
}

// siteFault is one way to break a server.
type siteFault struct {
	name                string
	cause               string                     // shell command
	causeFunc           func(s *site, host string) // used instead of cause
	problem             string                     // regular expression, with HOST standing for the server
	repair              string                     // command to run before the suggested fix
	repairFunc          func(s *site, host string) // used instead of repair
	clearsAutomatically bool
	isOnlyPassive       bool // both servers behave alike, or another step covers the active one
}

const (
	dovecotLMTP    = "lmtp:unix:private/dovecot-lmtp"
	day            = 24 * time.Hour
	inBothPrograms = ": (Postfix.*Dovecot|Dovecot.*Postfix)"
	differences    = "servers host1 and host2 differ: "
)

var siteFaults = []siteFault{
	{name: "Postfix stops", cause: "systemctl stop postfix", problem: "HOST: Postfix is not responding"},
	{name: "a milter stops", cause: "systemctl stop opendkim", repair: "systemctl start opendkim",
		problem: "HOST: Postfix cannot reach a mail filter.*opendkim.sock"},
	{name: "Postfix leaves the milter's group", cause: "gpasswd -d postfix opendkim", repair: "gpasswd -a postfix opendkim",
		problem: "HOST: Postfix cannot reach a mail filter.*permission denied", isOnlyPassive: true},
	{name: "a required milter stops", // only the SMTP probe covers this table
		cause:   "postconf smtpd_milter_maps=static:inet:127.0.0.1:11332 milter_default_action=tempfail && postfix reload",
		problem: "HOST: Postfix is not accepting mail",
		repair:  "postconf -X smtpd_milter_maps && postconf milter_default_action=accept && postfix reload"},
	{name: "the role is unreadable", // replication would rewrite a file that's merely corrupt
		cause: "cd /var/lib/dovecot/mailraft && mkdir broken && rm role && mv -T broken role", repair: "rmdir /var/lib/dovecot/mailraft/role",
		problem: "HOST: mailraft's login hook is failing: cannot read this server's role"},
	{name: "the hook cannot run", cause: "chmod -x /etc/dovecot/mailraft/mailraft-hook", isOnlyPassive: true,
		problem: "HOST: mailraft's login hook is failing.*permission denied"},
	{name: "submission dies after STARTTLS", cause: "postconf smtpd_sasl_path=private/gone && postfix reload", isOnlyPassive: true,
		problem: "HOST: Postfix (is not accepting mail|is not responding): port 587", // after a crash, Postfix starts no smtpd for a minute
		repair:  "postconf smtpd_sasl_path=private/auth && systemctl restart postfix"},
	{name: "Postfix has a wrong SQL password", cause: "sed -i s/sql-password/wrong/ /etc/postfix/users.cf && postfix reload",
		problem: "HOST: Postfix is not accepting mail", repair: "sed -i s/wrong/sql-password/ /etc/postfix/users.cf && postfix reload"},
	{name: "an installer resets the transport", cause: "postconf virtual_transport=" + dovecotLMTP + " && postfix reload",
		problem: "HOST: Postfix is bypassing mailraft"},
	{name: "a table passes mailraft by", cause: "postconf transport_maps=inline:{example.org=" + dovecotLMTP + "} && postfix reload",
		problem: "HOST: Postfix is bypassing mailraft.*transport_maps delivers directly to Dovecot", repair: "postconf -X transport_maps"},
	{name: "mail piles up in Postfix",
		cause: `nft 'table inet own { chain out { type filter hook output priority 0; meta skuid postfix tcp dport 2525 reject; }; }'
			for i in $(seq 20); do echo Subject: waits | sendmail anna@example.org; done`,
		problem: "HOST: mailbox deliveries are piling up in Postfix", repair: "nft delete table inet own"},
	{name: "HAProxy stops", cause: "systemctl stop mailraft-haproxy", problem: "HOST: HAProxy is not responding"},
	{name: "HAProxy leads to the wrong server",
		cause:   `sed -i 's/1:+/X:+/; s/2:+/1:+/; s/X:+/2:+/' /etc/mailraft/haproxy.cfg && systemctl restart mailraft-haproxy`,
		problem: "HOST: HAProxy is not routing to the active Dovecot"},
	{name: "POP3 does not start", cause: "chmod -x /usr/lib/dovecot/pop3-login && doveadm reload",
		problem: "HOST: Dovecot is not sending a greeting", repair: "chmod +x /usr/lib/dovecot/pop3-login"},
	{name: "a certificate expires soon", problem: "HOST: a certificate expires soon" + inBothPrograms,
		causeFunc:  func(s *site, host string) { s.installCertificate(host, 3*day, sharedName); s.reloadPrograms(host) },
		repairFunc: func(s *site, host string) { s.installCertificate(host, 89*day, sharedName) }},
	{name: "a certificate has expired", problem: "HOST: a certificate is not valid" + inBothPrograms,
		causeFunc:  func(s *site, host string) { s.installCertificate(host, -day, sharedName); s.reloadPrograms(host) },
		repairFunc: func(s *site, host string) { s.installCertificate(host, 89*day, sharedName) }},
	{name: "the firewall is flushed", cause: "nft -f /etc/nftables.conf",
		problem: "HOST: mailraft's nftables table .* missing", clearsAutomatically: true},
	{name: "the firewall cannot be loaded", cause: "echo broken >/etc/mailraft/firewall.nft && nft delete table inet mailraft",
		problem: "HOST: mailraft's nftables table is missing"},
	{name: "the disk is nearly full", cause: "fallocate -l $(($(df -B1 --output=avail /var/vmail | tail -n 1) - 2000000)) /var/vmail/filler",
		problem: "HOST: the Dovecot mail disk is nearly full", repair: "rm /var/vmail/filler"},
	{name: "the disk is full", cause: "! cat /dev/zero >/var/vmail/filler",
		problem: "HOST: cannot write to the Dovecot mail disk", repair: "rm /var/vmail/filler"},
	{name: "the service stops", cause: "systemctl stop mailraft-host", problem: "HOST: mailraft-host has not reported"},
	{name: "MariaDB stops", isOnlyPassive: true, problem: "HOST: Dovecot cannot serve any users",
		cause: "systemctl stop mariadb.socket mariadb"}, // after a boot, that socket would start it again
	{name: "Sieve cannot reach the hook", cause: "chmod 700 /run/dovecot/empty && systemctl reload mailraft-host",
		problem: "HOST: the Dovecot self-test failed", repair: "chmod 755 /run/dovecot/empty"},
	{name: "settings differ", isOnlyPassive: true,
		cause: `postconf message_size_limit=20000000 && echo 'mail_max_userip_connections = 7' >>/etc/dovecot/local.conf
			systemctl reload mailraft-host`,
		problem: differences + "Dovecot mail_max_userip_connections, Postfix message_size_limit",
		repair:  "postconf -X message_size_limit && sed -i /mail_max_userip/d /etc/dovecot/local.conf"},
	{name: "a quota differs", isOnlyPassive: true,
		cause:   `mariadb mail -e "update users set quota = '2G' where name = 'bert@example.org'" && systemctl reload mailraft-host`,
		problem: differences + "quota for bert@example.org",
		repair:  `mariadb mail -e "update users set quota = '1G' where name = 'bert@example.org'"`},
	{name: "a certificate lacks a name", isOnlyPassive: true, problem: differences + ".*" + sharedName,
		causeFunc: func(s *site, host string) {
			s.installCertificate(host, 89*day)
			s.typeCommand(host, "systemctl reload postfix dovecot mailraft-host")
		},
		repairFunc: func(s *site, host string) { s.installCertificate(host, 89*day, sharedName); s.reloadPrograms(host) }},
	{name: "Dovecot stops", cause: "systemctl stop dovecot", problem: "HOST: Dovecot is not responding"},
	{name: "an installer rewrites dovecot.conf", cause: "sed -i /mailraft/d /etc/dovecot/dovecot.conf; systemctl restart dovecot; true",
		problem: "HOST: Dovecot is missing mailraft's settings"},
}

// step runs a subtest that starts and ends with a healthy site. A failure stops
// the whole test, since later steps would be meaningless.
func (s *site) step(name string, run func()) {
	whole := s.t
	isPassed := whole.Run(name, func(t *testing.T) {
		s.t = t
		run()
		s.awaitHealthy()
	})

	s.t = whole
	if !isPassed {
		for _, host := range s.mailboxHosts() {
			whole.Logf("%s:\n%s", host, s.readLog(host, "mailraft-host"))
		}
		whole.FailNow()
	}
}

func (s *site) buildWithMariaDB() {
	script, err := os.ReadFile("testdata/mariadb.sh")
	if err != nil {
		s.t.Fatal(err)
	}

	s.build()
	for _, host := range s.mailboxHosts() {
		s.installPackages(host, "mariadb-server", "dovecot-mysql", "postfix-mysql", "fail2ban", "python3-systemd", "nftables")
		s.installCertificate(host, 89*day, sharedName)
		debianHosts(s.t, string(script), "run", host, "--", "sh")
		s.installPackages(host, "opendkim")
		s.typeCommand(host, addMilter)
	}
	s.typeCommand("host1", "echo Subject: old | sendmail anna@example.org")
}

// addMilter connects OpenDKIM so that Postfix silently skips it if it's down.
const addMilter = `install -d -o opendkim -g opendkim -m 750 /var/spool/postfix/opendkim && gpasswd -a postfix opendkim &&
	sed -i 's|^Socket.*|Socket local:/var/spool/postfix/opendkim/opendkim.sock|' /etc/opendkim.conf &&
	echo 'Mode v' >>/etc/opendkim.conf &&
	postconf smtpd_milters=local:opendkim/opendkim.sock 'non_smtpd_milters=$smtpd_milters' milter_default_action=accept &&
	systemctl restart opendkim postfix`

// sharedName is the hostname that mail clients use for both servers.
const sharedName = "imap.example.org"

// installCertificate gives Postfix and Dovecot a 90-day certificate that
// expires after left.
func (s *site) installCertificate(host string, left time.Duration, names ...string) {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader) // fails only without randomness
	end := time.Now().Add(left)
	template := &x509.Certificate{DNSNames: append(names, host+".example.org"), NotBefore: end.Add(-90 * day), NotAfter: end}
	template.Subject.CommonName = host + ".example.org"
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		s.t.Fatal(err)
	}

	keyBytes, _ := x509.MarshalPKCS8PrivateKey(key) // the key type is supported
	s.writeFile(host, "/etc/ssl/private/ssl-cert-snakeoil.key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyBytes})))
	s.writeFile(host, "/etc/ssl/certs/ssl-cert-snakeoil.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})))
}

func (s *site) reloadPrograms(host string) { s.typeCommand(host, "systemctl reload postfix dovecot") }

// speedUpChecks restarts the passive server's service first. Otherwise the
// active one's first round could find it stopped, and report that late.
func (s *site) speedUpChecks() {
	for _, host := range []string{s.findServer(false), s.findServer(true)} {
		s.writeFile(host, "/etc/mailraft/host.env", fmt.Sprintf("OPTIONS=--interval %s\n", quickInterval))
		s.typeCommand(host, "systemctl restart mailraft-host")
	}
}

// moveMailToSmallDisks moves the mailboxes to filesystems that are small enough
// to fill. They don't survive a reboot.
func (s *site) moveMailToSmallDisks() {
	s.awaitDelivery()
	s.typeCommand("host1", pauseSync)
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "mount -t tmpfs -o size=200M none /mnt && cp -a /var/vmail/. /mnt && mount --bind /mnt /var/vmail && "+
			"systemctl restart dovecot")
	}
	s.typeCommand("host1", resumeSync)
	s.awaitHealthy()
}

// readStatus returns the status from the witness, whose services are never
// broken by the tests.
func (s *site) readStatus() (st api.Status, err error) {
	out, _ := tryDebianHosts("", "run", "host3", "--", "mailraft", "status", "-o", "json") // the exit code is the health
	if err := json.Unmarshal([]byte(out), &st); err != nil {
		return st, fmt.Errorf("read the status: %w\n%s", err, out)
	}
	return st, nil
}

// awaitStatus waits up to retryTimeout for the status to meet a condition, and
// returns it.
func (s *site) awaitStatus(what string, isMet func(api.Status) bool) (st api.Status) {
	s.t.Helper()
	began := time.Now()
	retry(s.t, func() (err error) {
		if st, err = s.readStatus(); err == nil && !isMet(st) {
			time.Sleep(time.Second)
			return fmt.Errorf("want %s; the status is %q with %q", what, st.Headline.Text, st.Reasons)
		}
		return err
	})
	s.t.Logf("%5.1fs  %s %q", time.Since(began).Seconds(), st.Headline.Text, st.Reasons)
	return st
}

// awaitProblem waits until the status reports exactly one problem, which
// matches the regular expression pattern.
func (s *site) awaitProblem(pattern string) api.Status {
	s.t.Helper()
	problem := regexp.MustCompile("^" + pattern)
	return s.awaitStatus("only the problem "+pattern, func(st api.Status) bool {
		return len(st.Reasons) == 1 && problem.MatchString(st.Reasons[0])
	})
}

func (s *site) findServer(isActive bool) string {
	st := s.awaitStatus("two servers", func(st api.Status) bool { return len(st.Servers) == 2 })
	return st.Servers[slices.IndexFunc(st.Servers, func(x api.Server) bool { return x.Active == isActive })].Name
}

// injectAndFix breaks a server, then repairs it with the first fix that the
// status suggests.
func (s *site) injectAndFix(f siteFault, host string) {
	run := func(command string, function func(*site, string)) {
		if function != nil {
			function(s, host)
		} else if command != "" {
			s.typeCommand(host, command)
		}
	}

	run(f.cause, f.causeFunc)
	st := s.awaitProblem(strings.ReplaceAll(f.problem, "HOST", host))
	if f.clearsAutomatically {
		s.typeCommand("client", "! (exec 3<>/dev/tcp/"+host+"/24)") // fail2ban would count connections to the other ports
		return
	}

	run(f.repair, f.repairFunc)
	s.applyFix(st.Actions[0], host)
}

// machines maps the servers' own hostnames to test machines.
var machines = map[string]string{"mbx1.example.org": "host1", "mbx2.example.org": "host2"}

// applyFix runs a suggested fix on host. It fails the test if the fix is meant
// for a different host.
func (s *site) applyFix(a api.Action, host string) {
	if a.Host != "" && machines[a.Host] != host {
		s.t.Fatalf("the fix %q is for %s, want %s", a.Command, a.Host, host)
	}
	s.typeCommand(host, a.Command)
}

// stopPublicServices stops Postfix and HAProxy on both servers. The checks
// still run at their default intervals.
func (s *site) stopPublicServices() {
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "systemctl stop postfix mailraft-haproxy")
	}
	st := s.awaitStatus("four problems", func(st api.Status) bool { return len(st.Reasons) == 4 })
	if st.Answers.Readable.Value != api.ValueNo || st.Answers.Accepted.Value != api.ValueNo {
		s.t.Errorf("the answers are %+v", st.Answers)
	}
	s.typeCommand("host3", "mailraft check; test $? = 2")

	for _, a := range st.Actions {
		s.typeCommand(machines[a.Host], a.Command)
	}
}

// stayHealthy fails if the status reports any problem. It watches for long
// enough that all but the hourly checks run again.
func (s *site) stayHealthy() {
	s.t.Helper()
	for end := time.Now().Add(12 * quickInterval); time.Now().Before(end); time.Sleep(2 * time.Second) {
		if st, err := s.readStatus(); err != nil || len(st.Reasons) > 0 {
			s.t.Fatalf("the status reports the problems %q: %v", st.Reasons, err)
		}
	}
}

// maxLines limits how many log lines the probes may cause per server per hour.
const maxLines = 700

// countLogLines prints how many lines the health checks log, and
// checks that the probes don't log in.
func (s *site) countLogLines() {
	s.awaitHealthy()
	began := time.Now()
	s.stayHealthy()
	intervals := time.Since(began).Seconds() / quickInterval.Seconds()

	for _, host := range s.mailboxHosts() {
		log := debianHosts(s.t, "", "run", host, "--", "journalctl", "--no-pager", "--quiet", fmt.Sprint("--since=@", began.Unix()))
		count := func(pattern string) float64 {
			return float64(len(regexp.MustCompile(pattern).FindAllString(log, -1))) * 60 / intervals
		}
		postfix, dovecot, own := count(` postfix\S*\[`), count(`-login: `), count(` haproxy\[`)
		s.t.Logf("%s logs per hour: Postfix %.0f lines, Dovecot %.0f, HAProxy %.0f", host, postfix, dovecot, own)
		if postfix+dovecot+own+count(` opendkim\[`) > maxLines {
			s.t.Errorf("%s logs too much:\n%s", host, log)
		}
		if count(`-login: Log(in|ged in):`) > 0 {
			s.t.Errorf("a probe logged in on %s:\n%s", host, log)
		}
	}
}

// doRoutineTasks performs everyday administration, which must not raise an alert.
func (s *site) doRoutineTasks() {
	for _, host := range []string{"host2", "host1"} {
		s.installCertificate(host, 89*day, sharedName)
		s.reloadPrograms(host)
		s.typeCommand(host, "systemctl restart opendkim")
		s.typeCommand(host, `mariadb mail -e "insert into users values ('emil@example.org', 'secret', '1G')"`)
		s.typeCommand(host, "echo '# a note' >>/etc/dovecot/local.conf && systemctl reload mailraft-host")
	}
	s.stayHealthy()

	for i, block := range s.Section("Test a failover") {
		s.runBlock("host1", block)
		s.awaitActive([]string{"b", "a"}[i])
	}
	s.awaitHealthy()
	s.stayHealthy()
}

// delayLookups stalls user lookups on the active server, as a flood of wrong
// passwords would. That must not cause a failover, even with a test mailbox
// configured.
func (s *site) delayLookups() {
	s.typeCommand("host1", "mailraft database set DB1 --test-mailbox carl@example.org")
	s.typeCommand("host1", `systemd-run mariadb mail -e 'lock tables users write; select sleep(150)'`)
	s.typeCommand("host2", "echo Subject: slow | sendmail anna@example.org bert@example.org")
	s.awaitStatus("slow lookups", func(st api.Status) bool { return st.Servers[0].Has(api.FindingLookupSlow) })

	s.typeCommand("host1", "mariadb mail -e 'select count(*) from users'; mailraft queue retry db/DB1 || true") // fails on an empty queue
	s.awaitHealthy()
	s.awaitActive("a")
	s.typeCommand("host1", "mailraft database set DB1 --test-mailbox ''")
}

// stopActiveDatabase checks that stopping MariaDB on the active server causes a
// failover, but not a second one within the hour.
func (s *site) stopActiveDatabase() {
	s.typeCommand("host1", "systemctl stop mariadb")
	s.awaitActive("b")
	s.awaitLogin("host1")
	s.typeCommand("client", "swaks --server host2 --from you@example.net --to anna@example.org --header 'Subject: no-database'")
	s.awaitDelivery()
	s.typeCommand("host2", "test $(doveadm search -u anna@example.org mailbox INBOX subject no-database | wc -l) = 1")

	st := s.awaitProblem("host1: Dovecot cannot serve any users")
	if !strings.HasPrefix(st.Headline.Text, "Users are on host2 after a failover") {
		s.t.Errorf("the headline is %q", st.Headline.Text)
	}
	s.applyFix(st.Actions[0], "host1")
	s.awaitHealthy()

	s.typeCommand("host2", "systemctl stop mariadb")
	s.awaitProblem("host2: Dovecot cannot serve any users")
	time.Sleep(time.Minute) // twice failover-after
	s.applyFix(s.awaitProblem("host2: Dovecot cannot serve any users").Actions[0], "host2")
	s.awaitHealthy()
	s.awaitActive("b")
}

func (s *site) acceptDifference() {
	s.typeCommand("host2", "postconf smtpd_client_connection_count_limit=20 && systemctl reload mailraft-host")
	s.awaitProblem(differences + "Postfix smtpd_client_connection_count_limit")
	blocks := s.Section("Check for configuration drift")
	if out := s.typeCommand("host1", "! "+blocks[0]); strings.Contains(out, "sql-password") {
		s.t.Error("the comparison shows a password")
	}
	s.runBlock("host1", blocks[1])
}

// addUserToOneServer causes both configuration drift and a mailbox that can't
// be replicated.
func (s *site) addUserToOneServer() {
	const insert = `mariadb mail -e "insert into users values ('new@example.org', 'secret', '1G')"`
	s.typeCommand("host1", insert+" && systemctl reload mailraft-host")
	s.awaitStatus("a difference", func(st api.Status) bool { return slices.Contains(st.Reasons, differences+"user new@example.org") })
	s.typeCommand("host2", insert+" && mailraft host compare")
}

// rebootPassiveServer powers off the passive server for two minutes.
func (s *site) rebootPassiveServer() {
	host := s.findServer(false)
	debianHosts(s.t, "", "kill", host)
	time.Sleep(2 * time.Minute)
	if st, err := s.readStatus(); err != nil || st.Answers.Failover.Value != api.ValueNo {
		s.t.Errorf("the answers are %+v: %v", st.Answers, err)
	}

	debianHosts(s.t, "", "start", host)
	s.addIPv6(host)
	s.awaitHealthy()
	s.stayHealthy()
}

func (s *site) stopSyncService() {
	s.typeCommand("host1", pauseSync)
	time.Sleep(9 * time.Minute) // the members wait for ten
	s.applyFix(s.awaitProblem("database DB1: the replication service is not reporting").Actions[0], "host1")
}

func (s *site) checkBans() {
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, `fail2ban-client status dovecot && ! grep ' Ban ' /var/log/fail2ban.log`)
	}
}
