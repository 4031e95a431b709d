package drift

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// site holds the settings that a test adds to one server. In all of them, SELF
// and PEER expand to the short hostnames, OWNIP and PEERIP to the hosts'
// addresses, and DIR to a per-server directory.
type site struct {
	main, master, dovecot, users string
	certified                    []string // additional names in the certificate
	issuer                       string   // empty for a self-signed certificate
}

const usualMain = `compatibility_level = 3.6
myhostname = SELF.example.org
myorigin = DIR/mailname
mydestination = $myhostname, SELF, localhost.localdomain, , localhost
smtpd_banner = SELF.example.org ESMTP
inet_interfaces = 127.0.0.1, OWNIP
mynetworks = 127.0.0.0/8 OWNIP/32 PEERIP
smtpd_tls_cert_file = DIR/cert.pem
virtual_transport = mailraft:[127.0.0.1]:2525, [PEERIP]:2525
`

const usualMaster = `smtp inet n - y - - smtpd
OWNIP:2526 inet n - y - - smtpd -o myhostname=SELF.example.org
mailraft unix - - n - - smtp -o myhostname=postfix.localhost
`

const usualDovecot = `# 2.3.19.1 (9b53102964): /etc/dovecot/dovecot.conf
# OS: Linux 6.1.0-SELF x86_64 Debian 12.11
# Hostname: SELF.lan
haproxy_trusted_networks = 127.0.0.1 ::1 OWNIP PEERIP
listen = OWNIP, 127.0.0.1
passdb {
  driver = pam
}
ssl_cert = <DIR/cert.pem
ssl_key = # hidden, use -P to show it
local_name SELF.example.org {
  ssl_cert = </etc/letsencrypt/live/SELF.example.org/fullchain.pem
}
`

const usualUsers = `userdb: anna@example.org
  home      : /var/vmail/anna
  quota_rule: *:storage=1G

userdb lookup: user gone@example.org doesn't exist
`

// takeInventory returns the inventory of server 1 or 2, using the real postconf
// to read the Postfix settings.
func (s site) takeInventory(t *testing.T, number int) *Inventory {
	t.Helper()
	if testing.Short() {
		t.Skip("runs Postfix programs many times")
	}
	if _, err := exec.LookPath("postconf"); err != nil {
		t.Skip("Postfix is not installed") // "go test ./..." must work with Go alone; .ci/run installs Postfix
	}

	names, addresses := []string{"mail", "mbx2"}, []string{"192.0.2.1", "192.0.2.12"}
	own, peer, dir := number-1, 2-number, t.TempDir()
	expand := strings.NewReplacer("SELF", names[own], "PEERIP", addresses[peer], "PEER", names[peer], "OWNIP", addresses[own], "DIR", dir)

	for name, text := range map[string]string{
		"main.cf": usualMain + s.main, "master.cf": usualMaster + s.master, "mailname": "SELF.example.org\n",
	} {
		writeFile(t, filepath.Join(dir, name), expand.Replace(text))
	}
	certified := append([]string{names[own] + ".example.org", names[own] + ".lan", fmt.Sprint("image", number)}, s.certified...)
	writeFile(t, filepath.Join(dir, "cert.pem"), makeCertificate(t, s.issuer, certified))
	t.Setenv("MAIL_CONFIG", dir)

	in := &Inventory{Items: map[string]Item{}, Addresses: []string{addresses[own]}}
	in.addUsers(usualUsers + s.users)
	if err := in.readPostfix(t.Context()); err != nil {
		t.Fatal(err)
	}
	in.addDovecot(expand.Replace(usualDovecot + s.dovecot))
	return in
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	_ = os.Chtimes(path, time.Time{}, time.Unix(1, 0)) // Postfix waits several seconds before reading a new file
}

func makeCertificate(t *testing.T, issuer string, names []string) string {
	t.Helper()
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{DNSNames: names}
	der, err := x509.CreateCertificate(rand.Reader, template, &x509.Certificate{Subject: pkix.Name{CommonName: issuer}}, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

// compareSites returns a line for each difference.
func compareSites(t *testing.T, first, second site) (lines []string) {
	t.Helper()
	for _, d := range diffInventories(first.takeInventory(t, 1), second.takeInventory(t, 2), false) {
		lines = append(lines, d.Name+" | "+d.Own+" | "+d.Other)
	}
	return lines
}

func TestHostSpecificSettingsAreIgnored(t *testing.T) {
	first := site{
		main: "message_size_limit = 10240000\nproxy_interfaces = 198.51.100.1\nrelay_domains = a.example, b.example\n" +
			"smtpd_helo_restrictions = permit_mynetworks,reject_invalid_helo_hostname\nsmtp_helo_name = $myhostname\n",
		dovecot:   "protocols = \" imap lmtp\"\nmail_privileged_group = mail\n",
		users:     "userdb: bert\n  quota_over_flag: yes\n",
		certified: []string{"imap.example.org", "*.example.com", "imap.example.com"},
	}
	second := site{
		main: "proxy_interfaces = 203.0.113.7\nrelay_domains = b.example a.example\nmynetworks = OWNIP, 127.0.0.0/8\n" +
			"smtpd_helo_restrictions = permit_mynetworks,\n  reject_invalid_helo_hostname\nsmtp_helo_name = SELF.example.org\n",
		dovecot: "protocols = lmtp imap\nmail_privileged_group = mail\ndoveadm_password = # hidden, use -P to show it\n" +
			"service mailraft-imap {\n  inet_listener mailraft {\n    port = 12346\n  }\n  process_limit = 10\n}\n" +
			"protocol imap {\n  imap_capability = IMAP4rev1 CONDSTORE\n}\n",
		users:     "userdb: bert\n",
		certified: []string{"*.example.com", "IMAP.example.org"},
	}

	if got := compareSites(t, first, second); len(got) > 0 {
		t.Errorf("got differences between identical servers:\n%s", strings.Join(got, "\n"))
	}
}

func TestEachRealDifferenceIsFoundOnce(t *testing.T) {
	first := site{
		main: "message_size_limit = 52428800\nmynetworks = 127.0.0.0/8 OWNIP 192.0.2.100\n" +
			"smtpd_sender_restrictions = permit_mynetworks reject\n",
		master: "submission inet n - y - - smtpd -o smtpd_sasl_auth_enable=yes\n" +
			"smtps inet n - y - - smtpd -o { smtpd_client_restrictions = permit_sasl_authenticated, reject }\n",
		dovecot: "passdb {\n  driver = sql\n}\nquota user {\n}\nuserdb sql {\n  use_worker = yes\n}\nuserdb ldap {\n  use_worker = yes\n}\n",
		users: "userdb: bert\n  quota_storage_size: 1G\n\nuserdb: carl\n  quota_rule: *:storage=1G\n\n" +
			"userdb: dora\n  quota_rule: *:storage=1G\n",
		certified: []string{"imap.example.org"},
	}
	second := site{
		main:    "smtpd_sender_restrictions = reject permit_mynetworks\n",
		master:  "smtps inet n - n - - smtpd -o smtpd_client_restrictions=permit\n",
		dovecot: "passdb {\n  driver = ldap\n}\nuserdb ldap {\n  use_worker = yes\n}\nuserdb sql {\n  use_worker = yes\n}\n",
		users:   "userdb: bert\n  quota_storage_size: 2G\n\nuserdb lookup: user dora doesn't exist\n",
	}

	want := []string{
		"Dovecot passdb 2/driver | sql | ldap",
		"Dovecot quota user | present | (none)",
		"Dovecot userdb order | sql ldap | ldap sql",
		"Postfix message_size_limit | 52428800 | 10240000",
		"Postfix mynetworks | 127.0.0.0/8 192.0.2.1 192.0.2.100 | 127.0.0.0/8 192.0.2.12/32 192.0.2.1",
		"Postfix service smtps/inet | n - y - - smtpd | n - n - - smtpd",
		"Postfix service submission/inet | n - y - - smtpd | (none)",
		"Postfix smtpd_sender_restrictions | permit_mynetworks reject | reject permit_mynetworks",
		"Postfix smtps/inet/smtpd_client_restrictions | permit_sasl_authenticated reject | permit",
		"certificate name imap.example.org in Dovecot | present | (none)",
		"certificate name imap.example.org in Postfix | present | (none)",
		"quota for bert | 1G | 2G",
		"user carl | present | (none)",
		"user dora | present | disabled",
	}
	if got := compareSites(t, first, second); !slices.Equal(got, want) {
		t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// HAProxy passes TLS through to the active Dovecot, so if the certificates share
// no name, clients reject one of the servers.
func TestDovecotCertificatesMustShareAName(t *testing.T) {
	issued := func(names ...string) site { return site{issuer: "CA", certified: names} }
	for name, tt := range map[string]struct {
		first, second site
		wantDifferent bool
	}{
		"only their hostnames":   {first: issued(), second: issued(), wantDifferent: true},
		"one is self-signed":     {first: issued(), wantDifferent: true},
		"both are self-signed":   {},
		"the first one's name":   {first: issued(), second: issued("mail.example.org")},
		"a name for the clients": {first: issued("imap.example.org"), second: issued("imap.example.org")},
	} {
		got := compareSites(t, tt.first, tt.second)
		if slices.Contains(got, "certificate name mail.example.org in Dovecot | present | (none)") != tt.wantDifferent || !tt.wantDifferent && got != nil {
			t.Errorf("%s: got %q", name, got)
		}
	}
}

func TestDifferencesShowNoSecret(t *testing.T) {
	withSecrets := site{
		main: `smtp_sasl_password_maps = static:relay:4711
lmtp_sasl_password_maps = inline:{ relay.example = 4711 }
canonical_maps = static:{ a 4711 }
word = 4711
sender_bcc_maps = hash:/etc/postfix/$word mongodb://u:4711@db/x
smtpd_client_restrictions = reject_rbl_client k4711.zen.dq.spamhaus.net=127.0.0.2, reject_rhsbl_sender k4711.dbl.example
postscreen_dnsbl_sites = k4711.zen.dq.spamhaus.net*2
mailbox_command = /usr/bin/deliver -p 4711
import_environment = TOKEN=4711
`,
		master: "hook unix - n n - - pipe user=nobody argv=/usr/bin/hook --token 4711\n",
		dovecot: `imapc_password = 4711
mail_location = imapc:http://u:4711@host/
plugin {
  push_notification_driver = ox:url=http://u:4711@host/
  fts_solr = url=http://u:4711@host/
  site_word = w4711
}
userdb {
  args = password=4711
}
passdb static {
  fields {
    pin = 4711
  }
}
pgsql "host=db password=4711" {
  port = 5432
}
mysql u:4711@db {
}
service hook {
  executable = script /usr/bin/hook 4711
}
`,
		users: "userdb: anna@example.org\n  quota_rule2: redis:password=4711\n",
	}

	got := compareSites(t, withSecrets, site{})
	if text := strings.Join(got, "\n"); strings.Contains(text, "4711") || len(got) != 22 {
		t.Errorf("want 22 differences without the secret, got %d:\n%s", len(got), text)
	}
}

func TestHarmlessValuesAreShown(t *testing.T) {
	first := site{main: "append_dot_mydomain = yes\nmynetworks_style = host\nsmtpd_timeout = 60s\nsmtpd_tls_protocols = >=TLSv1.2\n"}
	second := site{main: "smtpd_tls_protocols = >=TLSv1\n"}

	want := []string{
		"Postfix append_dot_mydomain | yes | no",
		"Postfix smtpd_timeout | 60s | ${stress?{10}:{300}}s",
		"Postfix smtpd_tls_protocols | >=TLSv1.2 | >=TLSv1",
	}
	if got := compareSites(t, first, second); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestLongListsShowWhereTheyDiffer(t *testing.T) {
	const before, after = "permit_mynetworks permit_sasl_authenticated ", "reject_unauth_destination permit"
	a, b := dropCommonWords(before+"reject_unlisted_sender "+after, before+after)

	wantA := "… permit_sasl_authenticated reject_unlisted_sender reject_unauth_destination …"
	wantB := "… permit_sasl_authenticated reject_unauth_destination …"
	if a != wantA || b != wantB {
		t.Errorf("got %q and %q", a, b)
	}
}
