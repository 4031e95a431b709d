//go:build e2e

package hosts

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"mailraft/lab/internal/page"
)

// The machines that aren't members, named as in the docs.
const (
	mbx1       = "host4"
	mbx2       = "host5"
	oldPostfix = "host6"
)

// TestPages follows docs/queue/from-postfix.md to move a domain
// from Postfix to mailraft, then docs/pair/without-postfix.md to add a second
// Dovecot server. Each service is installed from its Debian package and runs on
// its own machine.
func TestPages(t *testing.T) {
	packages := runOnHosts(t, 6, "this")
	if packages == "" {
		return
	}
	a := &administrator{t: t}
	t.Cleanup(a.printLogs)
	a.installPackages("host1", "haproxy", "curl")
	a.installPackages(oldPostfix, "postfix")
	m := newMailboxes(a, packages+"/this", "2.3")
	a.nameMachines()
	a.createBoundary(packages + "/this")

	m.runBlock(mbx1, allowMachines(m.Section("Set up one server")[0]))
	a.runBlock("host1", page.Read(t, "queue/install").Section("Add a database, a domain and a mailbox")[0])
	a.typeCommand("host1", "mailraft directory mailbox remove anna@example.org") // docs/queue/from-postfix.md imports the mailboxes
	moveFromPostfix(a, m)
	m.runBlock(mbx1, m.Section("Firewall rules")[0])
	m.setUpPair()
	m.runBlock("host1", m.Block("mailraft database copy add DB1 b="))
	m.followWithHAProxy()
	m.failOver()
	m.switchBack()
	m.update()
	m.useOwnReplication()
	m.Block("mailraft database add") // protectMailboxes runs it
	m.CheckComplete("Redirect IMAP clients with HAProxy")
}

// createBoundary follows docs/queue/install.md to install the package on
// three machines and form a cluster.
func (a *administrator) createBoundary(packageDir string) {
	a.t.Helper()
	copyPackage(a.t, packageDir, allHosts...)
	install := page.Read(a.t, "queue/install")
	for _, host := range allHosts {
		a.runBlock(host, install.Section("Install the package")[0])
	}
	create := install.Section("Create the cluster with tokens")
	if a.hasWitness {
		create[0] = strings.Replace(create[0], "# for two servers and a witness, add", "", 1)
	}
	a.runBlock("host1", create[0])
	a.runBlock("host2", create[1])
	a.token = a.lastToken
	a.runBlock("host3", create[1])
	a.awaitHealthy()
}

// installPackages installs Debian packages with their dependencies.
func (a *administrator) installPackages(host string, packages ...string) {
	a.t.Helper()
	debianHosts(a.t, "", append([]string{"download", host}, packages...)...)
	a.typeCommand(host, "DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends "+strings.Join(packages, " "))
}

// nameMachines gives all machines the hostnames and addresses used in the docs.
// It also starts a DNS server, because Postfix doesn't look up next hops in
// /etc/hosts.
func (a *administrator) nameMachines() {
	a.t.Helper()
	a.typeCommand(oldPostfix, "sed -i s/192.0.2.16/192.0.2.9/ /etc/network/interfaces.d/host0; ip address flush dev host0; ip address add 192.0.2.9/24 dev host0")
	dir := a.t.TempDir()
	names := a.writeNames(mbx1, mbx2, oldPostfix)
	for _, host := range append([]string{mbx1, mbx2, oldPostfix}, allHosts...) {
		a.writeFile(host, "/etc/resolv.conf", "nameserver 192.0.2.1\n")
	}
	file := filepath.Join(dir, "names")
	if err := os.WriteFile(file, []byte(names), 0o644); err != nil {
		a.t.Fatal(err)
	}
	cmd := exec.Command("dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--user=root", "--pid-file=",
		"--listen-address=192.0.2.1", "--bind-interfaces", "--local=/#/", "--addn-hosts="+file)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		a.t.Fatal(err)
	}
	a.t.Cleanup(func() { _ = cmd.Process.Signal(syscall.SIGTERM); _ = cmd.Wait() })
}

// writeNames writes the hostnames used in the docs to /etc/hosts on the members
// and on others. It returns the file's contents.
func (a *administrator) writeNames(others ...string) string {
	a.t.Helper()
	names := "127.0.0.1 localhost\n192.0.2.1 client relay.example.net\n192.0.2.9 postfix.example.org host6.example.org host6\n" +
		"192.0.2.14 host4.example.org host4\n192.0.2.15 host5.example.org host5\n"
	for i, host := range allHosts {
		names += fmt.Sprintf("192.0.2.%d %s.example.org %[2]s mx%d.example.org mailraft.example.org\n", 11+i, host, i+1)
	}
	for i, host := range a.mailboxHosts() {
		names = strings.Replace(names, host+".example.org", fmt.Sprintf("mbx%d.example.org %s.example.org", i+1, host), 1)
	}
	for _, host := range append(others, allHosts...) {
		a.writeFile(host, "/etc/hosts", names)
	}
	return names
}

// writeFile replaces a file on a machine.
func (a *administrator) writeFile(host, path, text string) {
	a.t.Helper()
	debianHosts(a.t, text, "run", host, "--", "sh", "-c", `mkdir -p "$(dirname "$0")" && cat >"$0"`, path)
}

// writeBlock writes a code block to the file named in its first comment.
func (a *administrator) writeBlock(host, block string) {
	a.t.Helper()
	path, isAddition := page.FileName(block)
	if path == "" {
		a.t.Fatalf("the code block names no file:\n%s", block)
	}
	if isAddition {
		block = debianHosts(a.t, "", "run", host, "--", "cat", path) + block
	}
	a.writeFile(host, path, block)
}
