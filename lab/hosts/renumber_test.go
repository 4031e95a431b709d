//go:build e2e

package hosts

import (
	"regexp"
	"strings"
	"testing"
)

// This test follows "Change a server's IP address" in
// docs/operations/routine-tasks.md for each server in turn. They differ in
// that only the first one runs the replication service.
func TestSiteChangesAddressesOnDebian13(t *testing.T) {
	runOnSite(t, "trixie", func(s *site) {
		s.changeAddress("host2", "192.0.2.14", strings.NewReplacer())

		// Adapt the example to the first server, now that the second has moved.
		s.changeAddress("host1", "192.0.2.15", strings.NewReplacer("mbx1", "mbx2", "mbx2", "mbx1",
			"DB1 b", "DB1 a", "--copy b", "--copy a", "192.0.2.14", "192.0.2.15", "192.0.2.11", "192.0.2.14"))
	})
}

// changeAddress gives the passive server a new address, and then switches users
// over to it. adapt is applied to the guide's commands.
func (s *site) changeAddress(host, addr string, adapt *strings.Replacer) {
	blocks := s.Section("Change a server's IP address")
	s.awaitHealthy()
	s.runBlock(host, adapt.Replace(blocks[0]))

	old := addressOf(host)
	s.typeCommand(host, "ip address delete "+old+"/24 dev host0 && ip address add "+addr+"/24 dev host0")
	s.typeCommand(host, "sed -i 's/"+old+":/"+addr+":/' /etc/mailraft/mailraft.toml")
	for _, machine := range append([]string{"client"}, allHosts...) { // stands in for DNS
		s.writeFile(machine, "/etc/hosts", strings.ReplaceAll(s.runScript(machine, "cat /etc/hosts")+"\n", old+" ", addr+" "))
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
