package configfile

import (
	"crypto/md5"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"mailraft/internal/system"
)

// testHost is a temporary root directory with fake programs.
type testHost struct {
	t        *testing.T
	output   map[string]string // keyed by command line
	failing  string            // start of the command lines that fail
	commands []string
}

func newTestHost(t *testing.T) *testHost {
	root, run, lookPath := system.Root, system.Run, system.LookPath
	t.Cleanup(func() { system.Root, system.Run, system.LookPath = root, run, lookPath })

	h := &testHost{t: t, output: map[string]string{}}
	system.Root, system.Run = t.TempDir(), h.run
	system.LookPath = func(name string) (string, error) { return name, nil }
	return h
}

func (h *testHost) run(cmd *exec.Cmd) error {
	line := strings.Join(cmd.Args, " ")
	h.commands = append(h.commands, line)

	switch {
	case h.failing != "" && strings.HasPrefix(line, h.failing):
		fmt.Fprint(cmd.Stderr, "syntax error near hunter2")
		return errors.New("exit status 1")
	case cmd.Args[0] == "postmap", cmd.Args[0] == "postalias":
		_, source, _ := strings.Cut(cmd.Args[1], ":")
		return os.WriteFile(source+".db", []byte("built by "+cmd.Args[0]), 0o600)
	}
	_, err := io.WriteString(cmd.Stdout, h.output[line])
	return err
}

func (h *testHost) must(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

func (h *testHost) write(name, text string) {
	h.t.Helper()
	h.must(os.MkdirAll(filepath.Dir(system.Path(name)), 0o750))
	h.must(os.WriteFile(system.Path(name), []byte(text), 0o640))
}

func (h *testHost) scan() Inventory {
	h.t.Helper()
	in, err := Scan(h.t.Context())
	h.must(err)
	return in
}

// dovecotSettings mixes Dovecot 2.3 and 2.4 syntax.
const dovecotSettings = `passdb {
  args = /srv/sql
  driver = sql
}
passdb {
  args = scheme=CRYPT username_format=%n /srv/auth/%Ld/users
  default_fields = a=b
  driver = passwd-file
}
userdb {
  args = /etc/passwd
  driver = passwd-file
}
passdb masters {
  passwd_file_path = /srv/auth/%{user | domain}/masters
}
plugin {
  imapsieve_mailbox1_before = file:/srv/learn.sieve
  sieve_before = /var/vmail/%n/panel.sieve
  sieve_before2 = /var/vmail/rules
}
sieve_script after {
  driver = file
  path = /srv/after
}
`

func TestScan(t *testing.T) {
	const key = "-----BEGIN PRIVATE KEY-----"
	tests := map[string]struct {
		text     string
		state    State
		isSecret bool
	}{
		"/etc/aliases":                  {text: "root: anna", state: Custom},
		"/etc/postfix/relay-backup":     {state: Custom},
		"/etc/postfix/users.cf":         {text: "user = a\npassword = b", state: Custom, isSecret: true},
		"/etc/postfix/pgsql.cf":         {text: "hosts = postgresql://a:b@localhost/mail", state: Custom, isSecret: true},
		"/etc/postfix/ldap.cf":          {text: "server_host = ldap://localhost:389/", state: Custom},
		"/etc/postfix/sasl/smtpd.conf":  {text: "sql_passwd: b", state: Custom, isSecret: true},
		"/etc/dovecot/dovecot.keytab":   {state: Custom, isSecret: true},
		"/srv/virtual":                  {state: Custom},
		"/srv/relay":                    {state: Custom, isSecret: true},
		"/srv/auth/example.org/users":   {state: Custom, isSecret: true},
		"/srv/auth/example.org/masters": {state: Custom, isSecret: true},
		"/etc/dovecot/unused":           {text: "anna:{PLAIN}a", state: Custom, isSecret: true},
		"/srv/learn.sieve":              {state: Custom},
		"/srv/after":                    {state: Custom},
		"/var/vmail/rules/all.sieve":    {state: Custom},
		"/var/lib/rspamd/dkim/ed25519":  {state: Custom, isSecret: true},
		"/var/lib/dkim/a.20240101.pem":  {text: key, state: Custom, isSecret: true},
		"/etc/opendkim.conf":            {text: "KeyFile /etc/ssl/signer\nPidFile /run/pid", state: Custom},
		"/etc/ssl/signer":               {text: key, state: Custom, isSecret: true},
		"/opt/added/file":               {state: Custom},
		"/etc/rspamd/edited.conf":       {text: "edited", state: Custom},
		"/etc/rspamd/rspamd.conf":       {text: "stock", state: PackageDefault},
		"/etc/postfix/smtpd.key":        {text: key, state: Certificate},
		"/etc/postfix/smtpd.cert":       {text: "-----BEGIN CERTIFICATE-----", state: Certificate},
		"/etc/dovecot/ecpubkey.pem":     {text: "-----BEGIN PUBLIC KEY-----", state: Certificate},
		"/opt/added/ecpubkey.pem":       {text: "-----BEGIN PUBLIC KEY-----", state: Custom, isSecret: true},
		"/etc/dovecot/dh.pem":           {text: "-----BEGIN DH PARAMETERS-----", state: Certificate},
	}
	ignored := strings.Fields(`/etc/postfix/main.cf /etc/postfix/master.cf.proto /etc/postfix/dynamicmaps.cf /etc/postfix/sni
		/etc/postfix/virtual.db /etc/postfix/virtual~ /etc/postfix/.virtual.swp /etc/postfix/aliases.2024.01.02.10.11.12
		/etc/postfix/blocklist-1 /etc/rspamd/local.d.bak/a.conf /etc/rspamd/a.conf.dpkg-old /etc/dovecot/conf.d/10-auth.conf
		/etc/dovecot/dovecot-sql.conf.ext /etc/dovecot/a.svbin /etc/dovecot/mailraft/mailraft.sieve /etc/passwd /srv/sql /run/pid
		/var/vmail/anna/panel.sieve /var/vmail/rules/example.org/anna.sieve /var/lib/mailraft-host/config-backups/a`)

	h := newTestHost(t)
	h.output["postconf -x"] = "virtual_alias_maps = pipemap:{proxy:hash:/srv/virtual}\ntls_server_sni_maps = hash:/etc/postfix/sni\n"
	h.output["postconf -Px"] = "relay/unix/smtp_sasl_password_maps = lmdb:/srv/relay\n"
	h.output["doveconf -n"] = dovecotSettings
	h.write(PathsFile, "# comment\n/opt/added/\n/var/lib/mailraft-host\n\n!/etc/postfix/blocklist-*\n")
	stock := md5.Sum([]byte("stock"))
	h.write("/var/lib/dpkg/status", fmt.Sprintf("Conffiles:\n /etc/rspamd/edited.conf %x\n /etc/rspamd/rspamd.conf %[1]x obsolete\n", stock))
	for name, tt := range tests {
		h.write(name, tt.text)
	}
	for _, name := range ignored {
		h.write(name, "")
	}

	in := h.scan()
	for name, tt := range tests {
		if got := in.Entry(name); got.State != tt.state || got.IsSecret != tt.isSecret {
			t.Errorf("%s: got %v, secret %t; want %v, secret %t", name, got.State, got.IsSecret, tt.state, tt.isSecret)
		}
		delete(in.Entries, name)
	}
	for name := range in.Entries {
		t.Errorf("%s should be ignored", name)
	}
}

func TestScanRejectsBadPatterns(t *testing.T) {
	h := newTestHost(t)
	for _, line := range []string{"etc/postfix", "/", "!", "/etc/["} {
		h.write(PathsFile, "\n"+line)
		if _, err := Scan(t.Context()); err == nil || !strings.Contains(err.Error(), "line 2") {
			t.Errorf("%q: got %v", line, err)
		}
	}
}

func TestExportRejectsUnsafeOrChangedFiles(t *testing.T) {
	h := newTestHost(t)
	for _, name := range []string{"/etc/shadow", "/etc/postfix/main.cf", "/etc/postfix/edited", "/var/lib/other/dkim/key"} {
		h.write(name, "same")
	}
	h.must(os.Symlink("main.cf", system.Path("/etc/postfix/link")))
	h.must(os.Symlink("other", system.Path("/var/lib/rspamd")))
	h.must(syscall.Mkfifo(system.Path("/etc/postfix/fifo"), 0o600))
	in := h.scan()
	h.write("/etc/postfix/edited", "changed")

	for name := range strings.FieldsSeq(`/etc/shadow /etc/postfix/../shadow /etc/postfix/main.cf /etc/postfix/edited
		/etc/postfix/link /etc/postfix/fifo /var/lib/rspamd/dkim/key`) {
		if _, err := in.Export(name, in.Entries["/etc/postfix/edited"].Digest); err == nil {
			t.Errorf("exported %s", name)
		}
	}
}

func TestDKIMFilesAreRecognized(t *testing.T) {
	h := newTestHost(t)
	h.write("/etc/opendkim.conf", "KeyTable /srv/keys\n")
	h.write("/srv/keys", "a example.org:mail:/srv/signer\n")
	want := map[string]bool{
		"/srv/signer": true, "/etc/rspamd/local.d/dkim_selectors.map": true, "/etc/rspamd/local.d/arc.conf": true,
		"/home/user-data/mail/dkim/mail.txt": true, "/etc/rspamd/local.d/options.inc": false, "/etc/postfix/virtual": false,
	}
	for name := range want {
		h.write(name, "text")
	}

	want["/etc/opendkim.conf"], want["/srv/keys"] = true, true
	for name, entry := range h.scan().Entries {
		if entry.IsDKIM != want[name] {
			t.Errorf("%s: IsDKIM is %t", name, entry.IsDKIM)
		}
	}
}

// Setup adds its rules to the site's global ACL file on Dovecot 2.3, and removes
// them on 2.4. A mixed pair must not be told to copy that difference.
func TestOurACLRulesAreNotADifference(t *testing.T) {
	const name, siteRules = "/etc/dovecot/global-acls", "* user=admin lr\n"
	const ours = "# BEGIN mailraft rules.\nExpunged -owner lrwstipekxa\n# END mailraft rules.\n"
	h := newTestHost(t)
	scan := func(text string) Entry {
		h.write(name, text)
		return h.scan().Entry(name)
	}

	if on23 := scan(ours + siteRules); on23.Digest != scan(siteRules).Digest || !on23.HasOurRules {
		t.Errorf("our rules count as a difference, or would be overwritten: %+v", on23)
	}
	if scan(ours+siteRules).Digest == scan(ours+"* user=ben lr\n").Digest {
		t.Error("the site's own rules aren't compared")
	}
	if created := scan(ours + "# Created by mailraft. You can add your own rules.\n"); created.State == Custom {
		t.Error("a file that we created counts as the site's")
	}
}
