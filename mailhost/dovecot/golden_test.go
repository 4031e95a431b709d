package dovecot

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/hosttest"
)

// planPair plans the setup of one server in a pair behind HAProxy.
func planPair(t *testing.T, h *hosttest.Host) (*Plan, error) {
	s, err := NewSetup(t.Context(), doveadm.Server{})
	h.Must(err)
	s.DoveadmPort, s.Secret, s.Proxies = 12345, "the secret of the pair", []string{"127.0.0.1", hosttest.Addr}
	s.Moved, err = s.ListUserPorts(t.Context())

	plan, failures := s.Plan(t.Context())
	return plan, errors.Join(err, failures, s.CheckPublicFolders(), s.CheckDeliveredTo())
}

func TestGoldenPlans(t *testing.T) {
	hosttest.CompareSites(t, "plans", func(t *testing.T, h *hosttest.Host) (string, error) {
		before := h.DescribeFiles("/etc")
		plan, err := planPair(t, h)
		if err != nil {
			return "", err
		}

		h.Must(plan.CheckExpungedUnused(t.Context()))
		h.Must(plan.Apply(t.Context()))
		h.Must(CheckSetup(t.Context(), doveadm.Server{}))
		result := h.DescribeFiles("/etc") + "== notes\n" + strings.Join(append(plan.Notes, ""), "\n")

		again, err := plan.setup.Plan(t.Context())
		h.Must(err)
		for _, f := range again.Files {
			t.Errorf("a second setup changes %s", f.Path)
		}

		h.Must(plan.setup.Remove())
		if left := hosttest.Diff(before, h.DescribeFiles("/etc")); left != "" {
			t.Errorf("Remove left changes behind:\n%s", left)
		}
		return result, nil
	})
}

func TestGoldenRejections(t *testing.T) {
	const settings, fields = "doveconf -aP", "doveadm -f tab user -- anna@example.org"
	var all string
	for _, c := range []struct{ site, command, lines string }{
		{"dovecot-2.3", settings, "plugin {; mail_replica = tcp:mbx2; }; doveadm_port = 12345"},
		{"dovecot-2.3", settings, "plugin {; lazy_expunge = Trash; }"},
		{"dovecot-2.3", settings, "plugin {; sieve_execute_socket_dir = ~/bin; }"},
		{"dovecot-2.3", settings, "protocol !imap {; plugin {; sieve_before = /etc/spam.sieve; acl = vfile; }; }"},
		{"dovecot-2.3", settings, "namespace old {; prefix = mail/; }"},
		{"dovecot-2.3", settings, "namespace inbox {; prefix = Mail/; }"},
		{"dovecot-2.3", settings, "userdb {; driver = static; }"},
		{"dovecot-2.3", settings, "mail_full_filesystem_access = yes; lmtp_hdr_delivery_address = none"},
		{"dovecot-2.3", fields, "sieve_before\t/etc/spam.sieve; acl\tvfile"},
		{"dovecot-2.4", settings, "namespace archive {; prefix = Archive/; mail_path = /srv/archive; }"},
		{"dovecot-2.4", settings, "namespace news {; type = public; prefix = News/; }"},
		{"dovecot-2.4", settings, "acl anyone {; rights = lr; }"},
		{"dovecot-2.4", fields, "quota/User/storage_size\t1G"},
		{"dovecot-2.3", settings, "plugin {; quota = dirsize:User; }"},
		{"dovecot-2.3", settings, "protocol imap {; mail_plugins = mail_crypt; }; plugin {; mail_crypt_curve = secp521r1; }"},
		{"dovecot-2.4", settings, "mail_plugins {; mail_crypt = yes; }; crypt_user_key_curve = secp521r1"},
		{"dovecot-2.3", settings, "protocol imap {; mail_plugins = zlib; }; protocol lda {; mail_plugins = zlib; }"},
		{"dovecot-2.3", settings, "protocol lda {; mail_plugins = mail_crypt; }"},
		{"dovecot-2.4", settings, "protocol imap {; mail_plugins {; mail_compress = yes; }; }"},
		{"dovecot-2.3", settings, "protocol !doveadm {; mail_plugins = notify mail_log; }"},
		{"dovecot-2.3", settings, "remote 192.0.2.0/24 {; mail_plugins = quota notify; }"},
		{"dovecot-2.4", settings, "protocol !doveadm {; mail_plugins = notify; }"},
		{"dovecot-2.4", settings, "protocol !doveadm {; mail_plugins {; notify = yes; }; }"}, // only adds a plugin
		{"dovecot-2.3", settings, "mail_location = maildir:~/:LAYOUT=fs"},
		{"dovecot-2.3", settings, "mail_location = maildir:~/mail:LAYOUT=fs"},
		{"ISPmail", settings, "plugin {; imapsieve_mailbox3_name = Expunged; }"},
		{"ISPmail", settings, "remote 192.0.2.0/24 {; plugin {; imapsieve_mailbox3_name = *; }; }"},
		{"ISPmail", fields, "imapsieve_mailbox3_name\t*"},
		{"Mail-in-a-Box", fields, "antispam_trash\tBin"},
		{"iRedMail", settings, "namespace shared {; hidden = yes; }"},
		{"iRedMail", settings, "plugin {; acl = vfile:/etc/acl/%d; }"},
		{"Modoboa", settings, "service postlogin {; chroot = empty; }"},
	} {
		h := hosttest.New(t, c.site)
		h.Outputs[c.command] = strings.ReplaceAll(c.lines, "; ", "\n") + "\n" + h.Outputs[c.command] // the first value counts
		_, err := planPair(t, h)
		all += fmt.Sprintf("==== %s with %s\n%v\n", c.site, c.lines, err)
	}
	hosttest.Compare(t, "refusals", all)
}

func TestDirectoryWithTheSocketOfAnotherProgramIsKept(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	h.Outputs["doveconf -aP"] = "plugin {\nsieve_execute_socket_dir = filters\n}\n" + h.Outputs["doveconf -aP"]
	h.WriteFile(strings.TrimSpace(h.Outputs["doveconf -hPx base_dir"])+"/filters/spam", "")
	plan, err := planPair(t, h)
	h.Must(err)
	h.Must(plan.Apply(t.Context()))

	if settings := h.DescribeFiles("/etc"); !strings.Contains(settings, "sieve_execute_socket_dir = filters") {
		t.Errorf("the site's socket directory was not kept:\n%s", settings)
	}
	if notes := strings.Join(plan.Notes, "\n"); !strings.Contains(notes, "it is created at boot") {
		t.Errorf("no note says that the directory must be created at boot:\n%s", notes)
	}
}

func TestCheckSetupReportsALaterImapsieveRule(t *testing.T) {
	h := hosttest.New(t, "ISPmail")
	plan, err := planPair(t, h)
	h.Must(err)
	h.Must(plan.Apply(t.Context()))

	h.Outputs["doveconf -aP"] += "plugin {\nimapsieve_mailbox3_name = *\nimapsieve_mailbox3_from = Spam\n}\n"
	if err := CheckSetup(t.Context(), doveadm.Server{}); err == nil || !strings.Contains(err.Error(), "imapsieve rules have changed") {
		t.Errorf("CheckSetup returned %v", err)
	}
}

// newSiteWith returns BaseSite with extra settings, separated by "; ".
func newSiteWith(t *testing.T, lines string) *hosttest.Host {
	h := hosttest.New(t, hosttest.BaseSite)
	h.Outputs["doveconf -aP"] = strings.ReplaceAll(lines, "; ", "\n") + "\n" + h.Outputs["doveconf -aP"] // the first value counts
	return h
}

// Moving deliveries from dovecot-lda to LMTP must not turn off quotas or encryption.
func TestLMTPNeedsThePluginsOfLDA(t *testing.T) {
	for plugins, want := range map[string]string{"sieve": "", "sieve quota": "add quota", "mail_crypt sieve": "add mail_crypt"} {
		h := newSiteWith(t, "protocol lda {; mail_plugins = "+plugins+"; }; protocol lmtp {; mail_plugins =; }")
		s, err := NewSetup(t.Context(), doveadm.Server{})
		h.Must(err)
		err = s.CheckLMTP(t.Context(), []string{"anna@example.org"}, "")
		if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("dovecot-lda loads %s: got %v, want %q", plugins, err, want)
		}
	}
}

func TestLMTPNeedsTheDeliverySettingsOfLDA(t *testing.T) {
	const script = "plugin {; sieve_before = /etc/spam.sieve; }"
	for _, tt := range []struct{ lda, lmtp, want string }{
		{lda: "quota_full_tempfail = yes", want: "copy quota_full_tempfail"},
		{lda: "mail_location = maildir:/srv/%u", want: "copy mail_location"},
		{lda: "sieve_script spam {; path = /etc/spam.sieve; }", want: "copy sieve_script spam/path"},
		{lda: script, want: "copy plugin/sieve_before"},
		{lda: script, lmtp: script},
		{lda: "log_path = /var/log/lda.log"},
	} {
		newSiteWith(t, "protocol lda {; "+tt.lda+"; }; protocol lmtp {; "+tt.lmtp+"; }")
		s, err := NewSetup(t.Context(), doveadm.Server{})
		if err != nil {
			t.Fatal(err)
		}
		err = s.CheckLMTP(t.Context(), []string{"anna@example.org"}, "")
		if (err == nil) != (tt.want == "") || !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}

func TestUsersWithoutAHomeAreReported(t *testing.T) {
	const warning = "have no home directory"
	for _, withHome := range []int{0, 1, 5} {
		h := hosttest.New(t, hosttest.BaseSite)
		for _, name := range strings.Fields(h.Outputs["doveadm user *"])[withHome:] {
			h.Outputs["doveadm user -f home -- "+name] = "\n"
		}

		plan, err := planPair(t, h)
		if wantErr := withHome < 5; strings.Contains(fmt.Sprint(err), warning) != wantErr {
			t.Errorf("%d users have a home: got %v", withHome, err)
		}
		if err == nil && !strings.Contains(strings.Join(plan.Notes, "\n"), warning) {
			t.Errorf("%d users have a home: got notes %q", withHome, plan.Notes)
		}
	}
}

func TestUnreplicatedACLsAreReported(t *testing.T) {
	h := newSiteWith(t, "protocol imap {; mail_plugins = acl imap_acl; }; plugin {; acl = vfile; }")
	plan, err := planPair(t, h)
	h.Must(err)
	if !strings.Contains(strings.Join(plan.Notes, "\n"), "load the acl plugin for doveadm") {
		t.Errorf("setup doesn't mention that ACLs won't be replicated: %q", plan.Notes)
	}
}

// The replication service reports the mismatch, along with the right fix.
func TestLaterPluginMismatchIsNotMistakenForMissingSettings(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	plan, err := planPair(t, h)
	h.Must(err)
	h.Must(plan.Apply(t.Context()))

	h.Outputs["doveconf -aP"] += "protocol imap {\nmail_plugins = quota zlib\n}\n"
	h.Must(CheckSetup(t.Context(), doveadm.Server{}))
}

// A careless "chmod -R a+rX /etc/dovecot" exposes the secret.
func TestReadableSecretIsReportedAndRepaired(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	plan, err := planPair(t, h)
	h.Must(err)
	h.Must(plan.Apply(t.Context()))
	h.Must(plan.setup.CheckSecret())

	path := system.Path("/etc/dovecot/mailraft/secret.conf")
	h.Must(os.Chmod(path, 0o644))
	if plan.setup.CheckSecret() == nil {
		t.Error("the readable secret isn't reported")
	}

	plan, err = plan.setup.Plan(t.Context())
	h.Must(err)
	h.Must(plan.Apply(t.Context()))
	if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
		t.Errorf("secret after a second setup: got %v, %v; want mode 0600", info.Mode(), err)
	}
}

func TestSitesOwnReadableSecretIsReported(t *testing.T) {
	for _, c := range []struct {
		value, file string
		mode        os.FileMode
		wantNote    bool
	}{
		{value: "theirs", file: "/local.conf", mode: 0o644, wantNote: true},
		{value: "theirs", file: "/local.conf", mode: 0o600},
		{value: "theirs", file: "/", mode: 0o750},
		{value: "</etc/dovecot/password", file: "/password", mode: 0o644, wantNote: true},
		{value: "</etc/dovecot/password", file: "/password", mode: 0o600},
	} {
		h := newSiteWith(t, "doveadm_password = theirs")
		h.Outputs["doveconf -hPx doveadm_password"] = "theirs\n"
		h.WriteFile("/etc/dovecot/local.conf", "doveadm_password = "+c.value+"\n")
		h.WriteFile("/etc/dovecot/password", "theirs")
		h.Must(os.Chmod(system.Path("/etc/dovecot"+c.file), c.mode))

		plan, err := planPair(t, h)
		h.Must(err)
		if notes := strings.Join(plan.Notes, "\n"); strings.Contains(notes, "every account can read") != c.wantNote {
			t.Errorf("%+v: got notes %q", c, notes)
		}
	}
}

func TestRejectedSettingsAreUndone(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	before := h.DescribeFiles("/etc")
	plan, err := planPair(t, h)
	h.Must(err)

	h.Outputs["doveconf -n"] = "exit status 89\n"
	err = plan.Apply(t.Context())
	if left := hosttest.Diff(before, h.DescribeFiles("/etc")); err == nil || left != "" {
		t.Errorf("Apply returned %v and left these changes, want an error and none:\n%s", err, left)
	}
}

func TestWritePreservesSymlinkAndMode(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	h.WriteFile("/srv/dovecot.conf", "old\n")
	link, target := system.Path(hosttest.DovecotConfig), system.Path("/srv/dovecot.conf")
	h.Must(errors.Join(os.Chmod(target, 0o640), os.Remove(link), os.Symlink(target, link)))

	h.Must(File{Path: hosttest.DovecotConfig, Mode: 0o644}.write("new\n"))
	if got := h.DescribeFiles("/srv"); got != "== /srv/dovecot.conf -rw-r-----\nnew\n" {
		t.Error(got)
	}
}
