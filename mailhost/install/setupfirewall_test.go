package install

import (
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/hosttest"
)

const (
	setupRulesFile = "/etc/mailraft/firewall-dovecot-8c823d43.nft"
	unloadSetup    = "delete table inet mailraft-dovecot-"
)

func setUpWith(t *testing.T, edit func(*dovecot.Options)) error {
	return SetUpDovecot(t.Context(), SetupOptions{Out: io.Discard, Edit: edit})
}

func keepOptions(*dovecot.Options) {}

func readSetupRules() string {
	text, _ := system.ReadFile(setupRulesFile) // the tests also check for its absence
	return string(text)
}

func expectRules(t *testing.T, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(readSetupRules(), part) {
			t.Errorf("want %q in the rules, got:\n%s", part, readSetupRules())
		}
	}
}

func expectRulesRemoved(t *testing.T, h *hosttest.Host) {
	t.Helper()
	if readSetupRules() != "" || !strings.Contains(strings.Join(h.Changes, "\n"), unloadSetup) {
		t.Errorf("want the rules removed, but ran %q and left:\n%s", h.Changes, readSetupRules())
	}
}

func TestSetupLoadsRulesBeforeDovecotHasItsSettings(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	run := system.Run
	system.Run = func(cmd *exec.Cmd) error { // hosttest restores it
		if slices.Contains(cmd.Args, "--now") && !isMissing("/etc/dovecot/mailraft/mailraft.conf") {
			t.Error("Dovecot had its settings before the firewall was enabled")
		}
		return run(cmd)
	}
	h.Must(setUpWith(t, func(o *dovecot.Options) { o.DoveadmPort = 12345 }))

	if want := []string{"nft -f " + setupRulesFile, "systemctl enable --now mailraft-firewall"}; !slices.Equal(h.Changes[:2], want) {
		t.Errorf("ran %q, want %q first", h.Changes, want)
	}
	expectRules(t, "ip saddr 10.0.0.0/8 accept", "ip6 saddr fc00::/7 accept", "{ 24, 12345, 12346, } reject")
}

func TestSetupRefusesToOpenPortsWithoutRules(t *testing.T) {
	allow := func(list ...string) func(*dovecot.Options) { return func(o *dovecot.Options) { o.Allow = list } }
	for name, c := range map[string]struct {
		edit                        func(*dovecot.Options)
		missing, failing, wantError string
		wantType                    any
	}{
		"no nftables":         {edit: keepOptions, missing: "nft", wantError: "apt install nftables", wantType: new(ConfigError)},
		"rejected rules":      {edit: keepOptions, failing: "nft -f " + setupRulesFile, wantError: "--allow any", wantType: new(ConfigError)},
		"no loading at boot":  {edit: keepOptions, failing: "systemctl enable --now mailraft-firewall", wantError: "systemctl"},
		"rejected by Dovecot": {edit: keepOptions, failing: "doveadm reload", wantError: "cannot reload"},
		"hostname":            {edit: allow("mx1.example.org"), wantError: "invalid --allow", wantType: new(UsageError)},
		"any and more":        {edit: allow("any", "192.0.2.1"), wantError: "invalid --allow"},
		"zone":                {edit: allow("fe80::1%eth0 accept"), wantError: "invalid --allow"},
	} {
		t.Run(name, func(t *testing.T) {
			h := hosttest.New(t, hosttest.BaseSite)
			h.MissingPrograms, h.Outputs[c.failing] = []string{c.missing}, "exit status 1\n"
			before := h.DescribeFiles("/etc")

			err := setUpWith(t, c.edit)
			if err == nil || !strings.Contains(err.Error(), c.wantError) || c.wantType != nil && !errors.As(err, c.wantType) {
				t.Errorf("got %v, want %q", err, c.wantError)
			}
			if left := hosttest.Diff(before, h.DescribeFiles("/etc")); left != "" {
				t.Errorf("setup left changes behind:\n%s", left)
			}
		})
	}
}

func TestSetupNeedsNoRules(t *testing.T) {
	for name, edit := range map[string]func(*dovecot.Options){
		"own firewall": func(o *dovecot.Options) { o.Allow = []string{"any"} },
		"loopback":     func(o *dovecot.Options) { o.Listen = "127.0.0.1" },
		"no port":      func(o *dovecot.Options) { o.LMTPPort = 0 },
	} {
		t.Run(name, func(t *testing.T) {
			h := hosttest.New(t, hosttest.BaseSite)
			h.MissingPrograms = []string{"nft"}
			h.Must(setUpWith(t, edit))

			h = hosttest.New(t, hosttest.BaseSite)
			h.Must(setUpWith(t, keepOptions))
			h.Must(setUpWith(t, edit))
			expectRulesRemoved(t, h)
		})
	}
}

func TestSetupRestrictsAnOldPortUntilItCloses(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	h.Must(setUpWith(t, keepOptions))
	h.Must(setUpWith(t, func(o *dovecot.Options) { o.LMTPPort = 2424 }))
	expectRules(t, "{ 2424, } reject")

	h.BusyPorts = []string{"2424"}
	synctest.Test(t, func(t *testing.T) { h.Must(setUpWith(t, func(o *dovecot.Options) { o.LMTPPort = 24 })) })
	expectRules(t, "{ 24, 2424, } reject")
}

func TestSetupAdmitsTheSavedPeerAndMembers(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	h.Must(hostconfig.WriteSync(doveadm.Server{}, &hostconfig.Sync{Peer: "203.0.113.2:12345", Members: []string{"[2001:db8::3]:8025"}}))
	h.Must(setUpWith(t, func(o *dovecot.Options) { o.DoveadmPort, o.Allow = 12345, []string{"198.51.100.0/24"} }))

	expectRules(t, "ip saddr 203.0.113.2 accept", "ip6 saddr 2001:db8::3 accept", "ip saddr 198.51.100.0/24 accept")
	if strings.Contains(readSetupRules(), "10.0.0.0/8") {
		t.Errorf("--allow didn't replace the private networks:\n%s", readSetupRules())
	}
}

func TestOnlySetupAddsRules(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	h.Must(setUpWith(t, keepOptions))
	h.Must(system.RemoveAll(setupRulesFile)) // as an earlier release left it
	h.WriteFile("/etc/dovecot/mailraft/mailraft.conf", "# of an older version\n")
	h.Changes = nil

	h.Must(Reconfigure(t.Context(), doveadm.Server{}, io.Discard))
	h.Must(SetUpDovecot(t.Context(), SetupOptions{Out: io.Discard, Edit: keepOptions, IsDryRun: true}))
	if readSetupRules() != "" || strings.Contains(strings.Join(h.Changes, "\n"), "nft") {
		t.Errorf("an upgrade or a dry run ran %q and wrote:\n%s", h.Changes, readSetupRules())
	}

	h.Must(setUpWith(t, keepOptions))
	expectRules(t, "{ 24, } reject")
}

func TestUndoRemovesSettingsAndRules(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	before := h.DescribeFiles("/etc")
	h.Must(setUpWith(t, func(o *dovecot.Options) { o.DoveadmPort = 12345 }))
	if err := UndoDovecotSetup(t.Context(), SetupOptions{Out: io.Discard}); err == nil {
		t.Fatal("undid the setup of a pair")
	}

	h.Must(setUpWith(t, func(o *dovecot.Options) { o.DoveadmPort = 0 }))
	h.Must(UndoDovecotSetup(t.Context(), SetupOptions{Out: io.Discard}))
	expectRulesRemoved(t, h)
	if left := hosttest.Diff(before, h.DescribeFiles("/etc")); left != "" {
		t.Errorf("changes were left behind:\n%s", left)
	}
}

func TestHostCommandsReplaceTheRulesOfSetup(t *testing.T) {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.Must(setUpWith(t, keepOptions))
	s.Must(Join(t.Context(), s.options))
	expectRulesRemoved(t, s.Host)

	// The pair's rules don't know about a port that setup opens later.
	s.member.AddDatabase("b")
	s.Must(setUpWith(t, func(o *dovecot.Options) { o.LMTPPort = 2424 }))
	expectRules(t, "ip saddr "+hosttest.PeerAddr+" accept", "{ 2424, 12345, 12346, } reject")

	s.Changes = nil
	s.Must(ConfigureFirewall(t.Context(), s.options))
	expectRulesRemoved(t, s.Host)
}

func TestJoinDeletesOnlyVirtualIndexes(t *testing.T) {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.Outputs["doveconf -aP"] += "namespace virtual {\nprefix = Virtual/\nlocation = virtual:/etc/virtual:INDEX=~/virtual\n}\n"
	for user := range strings.FieldsSeq(s.Outputs["doveadm user *"]) {
		s.Outputs["doveadm mailbox list -u "+user+" -- Virtual/*"] = "exit status 75\n"
	}
	const path = "doveadm mailbox path -u anna@example.org -t "
	s.Outputs["doveadm mailbox list -u anna@example.org -- Virtual/*"] = "Virtual/All\nVirtual/Real\n"
	s.Outputs[path+"mailbox -- Virtual/All"], s.Outputs[path+"index -- Virtual/All"] = "/etc/virtual/All\n", "/home/anna/All\n"
	s.Outputs[path+"mailbox -- Virtual/Real"] = "/home/anna/Real\n"
	s.WriteFile("/etc/virtual/All/dovecot-virtual", "*\n  all\n")
	s.WriteFile("/home/anna/All/dovecot.index.log", "copied")
	s.WriteFile("/home/anna/Real/dovecot.index.log", "flags")

	s.Must(Join(t.Context(), s.options))
	if !isMissing("/home/anna/All/dovecot.index.log") || isMissing("/home/anna/Real/dovecot.index.log") {
		t.Errorf("want only the real folder's index, got:\n%s", s.DescribeFiles("/home"))
	}
	if !strings.Contains(s.screen.String(), "delete their dovecot.index* files") {
		t.Errorf("no warning about the users whose folders couldn't be listed:\n%s", s.screen.String())
	}
}
