//go:build e2e

package hosts

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"mailraft/lab/internal/page"

	"github.com/rogpeppe/go-internal/diff"
)

// This file runs the Ansible collection in deploy/ansible as described in
// docs/pair/install.md: from the installed package, and over SSH.

// playbookSite is three hosts and the guide that sets them up.
type playbookSite struct {
	*recipes
	doc        *page.Page
	controller string // the host that runs Ansible
	user       string // the account that runs it, and that it logs in as
	packageDir string
	output     strings.Builder // everything that Ansible has printed
}

func newPlaybookSite(t *testing.T, packages, user string) *playbookSite {
	return &playbookSite{
		recipes: newRecipes(t), doc: page.Read(t, "pair/install", "queue/install"),
		controller: "host1", user: user, packageDir: packages + "/this",
	}
}

// stage runs a subtest, and stops the test if it fails. Unlike step, it doesn't
// expect a cluster.
func (p *playbookSite) stage(name string, run func()) {
	whole := p.t
	isPassed := whole.Run(name, func(t *testing.T) {
		p.t = t
		run()
	})

	p.t = whole
	if !isPassed {
		whole.FailNow()
	}
}

var playbookNames = map[string]string{"host1": "mbx1", "host2": "mbx2", "host3": "witness"}

const playbookHostsFile = `127.0.0.1 localhost
192.0.2.1 client relay.example.net
192.0.2.11 mbx1.example.org mbx1 host1 mail.example.org webmail.example.org
192.0.2.12 mbx2.example.org mbx2 host2
192.0.2.13 witness.example.org witness host3
`

// prepareFreshHost gives host what the guide requires of a new Debian system.
// The hosts have no mirror, so it also downloads what the playbook will install.
func (p *playbookSite) prepareFreshHost(host string, downloads ...string) {
	p.writeFile(host, "/etc/hosts", playbookHostsFile)
	p.writeFile(host, aptSettings, assumeYes)
	p.writeFile(host, "/etc/ssh/sshd_config.d/test.conf", "PermitRootLogin yes\n")
	p.typeCommand(host, "hostnamectl set-hostname "+playbookNames[host])
	p.installPackages(host, "--no-install-recommends", "openssh-server", "python3", "python3-apt", "wireguard-go")
	p.typeCommand(host, fmt.Sprintf("{ id %s || useradd -m -G sudo -s /bin/bash %[1]s; } && echo %[1]s:%s | chpasswd", p.user, loginPassword))

	if p.user == "root" { // Debian's installer leaves out sudo if root has a password
		p.typeCommand(host, "dpkg --purge sudo")
	}

	download := []string{"download", host, "--no-install-recommends", "ansible-core", "wireguard-tools", "haproxy", "nftables"}
	debianHosts(p.t, "", append(download, downloads...)...)
	p.typeCommand(host, "mkdir -p /var/lib/apt/periodic && touch -d tomorrow /var/lib/apt/periodic/update-success-stamp")
	p.writeFile(host, "/root/.config/letsencrypt/cli.ini", "server = https://host3:14000/dir\nno-verify-ssl = true\n")
}

// reinstall replaces host with a new Debian system, and forgets its SSH host key.
func (p *playbookSite) reinstall(host string, downloads ...string) {
	debianHosts(p.t, "", "wipe", host)
	debianHosts(p.t, "", "start", host)
	p.prepareFreshHost(host, downloads...)
	if host != p.controller {
		p.typeCommand(p.controller, p.asUser("ssh-keygen -R "+addressOf(host)+" || true"))
	}
}

const loginPassword = "password-for-ssh-and-sudo"

func (p *playbookSite) asUser(command string) string {
	return fmt.Sprintf("cd ~%s && runuser -u %[1]s -- bash -c '%s'", p.user, strings.ReplaceAll(command, "'", `'\''`))
}

// setUpController follows step 1 of the guide, giving the controller access to others.
func (p *playbookSite) setUpController(others ...string) {
	copyPackage(p.t, p.packageDir, p.controller)
	p.writeFile(p.controller, "/usr/local/bin/answer",
		"#!/bin/sh\ncase $1 in *yes/no*) echo yes ;; *) echo "+loginPassword+" ;; esac\n")
	p.typeCommand(p.controller, fmt.Sprintf("chmod +x /usr/local/bin/answer && { [ %s = root ] || cp *.deb ~%[1]s; }", p.user))

	commands := strings.Split(p.doc.Section("Create the pair")[0], "\n")
	p.runBlock(p.controller, commands[0])
	p.typeCommand(p.controller, p.asUser(commands[1]))
	for _, host := range others {
		p.copyKey(host)
	}
}

func (p *playbookSite) copyKey(host string) {
	command := regexp.MustCompile(`ssh-copy-id .*`).FindString(p.doc.Block("ssh-copy-id"))
	command = strings.Replace(command, "192.0.2.12", addressOf(host), 1)
	p.typeCommand(p.controller, p.asUser("SSH_ASKPASS=/usr/local/bin/answer SSH_ASKPASS_REQUIRE=force "+command))
}

func (p *playbookSite) writeInventory(text string) {
	debianHosts(p.t, text, "run", p.controller, "--", "bash", "-c", p.asUser("cat >inventory.yml"))
}

// verbosely makes a playbook print as much as it can, so that checkSecrets has
// something to search.
func (p *playbookSite) verbosely(command string) string {
	return p.asUser("ANSIBLE_VERBOSITY=3 ANSIBLE_DIFF_ALWAYS=1 " + strings.TrimSpace(command))
}

// playbookOutline matches the lines that show a playbook's progress.
var playbookOutline = regexp.MustCompile(`(?m)^(TASK \[.*\]|(changed|fatal): \[\w+\]|\[.*WARNING\].*|\w+ +: ok=.*)`)

func (p *playbookSite) tryPlaybook(command string) (string, error) {
	began := time.Now()
	out, err := tryDebianHosts(loginPassword+"\n", "run", p.controller, "--", "bash", "-c", p.verbosely(command))
	p.output.WriteString(out)
	p.t.Logf("%5.1fs  %s\n%s", time.Since(began).Seconds(), command, strings.Join(playbookOutline.FindAllString(out, -1), "\n"))
	return out, err
}

// showFailure returns the end of a playbook's output, from the first failure on.
func showFailure(out string) string {
	if i := strings.Index(out, "\nfatal: "); i >= 0 {
		return out[i:min(len(out), i+10_000)]
	}
	return out[max(0, len(out)-10_000):]
}

// play runs a playbook, which must succeed and print everything in wants.
func (p *playbookSite) play(command string, wants ...string) string {
	p.t.Helper()
	out, err := p.tryPlaybook(command)
	if err != nil {
		p.t.Fatalf("the playbook failed:\n%s", showFailure(out))
	}
	for _, want := range wants {
		if !strings.Contains(out, want) {
			p.t.Errorf("the playbook didn't print %q:\n%s", want, showFailure(out))
		}
	}
	return out
}

// readState returns what a run must leave alone on host if it has nothing to do
// or refuses to do it. systemd gives a unit a new invocation ID each time it starts.
func (p *playbookSite) readState(host string) string {
	return p.runScript(host, `systemctl show --property=Id,InvocationID postfix postfix@- dovecot mariadb redis-server rspamd \
		mailraft mailraft-host mailraft-haproxy keepalived wg-quick@wg0
		find /etc /var/lib/mailraft-deploy -type f ! -name '.mailraft[0-9]*' -exec cksum {} + 2>/dev/null | sort`)
}

// checkUnchanged fails the test if f changes any of the hosts.
func (p *playbookSite) checkUnchanged(hosts []string, f func()) {
	p.t.Helper()
	before := map[string]string{}
	for _, host := range hosts {
		before[host] = p.readState(host)
	}

	f()
	for _, host := range hosts {
		if changes := diff.Diff("before", []byte(before[host]), "after", []byte(p.readState(host))); changes != nil {
			p.t.Errorf("%s has changed:\n%s", host, changes)
		}
	}
}

// repeat runs a playbook that has nothing to do.
func (p *playbookSite) repeat(command string) {
	p.t.Helper()
	p.checkUnchanged(allHosts, func() {
		if n := strings.Count(p.play(command), " changed=0 "); n != 3 {
			p.t.Errorf("only %d hosts report no changes", n)
		}
	})
}

// fail runs a playbook, which must fail for all the given reasons.
func (p *playbookSite) fail(command string, reasons ...string) {
	p.t.Helper()
	out, err := p.tryPlaybook(command)
	for _, reason := range reasons {
		if err == nil || !strings.Contains(showFailure(out), reason) {
			p.t.Fatalf("the playbook should fail with %q:\n%s", reason, showFailure(out))
		}
	}
}

// refuse is like fail, but the playbook must not change anything either.
func (p *playbookSite) refuse(command string, reasons ...string) {
	p.t.Helper()
	p.checkUnchanged(allHosts, func() { p.fail(command, reasons...) })
}

// startUntil starts a playbook, and returns once it has reached a task.
func (p *playbookSite) startUntil(command, task string) (kill func()) {
	p.t.Helper()
	p.runScript(p.controller, ": >/root/playbook.log")
	debianHosts(p.t, "", "run", p.controller, "--", "systemd-run", "--unit=playbook", "--collect", "--uid=0",
		"bash", "-c", "exec >/root/playbook.log 2>&1; "+p.verbosely(command))
	_, err := tryDebianHosts("", "run", p.controller, "--", "timeout", "1800", "bash", "-c",
		`until grep -q "^TASK.*$0" /root/playbook.log; do systemctl is-active --quiet playbook || exit; sleep 0.2; done`, task)
	if err != nil {
		p.t.Fatalf("the playbook didn't reach %q:\n%s", task, showFailure(p.runScript(p.controller, "cat /root/playbook.log")))
	}

	return func() {
		p.typeCommand(p.controller, "systemctl kill --signal=KILL playbook")
		p.awaitCommand(p.controller, "! systemctl is-active playbook")
		p.output.WriteString(p.runScript(p.controller, "cat /root/playbook.log"))
	}
}

// checkSecrets searches Ansible's output, the journals and Ansible's temporary
// files for join tokens, and for each word that the scripts print on host.
func (p *playbookSite) checkSecrets(host string, scripts ...string) {
	secrets := []string{"mailraft1.", "mailraft-host1.", loginPassword}
	for _, script := range scripts {
		words := strings.Fields(p.runScript(host, script))
		if len(words) == 0 {
			p.t.Errorf("%s prints no secret", script)
		}
		secrets = append(secrets, words...)
	}

	places := map[string]string{"the output": p.output.String()}
	if !strings.Contains(places["the output"], "ESTABLISH SSH CONNECTION") {
		p.t.Error("the output isn't verbose")
	}
	for _, host := range allHosts {
		// Leave out systemd's own entries, which quote the commands of this test.
		places[host] = p.runScript(host, `journalctl --no-pager | grep -v ' systemd\[1\]: '; `+
			"find /root/.ansible /home/*/.ansible /tmp/ansible* -type f -exec cat {} + 2>/dev/null; true")
	}
	for place, text := range places {
		for _, secret := range secrets {
			if i := strings.Index(text, secret); i >= 0 {
				p.t.Errorf("%s has the secret %q after:\n%s", place, secret, text[max(0, i-500):i])
			}
		}
	}
}

func (p *playbookSite) runTestdata(host, name, program string) {
	script, err := os.ReadFile("testdata/" + name)
	if err != nil {
		p.t.Fatal(err)
	}
	debianHosts(p.t, string(script), "run", host, "--", program)
}

// followAcceptanceTests follows step 4 of the guide.
func (p *playbookSite) followAcceptanceTests() {
	p.runBlock("host1", p.doc.Block("--away-from"))
	p.awaitActive("b")
	p.awaitLogin("host1")
	p.runBlock("host1", p.doc.Block("--back-to"))
	p.awaitActive("a")
	p.awaitLogin("host2")
	p.awaitHealthy()
}

// TestPlaybookForStandalone creates a standalone cluster with a witness.
func TestPlaybookForStandalone(t *testing.T) {
	t.Setenv("DEBIAN_RELEASE", "trixie")
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}
	p := newPlaybookSite(t, packages, "root")
	blocks := p.doc.Section("Create the cluster with Ansible")
	inventory, command := blocks[0], blocks[1]

	p.stage("prepare", func() {
		for _, host := range allHosts {
			p.prepareFreshHost(host)
		}
		p.setUpController("host2", "host3")
		p.writeInventory(inventory)
	})

	p.stage("install", func() {
		p.startUntil(command, "Run mailraft boundary join")()
		p.play(command, "MX record in each domain for mbx2.example.org (192.0.2.12)")
		p.typeCommand("host1", "mailraft boundary members | grep -c witness | grep -x 1 && mailraft host status | grep 'Stage: member'")
		p.typeCommand("host3", "mailraft host status | grep 'Stage: witness'")

		p.typeCommand("host1", "mailraft database add DB1 --copy a=lmtp://192.0.2.1:24 && "+
			"mailraft directory domain add example.org --database DB1 --any-mailbox")
		retry(p.t, func() error { return sendText("host2", "anna@example.org", "Subject: hello\r\n\r\n") })
		p.repeat(command)
		p.checkSecrets("host1")
	})

	p.stage("lose the first member", func() {
		p.typeCommand("host1", "systemctl stop mailraft && find /var/lib/mailraft -mindepth 1 -delete")
		p.refuse(command, "The cluster exists, but mx1 has no member")
	})
}
