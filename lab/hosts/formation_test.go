//go:build e2e

package hosts

import (
	"fmt"
	"strings"
	"testing"

	"mailraft/lab/internal/page"
)

// TestOneFile follows docs/queue/install.md to form a cluster of two
// servers and a witness from one file. While mail arrives, the secret is
// changed, each server is replaced, and a fourth host is added, removed and
// readmitted. The cluster then loses two disks, and finally all three.
func TestOneFile(t *testing.T) {
	packages := runOnHosts(t, 4, "this")
	if packages == "" {
		return
	}
	s := &oneFileSite{administrator: &administrator{t: t, hasWitness: true}, packageDir: packages + "/this"}
	s.guide = page.Read(t, "queue/install", "queue/members").Replace("# witness =", "witness =")
	t.Cleanup(s.printLogs)
	server := startMailboxServer(t)

	s.form()
	s.runBlock("host2", s.guide.Section("Add a database, a domain and a mailbox")[0])
	s.runBlock("host2", s.guide.Section("Send a test message")[0])
	retry(t, server.checkAnyMessage)

	stop := server.send(t)
	s.changeSecret()
	s.replaceDisk("host1", "host2") // the founder, which must not found another cluster
	s.setDataAside("host2")
	s.scale()
	stop()

	s.loseTwoDisks()
	s.loseAllDisks()
}

// A oneFileSite is a group of hosts that share a configuration file and a join
// secret. The guide calls them mx1 to mx4.
type oneFileSite struct {
	*administrator
	guide      *page.Page
	packageDir string
	config     string // current contents of the configuration file
	joinSecret string
}

const configPath = "/etc/mailraft/mailraft.toml"

// The command blocks in the guide's section "Create the cluster".
const (
	stepGenerateSecret = iota
	stepInstallSecret
	stepStart
	stepForbid
)

func (s *oneFileSite) runStep(host string, step int) {
	s.t.Helper()
	s.runBlock(host, s.guide.Section("Create the cluster")[step])
}

// form starts the witness first and the founder last, with a power failure in between.
func (s *oneFileSite) form() {
	s.config = s.guide.Block("[cluster.members]")
	s.generateSecret()
	for _, host := range allHosts {
		s.install(host)
	}

	s.start("host3")
	s.start("host2")
	s.awaitOutput("host2", "mailraft status", "mx1")
	debianHosts(s.t, "", "kill", "host3")
	s.start("host1")
	s.awaitOutput("host1", "mailraft status", "mx3")
	debianHosts(s.t, "", "start", "host3")
	s.awaitOutput("host1", "mailraft status", "3 of 3 voters up")
	s.awaitOutput("host1", "mailraft boundary members", "mx3.*witness")

	for _, host := range allHosts {
		s.runStep(host, stepForbid)
	}
	s.config = s.typeCommand("host1", "cat "+configPath)
	s.awaitHealthy()
}

func (s *oneFileSite) generateSecret() {
	s.installPackages("host2", "openssl")
	s.runStep("host2", stepGenerateSecret)
	s.joinSecret = debianHosts(s.t, "", "run", "host2", "--", "cat", "join-secret")
}

func (s *oneFileSite) installSecret(host string) {
	s.writeFile(host, "join-secret", s.joinSecret)
	s.runStep(host, stepInstallSecret)
}

// install prepares a fresh host, without starting the service.
func (s *oneFileSite) install(host string) {
	s.installPackage(host)
	s.installSecret(host)
	s.writeBlock(host, s.config)
}

func (s *oneFileSite) installPackage(host string) {
	hostname := strings.Replace(host, "host", "mx", 1) + ".example.org"
	s.typeCommand(host, "echo "+hostname+" > /etc/hostname && hostname "+hostname)
	copyPackage(s.t, s.packageDir, host)
	s.runBlock(host, s.guide.Section("Install the package")[0])
}

// reinstall gives the hosts new disks, and installs them again.
func (s *oneFileSite) reinstall(hosts ...string) {
	for _, host := range hosts {
		debianHosts(s.t, "", "wipe", host)
	}
	for _, host := range hosts {
		debianHosts(s.t, "", "start", host)
		s.install(host)
	}
}

func (s *oneFileSite) start(host string) { s.runStep(host, stepStart) }

// awaitOutput repeats a command until its output matches pattern, a regular expression for grep.
func (s *oneFileSite) awaitOutput(host, command, pattern string) {
	s.t.Helper()
	script := fmt.Sprintf(`out=$(%s 2>&1); echo "$out"; echo "$out" | grep -q '%s'`, command, pattern)
	var out string
	retry(s.t, func() (err error) {
		out, err = tryDebianHosts("", "run", host, "--", "bash", "-c", script)
		return err
	})
	s.t.Logf("%s# %s\n%s", host, command, out)
}

// changeSecret follows docs/queue/security.md.
func (s *oneFileSite) changeSecret() {
	s.runBlock("host1", page.Read(s.t, "queue/security").Block("revoke-secret"))
	s.generateSecret()
	for _, host := range allHosts {
		s.installSecret(host)
	}
}

// replaceDisk gives host a new system disk, and follows "Replace a lost disk" in
// docs/queue/recovery.md with source's configuration.
func (s *oneFileSite) replaceDisk(host, source string) {
	steps := page.Read(s.t, "queue/recovery").Section("Replace a lost disk")
	debianHosts(s.t, "", "wipe", host)
	debianHosts(s.t, "", "start", host)
	s.installPackage(host)

	// The hosts have no SSH, so we run each side of the pipe ourselves.
	pack, unpack, _ := strings.Cut(strings.TrimPrefix(steps[0], "ssh root@mx1 "), " | ")
	archive := debianHosts(s.t, "", "run", source, "--", "sh", "-c", pack+" | base64")
	debianHosts(s.t, archive, "run", host, "--", "sh", "-c", "base64 -d | "+unpack)

	s.runBlock(host, steps[1])
	s.awaitOutput(host, "mailraft status", "3 of 3 voters up")
	s.awaitHealthy()
}

// setDataAside replaces a member without a token, as
// docs/queue/recovery.md describes. The old data must stay salvageable.
func (s *oneFileSite) setDataAside(host string) {
	recovery := page.Read(s.t, "queue/recovery")
	moveAside, _, _ := strings.Cut(recovery.Section("Replace a failed member")[1], "mailraft boundary join")
	s.runBlock(host, moveAside)
	s.typeCommand(host, strings.Split(recovery.Line("**If the cluster [formed from one file]"), "`")[1])
	s.start(host)
	s.awaitHealthy()
	s.typeCommand(host, "mailraft salvage /var/lib/mailraft.old")
}

// scale adds a fourth member, removes it, readmits it and removes it again.
func (s *oneFileSite) scale() {
	const extra = "host4"
	add := func() {
		for _, host := range allHosts {
			s.runBlock(host, s.guide.Section("Scale up")[0])
		}
		s.start(extra)
		s.awaitOutput("host1", "mailraft status", "4 of 4 voters up")
		s.awaitHealthy()
	}
	remove := func() {
		steps := s.guide.Section("Scale down")
		s.runBlock("host1", steps[0])
		s.awaitOutput("host1", "mailraft boundary members | grep -c mx4", "^0$")
		stop, unlist, _ := strings.Cut(steps[1], "\n")
		s.runBlock(extra, stop)
		for _, host := range allHosts {
			s.runBlock(host, unlist)
		}
		s.awaitHealthy()
	}

	s.install(extra)
	s.runBlock(extra, s.guide.Section("Scale up")[0])
	add()
	remove()

	s.runBlock("host1", s.guide.Section("Readmit a removed member")[0])
	add()
	s.typeCommand(extra, "ls -d /var/lib/mailraft/removed-*")
	remove()
}

// loseTwoDisks follows the recovery in docs/queue/recovery.md.
func (s *oneFileSite) loseTwoDisks() {
	s.reinstall("host1", "host3")
	s.typeCommand("host2", "systemctl stop mailraft")
	recovery := page.Read(s.t, "queue/recovery").Replace("--confirm NAME", "--confirm mailraft")
	for _, block := range recovery.Section("Recover from permanent loss of quorum") {
		s.runBlock("host2", block)
	}

	s.start("host1")
	s.start("host3")
	s.awaitOutput("host2", "mailraft status", "3 of 3 voters up")
	s.awaitOutput("host2", "mailraft boundary members", "mx3.*witness")
	s.typeCommand("host1", "swaks --server 192.0.2.11 --from you@example.net --to anna@example.org")
}

// loseAllDisks checks that the empty hosts wait, and then restores a backup as
// docs/queue/recovery.md describes.
func (s *oneFileSite) loseAllDisks() {
	s.typeCommand("host2", "mailraft snapshot save /root/backup")
	backup := debianHosts(s.t, "", "run", "host2", "--", "cat", "/root/backup")
	s.reinstall(allHosts...)
	for _, host := range allHosts {
		s.start(host)
	}
	s.awaitOutput("host1", "mailraft status", "forbid-formation")

	recovery := page.Read(s.t, "queue/recovery")
	s.typeCommand("host1", "systemctl stop mailraft")
	s.writeFile("host1", "FILE", backup)
	s.typeCommand("host1", recovery.Line("mailraft snapshot restore FILE"))
	s.start("host1")
	s.awaitOutput("host2", "mailraft status", "the join secret was revoked")

	s.generateSecret()
	for _, host := range allHosts {
		s.installSecret(host)
	}
	s.awaitOutput("host1", "mailraft status", "3 of 3 voters up")
	s.awaitOutput("host2", "mailraft directory mailbox list", "anna@example.org")
}
