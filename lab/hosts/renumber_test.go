//go:build e2e

package hosts

import (
	"regexp"
	"strings"
	"testing"
)

// This test follows "Change a server's IP address" in
// docs/pair/maintenance.md for each server in turn. They differ in
// that only the first one runs the replication service, and only the second
// binds Dovecot and Postfix to its address. It then replaces the witness with
// one at a new address, and checks that failover still works.
func TestSiteChangesAddressesOnDebian13(t *testing.T) {
	t.Setenv("DEBIAN_RELEASE", "trixie")
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	s := newSite(t)
	s.build()
	const bound = "127.0.0.1, ::1, 192.0.2.12, 2001:db8::12"
	s.typeCommand("host2", "echo 'listen = "+bound+"' >>/etc/dovecot/local.conf && postconf 'inet_interfaces = "+bound+"' && "+
		"systemctl restart dovecot postfix")
	copyPackage(t, packages+"/this", allHosts...)
	s.followInstallGuide()

	s.probe("host1", "before") // later probes look for this mail
	s.changeAddress("host2", "192.0.2.14", strings.NewReplacer())

	// Adapt the example to the first server, now that the second has moved.
	s.changeAddress("host1", "192.0.2.15", strings.NewReplacer("mbx1", "mbx2", "mbx2", "mbx1",
		"DB1 b", "DB1 a", "--copy b", "--copy a", "192.0.2.14", "192.0.2.15", "192.0.2.11", "192.0.2.14"))

	s.wipeWitness("192.0.2.16")
	s.replaceWitness(addressOf("host3"), "192.0.2.16")
	debianHosts(t, "", "kill", "host1")
	s.awaitActive("b")
	s.awaitLogin("host2")
	s.probe("host2", "failed-over")
}

// changeAddress gives the passive server a new address, and then switches users
// over to it. adapt is applied to the guide's commands.
func (s *site) changeAddress(host, addr string, adapt *strings.Replacer) {
	blocks := s.Section("Change a server's IP address")
	s.awaitHealthy()
	s.runBlock(host, adapt.Replace(blocks[0]))

	old := addressOf(host)
	s.assignAddress(host, addr)
	s.typeCommand(host, "sed -i 's/"+old+":/"+addr+":/' /etc/mailraft/mailraft.toml")
	if s.runScript(host, "postconf -h inet_interfaces") != "all" {
		s.typeCommand(host, "sed -i -E '/^(listen|inet_interfaces) /s/"+old+"/"+addr+"/' /etc/dovecot/local.conf /etc/postfix/main.cf")
		s.typeCommand(host, "systemctl restart dovecot postfix")
	}

	s.runBlock(host, adapt.Replace(blocks[1]))
	for _, server := range s.mailboxHosts() {
		s.awaitOnHost(server, "mailraft boundary members | grep -F "+addr+":")
	}
	s.typeCommand(otherServer(host), "! mailraft host connect") // the move hasn't been confirmed
	s.runBlock(host, adapt.Replace(blocks[2]))
	s.runBlock(host, adapt.Replace(blocks[3]))

	s.awaitInSync(copyOn(host))
	s.awaitHealthy()
	for _, server := range s.mailboxHosts() {
		s.typeCommand(server, `! grep -r '`+regexp.QuoteMeta(old)+`\b' /etc/mailraft /etc/postfix/*.cf /etc/dovecot/mailraft`)
	}
	s.probe(host, host+"-passive")

	s.typeCommand(host, "mailraft database activate DB1 --copy "+copyOn(host))
	s.awaitLogin(host)
	s.probe(host, host+"-active")
	s.awaitInSync(copyOn(otherServer(host)))
}

// wipeWitness turns host3 into a fresh machine at addr.
func (s *site) wipeWitness(addr string) {
	debianHosts(s.t, "", "wipe", "host3")
	debianHosts(s.t, "", "start", "host3")
	s.assignAddress("host3", addr)
	s.awaitOnHost("host1", "mailraft boundary members | grep host3 | grep -w down")
}

// replaceWitness follows "Replace a failed witness" in
// docs/pair/recovery.md after wipeWitness. The member's address changes
// from old to addr. joinOptions answer what the command would ask on a terminal.
func (s *site) replaceWitness(old, addr string, joinOptions ...string) {
	deb := s.runScript("host1", "base64 /root/mailraft_*.deb")
	debianHosts(s.t, deb, "run", "host3", "--", "sh", "-c", "base64 -d >/root/mailraft.deb && apt-get install -y /root/mailraft.deb")
	out := s.typeCommand("host1", "mailraft boundary token --replace host3")
	join := regexp.MustCompile(`mailraft boundary join \S+`).FindString(out)
	s.typeCommand("host3", join+" "+strings.Join(joinOptions, " "))
	s.awaitOnHost("host1", "mailraft boundary members | grep -F "+addr+": && mailraft check")

	for _, server := range s.mailboxHosts() {
		s.typeCommand(server, `mailraft host connect && ! grep -r '`+regexp.QuoteMeta(old)+`\b' /etc/mailraft/*.cfg /etc/mailraft/*.nft`)
	}
	s.awaitStandby()
}

// assignAddress replaces a host's original address, and updates every
// /etc/hosts in place of DNS.
func (s *site) assignAddress(host, addr string) {
	old := addressOf(host)
	s.typeCommand(host, "ip address delete "+old+"/24 dev host0 && ip address add "+addr+"/24 dev host0")
	for _, machine := range append([]string{"client"}, allHosts...) {
		s.writeFile(machine, "/etc/hosts", strings.ReplaceAll(s.runScript(machine, "cat /etc/hosts")+"\n", old+" ", addr+" "))
	}
}
