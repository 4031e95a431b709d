//go:build e2e

package hosts

import (
	"strings"
	"time"
)

// bootClone boots a snapshot of the active server with a different address, as
// in a restore drill.
func (r *recipes) bootClone() {
	const clone = "host4"
	debianHosts(r.t, "", "clone", "host1", clone)
	defer r.cutPower(clone)
	r.bootWithoutOwnAddress(clone)

	r.typeCommand(clone, "ip route add default via 192.0.2.1")
	r.checkIsolated(clone)
	r.typeCommand(clone, "! pgrep -x 'master|dovecot|keepalived'")

	// The clone must stay out even if an admin lets its services start.
	r.typeCommand(clone, "systemctl stop wg-quick@wg0")
	r.awaitCommand(clone, "systemctl is-active keepalived && pgrep -x master")
	r.checkIsolated(clone)
	r.awaitReadingAndSending()
}

// bootWithoutOwnAddress returns once the tunnel is waiting for the host's address.
func (r *recipes) bootWithoutOwnAddress(host string) {
	debianHosts(r.t, "", "power-on", host)
	r.awaitCommand(host, "ip route | grep 'unreachable 10.25.0.0/24'")
}

// checkIsolated checks that a host has no route to the tunnel's addresses, and
// hasn't held the floating address since it booted.
func (r *recipes) checkIsolated(host string) {
	time.Sleep(3 * keepalivedInterval)
	r.typeCommand(host, `test -z "$(wg show all peers)" && ! ip route get 10.25.0.12`)
	r.typeCommand(host, "! journalctl --boot --unit keepalived | grep 'Entering MASTER'")
}

// rebootWithLateAddress reboots the active server, whose address only appears
// well after network-online.target. Users must fail back without any help.
func (r *recipes) rebootWithLateAddress() {
	const interfaceFile = "/etc/network/interfaces.d/host0"
	original := r.typeCommand("host1", "cat "+interfaceFile)
	r.writeFile("host1", interfaceFile, strings.ReplaceAll(original, addressOf("host1"), "169.254.0.11"))

	// Cloning froze host1 while its disk was copied, which causes a failover if
	// the machine is busy.
	if active, _ := r.awaitStandby(); active != "host1" {
		r.typeCommand("host1", "mailraft database activate DB1 --copy a")
		r.awaitStandby()
	}
	debianHosts(r.t, "", "stop", "host1")
	r.awaitActive("b")
	r.awaitReadingAndSending()

	r.bootWithoutOwnAddress("host1")
	r.checkIsolated("host1")
	r.writeFile("host1", interfaceFile, original)
	r.typeCommand("host1", "ip -4 address flush dev host0 && ip address add "+addressOf("host1")+"/24 dev host0")
	r.boot("host1")
	r.awaitReplication()
	r.awaitHolder("host2")

	r.awaitInSync("a")
	r.awaitActive("a")
	r.awaitHolder("host1")
	r.awaitReadingAndSending()
}
