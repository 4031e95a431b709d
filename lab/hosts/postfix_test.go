//go:build e2e

package hosts

import (
	"errors"
	"fmt"
	"strings"

	"mailraft/lab/internal/page"
)

// oldConfig sets up the Postfix that mailraft replaces.
const oldConfig = `postconf -e 'mydestination = localhost' 'relay_domains = example.org' 'mynetworks = 127.0.0.0/8 192.0.2.1/32' \
	'relay_recipient_maps = hash:/etc/postfix/relay_recipients' 'virtual_alias_maps = hash:/etc/postfix/virtual' \
	'transport_maps = inline:{example.org=lmtp:[mbx1.example.org]:24}' 'relayhost = [relay.example.net]:587'
postmap /etc/postfix/relay_recipients /etc/postfix/virtual
newaliases
systemctl restart postfix`

// moveFromPostfix follows docs/queue/from-postfix.md. Postfix
// starts out with queued mail, because neither Dovecot nor the relay is
// responding.
func moveFromPostfix(a *administrator, m *mailboxes) {
	a.t.Helper()
	p := page.Read(a.t, "queue/from-postfix")
	tables := map[string]string{
		"/etc/postfix/relay_recipients": "anna@example.org OK\nbert@example.org OK\n",
		"/etc/postfix/virtual":          "sales@example.org anna@example.org, bert@example.org\n",
		"/etc/aliases":                  "postmaster: anna\n",
	}
	for path, text := range tables {
		a.writeFile(oldPostfix, path, text)
		a.writeFile("host1", path, text)
	}
	a.typeCommand(oldPostfix, oldConfig)
	a.typeCommand(mbx1, "systemctl stop dovecot")
	a.sendThroughPostfix("anna@example.org")
	a.sendThroughPostfix("cy@elsewhere.example")
	for _, to := range []string{"anna@example.org", "cy@elsewhere.example"} {
		retry(a.t, func() error {
			if list := a.listOldQueue(); !strings.Contains(strings.Join(strings.Fields(list), " "), "Connection refused) "+to) {
				return fmt.Errorf("Postfix did not try to deliver to %s:\n%s", to, list)
			}
			return nil
		})
	}
	a.typeCommand(mbx1, "systemctl start dovecot")

	a.typeCommand("host1", "mailraft directory domain remove example.org --force") // both pages add it
	a.runBlock("host1", p.Section("Add the domain and its recipients")[0])
	for _, block := range p.Section("Migrate one domain") {
		a.runBlock(oldPostfix, block)
	}
	m.awaitMail(mbx1, "anna", 1)
	a.allowRelaying(p.Block("relay-networks"))
	a.runBlock("host1", page.Read(a.t, "queue/install").Section("Before you receive real mail")[0])
	a.runBlock(oldPostfix, p.Section("Complete the migration")[0])
	retry(a.t, func() error {
		if list := a.listOldQueue(); !strings.Contains(list, "Mail queue is empty") {
			return errors.New(list)
		}
		return nil
	})
	if list := a.typeCommand("host1", "mailraft message list --recipient cy@elsewhere.example"); !strings.Contains(list, "\n1 message") {
		a.t.Errorf("mailraft did not take over the mail for another domain:\n%s", list)
	}

	a.typeCommand(oldPostfix, "postconf -e master_service_disable=inet && systemctl restart postfix")
	a.typeCommand(oldPostfix, "! ss -Hltn | grep ':25 ' && echo 'Subject: cron' | sendmail -f you@example.net bert@example.org")
	m.awaitMail(mbx1, "bert", 1)

	a.runBlock(oldPostfix, p.Section("Roll back to Postfix")[0])
	a.sendThroughPostfix("anna@example.org")
	m.awaitMail(mbx1, "anna", 2)
	a.filterWithPostfix(p, m)
	p.CheckComplete("")
}

// filterWithPostfix keeps Postfix in front of mailraft.
func (a *administrator) filterWithPostfix(p *page.Page, m *mailboxes) {
	a.t.Helper()
	a.typeCommand(oldPostfix, "postconf -e 'mynetworks = 127.0.0.0/8'") // otherwise, the client may send to any address
	a.runBlock(oldPostfix, p.Section("Keep Postfix in front as a filter")[0])
	if out, err := tryDebianHosts("", "run", "client", "--", "swaks", "--server", "192.0.2.9", "--from", "you@example.net", "--to", "nobody@example.org"); err == nil || !strings.Contains(out, "550 5.1.1") {
		a.t.Errorf("Postfix accepted mail to an unknown recipient: %v\n%s", err, out)
	}
	a.sendThroughPostfix("anna@example.org")
	m.awaitMail(mbx1, "anna", 3)
}

func (a *administrator) sendThroughPostfix(to string) {
	a.t.Helper()
	a.typeCommand("client", "swaks --server 192.0.2.9 --from you@example.net --to "+to)
}

func (a *administrator) listOldQueue() string {
	a.t.Helper()
	return debianHosts(a.t, "", "run", oldPostfix, "--", "postqueue", "-p")
}

// allowRelaying replaces each member's listener with the one from the guide.
func (a *administrator) allowRelaying(listener string) {
	a.t.Helper()
	const path = "/etc/mailraft/mailraft.toml"
	for i, host := range allHosts {
		config := debianHosts(a.t, "", "run", host, "--", "cat", path)
		before, after, ok := strings.Cut(config, "listen = \":25\"\n")
		if !ok {
			a.t.Fatalf("the [smtp] listener on %s differs from the packaged one:\n%s", host, config)
		}
		own := strings.ReplaceAll(listener, "192.0.2.11", fmt.Sprintf("192.0.2.%d", 11+i))
		a.writeFile(host, path, before+after+"\n"+own)
		a.typeCommand(host, "systemctl reload mailraft")
	}
}
