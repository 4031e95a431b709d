package dovecot

import (
	"os"
	"strings"
	"testing"
	"time"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/hosttest"
)

const version24 = "dovecot_config_version = 2.4.0; "

// parseLines parses doveconf output whose lines are separated by "; ".
func parseLines(lines string) settings { return parseSettings(strings.ReplaceAll(lines, "; ", "\n")) }

// The expected plugins are those that Dovecot 2.3.19 and 2.4.1 load with mail_debug.
func TestPluginsOfAProtocol(t *testing.T) {
	const own, negated = "protocol doveadm {; mail_plugins = quota; }; ", "protocol !pop3 {; mail_plugins = notify; }; "
	for lines, want := range map[string]string{
		"mail_plugins = zlib,notify":                                  "zlib notify",
		"mail_plugins = zlib; protocol doveadm {; mail_plugins =; }":  "",
		"mail_plugins = zlib; protocol !doveadm {; mail_plugins =; }": "zlib",
		own + negated:             "quota",
		negated + own:             "notify",
		version24 + own + negated: "notify",
		version24 + negated + own: "quota",
		version24 + "mail_plugins {; mail_compress = yes; }; " + own:                                         "quota",
		version24 + "mail_plugins = acl quota; protocol doveadm {; mail_plugins {; acl = no; }; }":           "quota",
		version24 + "mail_plugins = acl; " + negated + "protocol doveadm {; mail_plugins {; fts = yes; }; }": "fts notify",
	} {
		if got := strings.Join(parseLines(lines).plugins("doveadm"), " "); got != want {
			t.Errorf("%s: doveadm loads %q, want %q", lines, got, want)
		}
	}
}

func TestSharedQuotaRootsAreFound(t *testing.T) {
	for root, want := range map[string]string{
		"dict:Domain:%d:proxy::quota":              "quota2",
		"dict:Team:%{userdb:team}:proxy::quota":    "quota2",
		"dict:Site:everyone:proxy::quota":          "quota2",
		"dict:User quota::proxy::quota":            "",
		"dict:User:%Lu:proxy::quota":               "",
		"dict:User:%{username}@%d:proxy::quota":    "",
		"dict:User::noenforcing:file:/srv/%d/%n/q": "",
		"maildir:User:ns=:":                        "",
	} {
		all := parseLines("plugin {; quota = count:User; quota2 = " + root + "; }")
		if got := strings.Join(all.findSharedQuotaRoots(), " "); got != want {
			t.Errorf("%s: got %q, want %q", root, got, want)
		}
	}
}

func TestDoveadmNeedsAnACLBackend(t *testing.T) {
	for lines, want := range map[string]bool{
		"mail_plugins = acl; plugin {; acl = vfile; }":                     true,
		"mail_plugins = acl":                                               false,
		"mail_plugins = acl; protocol imap {; plugin {; acl = vfile; }; }": false,
		"protocol imap {; mail_plugins = acl; }; plugin {; acl = vfile; }": false,

		version24 + "mail_plugins = acl; acl_driver = vfile":                        true,
		version24 + "mail_plugins = acl; namespace inbox {; acl_driver = vfile; }":  true,
		version24 + "mail_plugins = acl; namespace shared {; acl_driver = vfile; }": false,
	} {
		if got := parseLines(lines).enablesACLs("doveadm", "namespace inbox"); got != want {
			t.Errorf("%s: got %t, want %t", lines, got, want)
		}
	}
}

func TestStoragePluginsMustMatch(t *testing.T) {
	for lines, want := range map[string]string{
		"mail_plugins = zlib mail_crypt":                                "",
		"mail_plugins = zlib; protocol lmtp {; mail_plugins = sieve; }": "",
		"protocol !pop3 {; mail_plugins = zlib; }":                      "",
		"mail_plugins = zlib; local ::1 {; mail_plugins = zlib fts; }":  "",

		"protocol lmtp {; mail_plugins = zlib; }":                           "lmtp loads the zlib plugin but doveadm",
		"protocol !doveadm {; mail_plugins = mail_crypt; }":                 "imap loads the mail_crypt plugin but doveadm",
		"remote 192.0.2.0/24 {; protocol imap {; mail_plugins = zlib; }; }": "imap loads the zlib plugin but doveadm",
		"mail_plugins = zlib; remote 127.0.0.1 {; mail_plugins = quota; }":  "imap loads the zlib plugin but doveadm",
		"protocol doveadm {; mail_plugins = zlib; }":                        "doveadm loads the zlib plugin but imap",

		version24 + "mail_plugins = mail_compress; protocol doveadm {; mail_plugins {; mail_compress = no; }; }": "imap loads",
	} {
		err := parseLines("protocols = imap; " + lines).checkStoragePlugins()
		if (err == nil) != (want == "") || err != nil && !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", lines, err, want)
		}
	}

	// Replication would also compress the mail that LMTP had stored as it was.
	err := parseLines("protocols = imap pop3; protocol !pop3 {; mail_plugins = zlib; }").checkStoragePlugins()
	if err == nil || !strings.HasPrefix(err.Error(), "doveadm loads the zlib plugin but pop3") {
		t.Errorf("POP3 without the plugin: got %v, want a mismatch error", err)
	}
}

func TestPluginMonitorRunsDoveconfOnlyAfterAChange(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	m := PluginMonitor{Server: doveadm.Server{Config: hosttest.DovecotConfig}}
	expect := func(situation string, wantMismatch bool) {
		t.Helper()
		if r, err := m.Check(t.Context()); err != nil || (r.Mismatch != "") != wantMismatch {
			t.Errorf("%s: got %+v, %v", situation, r, err)
		}
	}
	expect("at first", false)

	h.Outputs["doveconf -aP"] += "protocol imap {\nmail_plugins = zlib\n}\n"
	expect("no file has changed", false)
	h.WriteFile("/etc/dovecot/local.conf", "")
	expect("an included file has changed", true)

	h.Outputs["doveconf -aP"] = "exit status 89\n"
	h.Must(os.Chtimes(system.Path(hosttest.DovecotConfig), time.Time{}, time.Unix(1, 0)))
	if r, err := m.Check(t.Context()); err == nil {
		t.Errorf("got %+v although doveconf failed, want an error", r)
	}
}
