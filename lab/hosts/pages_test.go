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

	"mailraft/lab/page"
)

// Machines beside the members, by their names in the documents.
const (
	mbx1       = "host4"
	mbx2       = "host5"
	oldPostfix = "host6"
)

// An administrator moves a domain from Postfix to mailraft with docs/standalone/migrate-from-postfix.md, and adds a second
// Dovecot with docs/standalone/dovecot.md. All programs come from Debian packages, and run on their own machines.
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

	m.play(mbx1, m.Section("Set up one server")[0])
	a.play("host1", page.Read(t, "standalone/bootstrap").Section("Add a database, a domain and a mailbox")[0])
	a.typeCommand("host1", "mailraft directory mailbox remove anna@example.org") // docs/standalone/migrate-from-postfix.md imports the mailboxes
	moveFromPostfix(a, m)
	m.setUpPair()
	m.play("host1", m.Block("mailraft database copy add DB1 b="))
	m.followWithHAProxy()
	m.failOver()
	m.goBack()
	m.update()
	m.useOwnReplication()
	m.Block("mailraft database add") // protectMailboxes runs it
	m.CheckComplete("Redirect IMAP clients with HAProxy")
}

// createBoundary installs the package on three machines, and makes them members, as docs/standalone/bootstrap.md says.
func (a *administrator) createBoundary(packageDir string) {
	a.t.Helper()
	copyPackage(a.t, packageDir, allHosts...)
	install := page.Read(a.t, "install/package", "standalone/bootstrap")
	for _, host := range allHosts {
		a.play(host, install.Section("Install the package")[0])
	}
	create := install.Section("Create the cluster")
	if a.hasWitness {
		create[0] = strings.Replace(create[0], "# for two servers and a witness, add", "", 1)
	}
	a.play("host1", create[0])
	a.play("host2", create[1])
	a.token = a.lastToken
	a.play("host3", create[1])
	a.awaitHealthy()
}

// installPackages installs Debian packages with their dependencies.
func (a *administrator) installPackages(host string, packages ...string) {
	a.t.Helper()
	debianHosts(a.t, "", append([]string{"download", host}, packages...)...)
	a.typeCommand(host, "DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends "+strings.Join(packages, " "))
}

// nameMachines gives all machines the names and addresses that they have in the documents. A name
// server answers too, because Postfix does not look up next hops in /etc/hosts.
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

// writeNames writes the names of the documents to /etc/hosts of the members and of other machines, and returns that file.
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

// writeBlock writes a code block to the file that its first comment names.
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
