//go:build e2e

package hosts

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"mailraft/lab/internal/page"
)

// wantedResults is what testdata/probes.py prints for a working site.
const wantedResults = `mailbox: 250 1
its header: True ['anna@example.org'] None None
mail from before mailraft: 1
alias: 250 1
group in two domains: 250 1 1
detail: 250 ['anna+shop@example.org']
alias in a new domain: 250 1
forward: 250 1
unknown user: 550
relaying for a stranger: True
invalid sender: 250 1
large message: 250 1
rules: OK OK OK OK
two redirects and a folder: 250 1
vacation: 250 1
full mailbox: 250 1
submission: 250 1
as an alias of another user: 553
bounce to an alias: 250 ['multipart/report']
cron: 0 1
script with an invalid sender: 0 1
POP3: 1 1
IMAP with and without STARTTLS: OK NO
IMAP by IPv6: 1
webmail without TLS: 0
`

// These tests follow docs/pair/host-setup.md to add mailraft to a
// running site. The site must behave as it did before after each of three
// events: the installation, a power failure on the first server, and
// uninstalling.
func TestSiteOnDebian12(t *testing.T) { addToSite(t, "bookworm", "host2") }
func TestSiteOnDebian13(t *testing.T) { addToSite(t, "trixie", "host1") }

func addToSite(t *testing.T, release, keptHost string) {
	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}
	s := newSite(t)
	s.build()
	settings := s.readSettings()
	s.probe("host1", "before")

	checkReplica := func() {}
	if release == "bookworm" { // Dovecot 2.4 has no replicator
		checkReplica = s.migrateFromReplicator()
	}

	copyPackage(t, packages+"/this", allHosts...)
	s.followInstallGuide()
	s.repeatConnect()
	checkReplica()
	s.typeCommand("host2", "mailraft dovecot quarantine | grep '^No mailbox' && mailraft dovecot purged-folders Junk")
	s.typeCommand("host1", "mailraft dovecot purged-folders | grep Junk")
	s.typeCommand("host1", "mailraft config show message-expiration-timeout | grep -w 5d") // from Postfix
	s.typeCommand("host1", "mailraft config set message-expiration-timeout=3d")
	s.changeSecret()
	s.killSync()
	s.failToConnectAgain()
	s.typeCommand("host1", "mailraft config show message-expiration-timeout | grep -w 3d")
	s.attackAsWebmail()
	s.probe("host1", "active")
	s.probe("host2", "passive")
	s.checkPassiveUnused()
	s.checkAddressesOfUsers()
	s.checkSearch()
	s.typeCommand("host1", "systemctl restart nftables && sleep 2") // it deletes all tables
	s.checkInternalPorts("host1", "host2")
	if release == "bookworm" { // these steps are slow
		s.checkFirewallKeepsConnectivity()
		s.guessThroughOtherServer()
	}

	debianHosts(t, "", "kill", "host1")
	s.awaitActive("b")
	s.awaitLogin("host2")
	s.probe("host2", "cut")
	debianHosts(t, "", "start", "host1")
	s.addIPv6("host1")
	s.checkInternalPorts("host1")
	s.scanAsWebmail("host1")
	s.awaitInSync("a")
	s.awaitHealthy()

	s.goBackTo(keptHost)
	if now := s.readSettings(); now != settings {
		t.Errorf("the settings are\n%s\nbut were\n%s", now, settings)
	}
	s.probe(keptHost, "back")
	for _, tag := range []string{"before", "active", "passive", "cut"} {
		s.typeCommand(keptHost, "test $(doveadm search -u anna@example.org mailbox INBOX subject "+tag+"-plain. | wc -l) = 1")
	}
}

// A site is two servers running Postfix and Dovecot.
type site struct {
	*mailboxes
	afterConnect func() // makes manual changes that have to wait until both servers are connected; may be nil
}

func newSite(t *testing.T) *site {
	a := &administrator{t: t, hasWitness: true}
	t.Cleanup(a.printLogs)
	return &site{mailboxes: &mailboxes{administrator: a, Page: readSitePages(t)}}
}

// readSitePages reads the guides that a site's administrator follows.
func readSitePages(t *testing.T) *page.Page {
	return page.Read(t, "pair/host-setup", "pair/uninstall", "pair/failover", "pair/recovery",
		"pair/restore-mail", "pair/routine", "pair/maintenance")
}

func (s *site) build() {
	s.writeNames()
	s.addIPv6("client")
	s.writeFile("host3", aptSettings, assumeYes)
	for _, host := range s.mailboxHosts() {
		s.buildServer(host)
	}
}

const aptSettings, assumeYes = "/etc/apt/apt.conf.d/yes", `APT::Get::Assume-Yes "true";` + "\n"

// buildServer installs the site's packages and configuration on a fresh machine.
func (s *site) buildServer(host string) {
	script, err := os.ReadFile("testdata/site.sh")
	if err != nil {
		s.t.Fatal(err)
	}

	s.writeFile(host, "/etc/hosts", debianHosts(s.t, "", "run", "host3", "--", "cat", "/etc/hosts"))
	s.writeFile(host, aptSettings, assumeYes)
	s.installPackages(host, "postfix", "postfix-sqlite", "sqlite3", "curl",
		"dovecot-imapd", "dovecot-pop3d", "dovecot-lmtpd", "dovecot-managesieved", "dovecot-sqlite")
	debianHosts(s.t, "", "download", host, "haproxy", "nftables")
	debianHosts(s.t, string(script), "run", host, "--", "sh")
	s.addIPv6(host)
}

func (s *site) addIPv6(host string) {
	address, device := "2001:db8::1"+strings.TrimPrefix(host, "host"), "host0"
	if host == "client" {
		address, device = "2001:db8::1", "hosts"
	}
	s.typeCommand(host, "ip address add "+address+"/64 dev "+device+" nodad")
}

// followInstallGuide runs the guide's commands, up to and including the failover test.
func (s *site) followInstallGuide() {
	install := s.Section("Install")
	s.runBlock("host1", install[0])
	s.runBlock("host1", install[1])
	s.runBlock("host1", install[2])
	s.token = s.lastToken
	s.runBlock("host1", install[3])
	retry(s.t, func() error {
		_, err := tryDebianHosts("", "run", "host2", "--", "sh", "-c", "mailraft status | grep 'host1 is not connected'")
		return err
	})
	s.runBlock("host1", install[4])
	if s.afterConnect != nil {
		s.afterConnect()
	}
	s.awaitInSync("b")
	s.awaitHealthy()
	s.runBlock("host1", s.Section("Test an account")[0])
	for i, block := range s.Section("Test a failover") {
		s.runBlock("host1", block)
		s.awaitActive([]string{"b", "a"}[i])
		s.awaitLogin("host1")
	}
	s.awaitInSync("b")
	s.awaitLogin("host2")
	s.typeCommand("host2", "journalctl --rotate && sleep 1 && journalctl --quiet --vacuum-time=1s") // for checkPassiveUnused
}

// forceConnect gives "host connect" something to repair, so that it applies all
// its settings again and restarts the services.
const forceConnect = "systemctl disable mailraft-haproxy && mailraft host connect"

// repeatConnect does what a playbook's second run does. It must find every host
// finished, and restart nothing.
func (s *site) repeatConnect() {
	// systemd gives a unit a new invocation ID each time it starts.
	const listInvocations = "systemctl show --property=Id,InvocationID " +
		"postfix dovecot mailraft mailraft-host mailraft-haproxy mailraft-firewall"
	s.awaitHealthy()
	for _, host := range s.mailboxHosts() {
		before := s.runScript(host, listInvocations)
		s.typeCommand(host, "mailraft host connect --dry-run") // if the check below fails, this logs why
		out := s.typeCommand(host, "mailraft host connect -o json 2>/dev/null")
		if after := s.runScript(host, listInvocations); after != before || !strings.Contains(out, `"changed": false`) {
			s.t.Errorf("repeating host connect on %s printed %s and changed the services from\n%s\nto\n%s", host, out, before, after)
		}
	}

	s.typeCommand("host1", `mailraft host compare -o json | grep -F '"differences": ['`)

	clusters := map[string]bool{}
	for host, want := range map[string]string{"host1": "connected", "host2": "connected", "host3": "witness"} {
		var got map[string]string
		out := s.runScript(host, "mailraft host status -o json")
		if err := json.Unmarshal([]byte(out), &got); err != nil || got["stage"] != want || got["member"] != host {
			s.t.Errorf("host status on %s: got %s (%v), want stage %s", host, out, err, want)
		}
		clusters[got["boundary_id"]] = true
	}
	if len(clusters) != 1 || clusters[""] {
		s.t.Errorf("the hosts report these cluster IDs: %v", clusters)
	}
}

// changeSecret follows "Compromised Dovecot server or doveadm secret" in
// docs/pair/security.md.
func (s *site) changeSecret() {
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "echo 'doveadm_password = \"0123456789abcdef\"' >/etc/dovecot/mailraft/secret.conf && "+
			"systemctl restart dovecot mailraft-host")
	}
	s.awaitInSync("b")
}

// killSync kills the replication processes on both servers, as the OOM killer
// would. The rest of mailraft-host must keep running.
func (s *site) killSync() {
	const children = `$(grep -la 'dovecot.[s]ync' /proc/[0-9]*/cmdline | cut -d/ -f3)`
	for _, host := range []string{"host2", "host1"} {
		s.typeCommand(host, "kill -KILL "+children)
	}

	s.awaitInSync("b")
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "systemctl show --property=NRestarts mailraft-host | grep =0")
	}
}

// failToConnectAgain makes "host connect" fail by giving Dovecot a port that
// HAProxy can't bind. Users must still be able to log in, both then and after a
// successful rerun.
func (s *site) failToConnectAgain() {
	const listener = "service imap-login {\n inet_listener taken {\n port = 587\n }\n}\n"
	s.writeFile("host1", "/etc/dovecot/conf.d/99-taken.conf", listener)
	s.typeCommand("host1", "! mailraft host connect && rm /etc/dovecot/conf.d/99-taken.conf && systemctl restart dovecot")
	s.awaitLogin("host1")
	s.typeCommand("host1", "timeout --preserve-status --signal=HUP 3 mailraft host connect") // the SSH session ends
	s.awaitLogin("host1")
}

func (s *site) awaitLogin(host string) {
	s.t.Helper()
	retry(s.t, func() error {
		// HAProxy 3.0 never closes a session whose server was marked down while it was
		// connecting. A real mail client would time out too.
		login := exec.Command("curl", "-ksS", "--max-time", "20", "--user", "anna@example.org:secret", "imaps://"+host+"/")
		out, err := login.CombinedOutput()
		if err != nil {
			return fmt.Errorf("log in on %s: %w: %s", host, err, out)
		}
		return nil
	})
}

func (s *site) probe(host, tag string) {
	s.t.Helper()
	out, err := exec.Command("python3", "testdata/probes.py", host, tag).CombinedOutput()
	if err != nil || string(out) != wantedResults {
		s.t.Errorf("the probes %q on %s: %v\n%s\nwant\n%s", tag, host, err, out, wantedResults)
	}
	s.t.Logf("the probes %q on %s finished", tag, host)
}

func (s *site) readLog(host, unit string) string {
	return debianHosts(s.t, "", "run", host, "--", "journalctl", "--no-pager", "-o", "cat", "-u", unit)
}

func (s *site) checkPassiveUnused() {
	loginOrDelivery := regexp.MustCompile(`.*(-login: Log(in|ged in):|stored mail|saved mail).*`)
	if use := loginOrDelivery.FindString(s.readLog("host2", "dovecot")); use != "" {
		s.t.Errorf("the passive Dovecot was used: %s", use)
	}
}

func (s *site) checkAddressesOfUsers() {
	log := s.readLog("host1", "dovecot")
	if login := regexp.MustCompile(`.*-login: Log(in|ged in):.* rip=192\.0\.2\.1[12],.*`).FindString(log); login != "" {
		s.t.Errorf("Dovecot saw a proxy's address: %s", login)
	}
	if !strings.Contains(log, "rip=2001:db8::1,") {
		s.t.Error("Dovecot did not see the user's IPv6 address")
	}
}

// checkSearch looks up a message by the queue ID that Postfix returned to the sender.
func (s *site) checkSearch() {
	out := s.typeCommand("client", "swaks --server host2 --from you@example.net --to anna@example.org")
	_, id, _ := strings.Cut(out, "queued as ")
	s.awaitDelivery()
	block := s.Section("Track a message by its Postfix queue ID")[0]
	search := strings.ReplaceAll(strings.TrimSpace(block), "4C1B2DE52D", strings.Fields(id)[0])
	retry(s.t, func() error {
		out, err := tryDebianHosts("", "run", "host1", "--", "sh", "-c", search)
		if !regexp.MustCompile(`192\.0\.2\.1\b`).MatchString(out) {
			return fmt.Errorf("the search does not show the client: %w\n%s", err, out)
		}
		return nil
	})
}

// checkInternalPorts checks that only the servers can reach the internal ports.
func (s *site) checkInternalPorts(hosts ...string) {
	for _, host := range hosts {
		other := map[string]string{"host1": "host2", "host2": "host1"}[host]
		ports := []string{"24", "2525", "8125", "12345", "12346", "10110", "10143", "10993", "10995", "14190", "20143", "20993"}
		for _, port := range ports {
			retry(s.t, func() error {
				_, err := tryDebianHosts("", "run", other, "--", "bash", "-c", "exec 3<>/dev/tcp/"+host+"/"+port)
				return err
			})
			for _, address := range []string{host, "2001:db8::1" + strings.TrimPrefix(host, "host")} {
				if c, err := net.DialTimeout("tcp", net.JoinHostPort(address, port), 5*time.Second); err == nil {
					c.Close()
					s.t.Errorf("an outside host can reach port %s of %s", port, address)
				}
			}
		}
		if open := s.runScript("host3", scanPorts(host)); open != "" {
			s.t.Errorf("the witness can reach %s", open)
		}
		s.typeCommand("host2", "curl -ksS -X CAPABILITY imaps://"+host+":20993/ | grep IMAP4") // the way a member probes a copy
	}
}

// goBackTo uninstalls mailraft, leaving kept as the only server. The second
// server must be active when it's called.
func (s *site) goBackTo(kept string) {
	block := s.Section("Go back to one server")[0]
	if kept == "host2" {
		block = strings.NewReplacer("mbx1", "mbx2", "mbx2", "mbx1").Replace(block)
	} else {
		s.runBlock("host1", s.Section("Test a failover")[1])
	}
	other := map[string]string{"host1": "host2", "host2": "host1"}[kept]
	s.typeCommand(other, "systemctl stop mailraft") // a server that is only down must not count as disconnected
	if out, err := tryDebianHosts("", "run", kept, "--", "mailraft", "host", "disconnect"); err == nil {
		s.t.Fatalf("the active server was disconnected first:\n%s", out)
	}
	s.typeCommand(other, "systemctl start mailraft")
	s.runBlock("host1", block)
	for _, host := range allHosts {
		s.runBlock(host, s.Section("Go back to one server")[1])
	}
}

// readSettings returns the parts of both servers' state that uninstalling
// mailraft must restore.
func (s *site) readSettings() string { return s.readSettingsOf("host1") + s.readSettingsOf("host2") }

func (s *site) readSettingsOf(host string) string {
	const script = `postconf -n; postconf -M; doveconf -n; ls /etc/dovecot; ls -d /etc/mailraft* 2>/dev/null
		nft list ruleset 2>/dev/null; find /etc/systemd -name 'mailraft*'; pgrep -a mailraft; pgrep -af '[m]ailraft/haproxy'; true`
	return debianHosts(s.t, script, "run", host, "--", "sh")
}
