//go:build e2e

package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// These are the addresses of a Dovecot server and of its client, in a private
// network namespace. The client is on a public and a private network of each family.
var firewallNetworks = []struct {
	server, client, bits string
	isPrivate            bool
}{
	{server: "203.0.113.24", client: "203.0.113.99", bits: "/24"},
	{server: "2001:db8::24", client: "2001:db8::99", bits: "/64"},
	{server: "10.1.0.24", client: "10.1.0.99", bits: "/24", isPrivate: true},
	{server: "fd00::24", client: "fd00::99", bits: "/64", isPrivate: true},
}

func TestDovecotSetupRestrictsItsPorts(t *testing.T) {
	if !runInNamespace(t) {
		return
	}
	runCommand(t, "sh", "-ec", `mount -t tmpfs tmpfs /run; ip link set lo up
		ip netns add client; ip link add near type veth peer name far netns client; ip link set near up; ip -n client link set far up`)
	for _, n := range firewallNetworks {
		runCommand(t, "ip", "address", "add", n.server+n.bits, "dev", "near", "nodad")
		runCommand(t, "ip", "-n", "client", "address", "add", n.client+n.bits, "dev", "far", "nodad")
	}

	// The site's own listener is unused until setup enables LMTP.
	unused := portOfAddress(freePort(t))
	settings := "listen = *, ::\nservice lmtp {\n inet_listener unused {\n  port = " + unused + "\n }\n}\n"
	d := startUnprepared(limitScenario(t), t, dovecotSite{settings: settings})
	writeText(t, filepath.Join(d.dir, "users"), "first::65534:65534::/nonexistent::\n", 0o644)
	setUp := func(flags ...string) {
		d.run(append([]string{exe, "dovecot", "setup", "--dovecot-config", d.config()}, flags...)...)
	}

	// The link's port comes after doveadm's.
	doveadm, _ := net.ResolveTCPAddr("tcp", d.doveadm)
	ports := []string{portOfAddress(d.lmtp), unused, fmt.Sprint(doveadm.Port), fmt.Sprint(doveadm.Port + 1)}
	expect := func(isAdmitted func(client string, isPrivate bool) bool, ports ...string) {
		t.Helper()
		for _, port := range ports {
			d.awaitPort("127.0.0.1:" + port)
			for _, n := range firewallNetworks {
				err := exec.Command("ip", "netns", "exec", "client", "bash", "-c", `exec 3<>"/dev/tcp/$0/$1"`, n.server, port).Run()
				if want := isAdmitted(n.client, n.isPrivate); (err == nil) != want {
					t.Errorf("connecting from %s to port %s: got %v, want success: %t", n.client, port, err, want)
				}
			}
		}
	}
	onlyPrivate := func(_ string, isPrivate bool) bool { return isPrivate }

	d.mustSetUp()
	expect(onlyPrivate, ports...)
	expect(func(string, bool) bool { return true }, portOfAddress(d.imap))

	// Load the rules as mailraft-firewall.service does at boot.
	runCommand(t, "nft", "flush ruleset")
	runCommand(t, "nft", `include "`+d.dir+`/mailraft/firewall-dovecot-????????.nft"`)
	expect(onlyPrivate, ports...)

	setUp("--allow", "203.0.113.99,2001:db8::1/64")
	setUp() // remembers the list
	expect(func(_ string, isPrivate bool) bool { return !isPrivate }, ports...)

	if err := d.host.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	setUp("--doveadm-port", "0")
	if rules := runCommand(t, "nft", "list ruleset"); strings.Contains(rules, ports[2]) || !strings.Contains(rules, ports[0]) {
		t.Errorf("want rules for LMTP but not for doveadm, got:\n%s", rules)
	}

	setUp("--undo")
	if rules := runCommand(t, "nft", "list ruleset"); rules != "" {
		t.Errorf("rules are left after --undo:\n%s", rules)
	}
	if c, err := net.DialTimeout("tcp", d.lmtp, time.Minute); err == nil {
		c.Close()
		t.Error("LMTP is still open after --undo")
	}
}
