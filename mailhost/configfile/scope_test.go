package configfile

import (
	"slices"
	"testing"
)

func TestScanFindsReferencedFiles(t *testing.T) {
	h := newTestHost(t)
	h.output["postconf -x"] = `mydestination = /etc/mailname,/etc/mail/local-host-names
mynetworks = 127.0.0.0/8 [::1]/128 !/srv/guests
relay_domains = hash:/etc/postfix/relay.backup
smtpd_tls_CApath = /srv/ca
virtual_mailbox_domains = /var/vmail/domains
`
	h.output["doveconf -n"] = `passwd_file_path = /etc/dovecot/passwd.db
passwd_file_path = /etc/dovecot/users.conf
passwd_file_path = /srv/.users
passwd_file_path = /srv/auth/%d/passwd.db
passwd_file_path = /srv/domains/%d
passwd_file_path = /srv/.private/%d
passwd_file_path = /srv/users/%d.db
passwd_file_path = /etc/dovecot/%d.conf
passwd_file_path = /etc/shadow
passwd_file_path = /srv/excluded.db
`
	h.write(PathsFile, "!/srv/excluded.db\n/srv/live.sqlite")
	h.write("/etc/opendkim.conf", "KeyTable refile:/etc/mail/keytable")
	h.write("/etc/mail/keytable", "a a.example:mail:/etc/postfix/signer\n#b b.example:mail:/srv/retired\nc %:mail:/srv/keys/%/mail\n")
	h.write("/etc/rspamd/local.d/arc.conf", `path = "${DBDIR}/arc/$domain.$selector.key";`)
	h.write("/etc/rspamd/override.d/dkim_signing.conf", `# path = "/srv/retired";
selector_map = "/srv/selectors";
domain { a.example { selectors [{ path: "/srv/rsa" }, { path = '/srv/ed25519'; }] } }`)

	lists := []string{"/etc/mail/local-host-names", "/srv/guests", "/etc/postfix/relay.backup", "/var/vmail/domains", "/srv/selectors"}
	secrets := []string{
		"/etc/dovecot/passwd.db", "/etc/dovecot/users.conf", "/srv/.users", "/etc/postfix/signer", "/srv/keys/c.example/mail",
		"/var/lib/rspamd/arc/a.example.arc.key", "/srv/rsa", "/srv/ed25519", "/srv/auth/a.example/passwd.db",
		"/srv/.private/a.example", "/srv/users/a.example.db",
	}
	ignored := []string{
		"/etc/mailname", "/8", "/srv/ca", "/etc/shadow", "/srv/excluded.db", "/srv/live.sqlite", "/srv/retired",
		"/srv/domains/a.example.bak", "/etc/dovecot/local.conf", "/srv/auth/a.example.bak/passwd.db", "/srv/auth/.old/passwd.db",
		"/srv/.private/a.example.bak", "/srv/.private/a.example.db", "/srv/users/.a.example.db",
	}
	for _, name := range slices.Concat(lists, secrets, ignored) {
		h.write(name, "")
	}
	h.write("/etc/postfix/signer", "-----BEGIN PRIVATE KEY-----")

	in := h.scan()
	for _, name := range slices.Concat(lists, secrets) {
		if got := in.Entry(name); got.State != Custom || got.IsSecret != slices.Contains(secrets, name) {
			t.Errorf("%s: got %v, secret %t", name, got.State, got.IsSecret)
		}
	}
	for _, name := range ignored {
		if in.Covers(name) {
			t.Errorf("%s should be ignored", name)
		}
	}
}

func TestSharedMapKeepsItsType(t *testing.T) {
	h := newTestHost(t)
	h.output["postconf -x"] = "relay_domains = hash:/srv/domains\nsmtpd_sender_restrictions = check_sender_access texthash:/srv/domains\n"
	h.write("/etc/opendkim.conf", "Domain file:/srv/domains")

	if got, want := h.scan().Included["/srv/domains"], (Usage{MapType: "hash", IsDKIM: true}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
