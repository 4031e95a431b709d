package install

import (
	"errors"
	"io"
	"os/exec"
	"path/filepath"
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

	expectUpgradeWarning := func(want bool) {
		t.Helper()
		var out strings.Builder
		h.Must(Reconfigure(t.Context(), doveadm.Server{}, &out))
		if strings.Contains(out.String(), "doesn't restrict ports [24]") != want {
			t.Errorf("want a warning: %t, got:\n%s", want, &out)
		}
	}

	expectUpgradeWarning(true)
	h.Must(SetUpDovecot(t.Context(), SetupOptions{Out: io.Discard, Edit: keepOptions, IsDryRun: true}))
	if readSetupRules() != "" || strings.Contains(strings.Join(h.Changes, "\n"), "nft") {
		t.Errorf("an upgrade or a dry run ran %q and wrote:\n%s", h.Changes, readSetupRules())
	}

	h.Must(setUpWith(t, keepOptions))
	expectRules(t, "{ 24, } reject")
	expectUpgradeWarning(false)

	h.Must(setUpWith(t, func(o *dovecot.Options) { o.Allow = []string{"any"} }))
	expectUpgradeWarning(false)
}

func TestSetupOnlyRestrictsTheSitesListenerWithAllow(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	for command, out := range h.Outputs {
		if strings.HasPrefix(command, "doveconf") && strings.Contains(out, "service ") {
			h.Outputs[command] += "service lmtp {\n  inet_listener lmtp {\n    port = 24\n  }\n}\n"
		}
	}
	h.BusyPorts = []string{"24"} // the site's listener never closes
	allow := func(o *dovecot.Options) { o.Allow = []string{"192.0.2.11"} }

	var out strings.Builder
	h.Must(SetUpDovecot(t.Context(), SetupOptions{Out: &out, Edit: keepOptions}))
	if readSetupRules() != "" || !strings.Contains(out.String(), "ports [24] are unrestricted") {
		t.Errorf("want a warning and no rules, got:\n%s%s", &out, readSetupRules())
	}

	h.Outputs["doveadm reload"] = "exit status 1\n"
	if err := setUpWith(t, allow); err == nil {
		t.Fatal("setup succeeded although Dovecot didn't reload")
	}
	expectRulesRemoved(t, h)

	delete(h.Outputs, "doveadm reload")
	h.Must(setUpWith(t, allow))
	h.Must(setUpWith(t, keepOptions))
	expectRules(t, "ip saddr 192.0.2.11 accept", "{ 24, } reject")

	h.Must(UndoDovecotSetup(t.Context(), SetupOptions{Out: io.Discard}))
	expectRulesRemoved(t, h)
}

func TestDisconnectKeepsTheFirewallServiceForAnotherInstance(t *testing.T) {
	for file, wantDisabled := range map[string]bool{setupRulesFile: true, "/etc/mailraft/firewall-dovecot-0123abcd.nft": false} {
		t.Run(filepath.Base(file), func(t *testing.T) {
			s := newJoinedServer(t, "a")
			s.WriteFile(file, "# rules\n")
			h, err := newHost(t.Context(), s.options)
			s.Must(err)
			s.options.Confirmations = []string{h.memberConfig.Values.Name}

			s.Must(Disconnect(t.Context(), s.options))
			if slices.Contains(s.Changes, "systemctl disable --now mailraft mailraft-firewall") != wantDisabled {
				t.Errorf("want the service disabled: %t, but ran %q", wantDisabled, s.Changes)
			}
		})
	}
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

	s.member.AddDatabase("b")
	var out strings.Builder
	s.Must(SetUpDovecot(t.Context(), SetupOptions{Out: &out, Edit: keepOptions}))
	if readSetupRules() != "" || strings.Contains(out.String(), "rerun this command with --allow") {
		t.Errorf("want the pair's rules to suffice, got:\n%s%s", &out, readSetupRules())
	}

	// The pair's rules don't know about a port that setup opens later.
	s.Must(setUpWith(t, func(o *dovecot.Options) { o.LMTPPort = 2424 }))
	expectRules(t, "ip saddr "+hosttest.PeerAddr+" accept", "{ 2424, } reject")

	s.Changes = nil
	s.Must(ConfigureFirewall(t.Context(), s.options))
	expectRulesRemoved(t, s.Host)
}

func TestDryRunNotesTheRemovalOfSetupRules(t *testing.T) {
	s := newJoinedServer(t, "a")
	s.options.IsDryRun = true
	h, err := newHost(t.Context(), s.options)
	s.Must(err)
	s.Must(h.loadDovecot())
	if s.Must(h.removeSetupRules()); h.wouldChange {
		t.Error("noted a change although there are no rules")
	}

	s.WriteFile(setupRulesFile, "# rules\n")
	if s.Must(h.removeSetupRules()); !h.wouldChange || isMissing(setupRulesFile) {
		t.Error("want the change noted, but not made")
	}
}

// newCopiedServer returns a server on which anna has a virtual folder, All,
// and a real one, Real. The other users' folders can't be listed.
func newCopiedServer(t *testing.T) *testServer {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.Outputs["doveconf -aP"] += "namespace virtual {\nprefix = Virtual/\nlocation = virtual:/etc/virtual:INDEX=~/virtual\n}\n"
	for user := range strings.FieldsSeq(s.Outputs["doveadm user *"]) {
		s.Outputs["doveadm mailbox list -u "+user+" -- Virtual/*"] = "exit status 75\n"
	}
	const path = "doveadm mailbox path -u anna@example.org -t "
	s.Outputs["doveadm mailbox list -u anna@example.org -- Virtual/*"] = "Virtual/All\nVirtual/Real\n"
	s.Outputs[path+"mailbox -- Virtual/All"], s.Outputs[path+"index -- Virtual/All"] = "/etc/virtual/All\n", "/home/anna/All\n"
	s.Outputs[path+"mailbox -- Virtual/Real"] = "/home/anna/Real\n"
	s.Outputs[path+"index -- Virtual/Real"] = "/home/anna/Real\n"
	s.WriteFile("/etc/virtual/All/dovecot-virtual", "*\n  all\n")
	s.WriteFile("/home/anna/All/dovecot.index.log", "copied")
	s.WriteFile("/home/anna/Real/dovecot.index.log", "flags")
	s.WriteFile("/home/anna/Real/dovecot-virtual/dovecot.index.log", "a subfolder with that name")
	return s
}

func TestSetupWithPeerDeletesVirtualIndexes(t *testing.T) {
	s := newCopiedServer(t)
	errNoToken := errors.New("no token") // stops setup before it contacts a member
	err := SetUpDovecot(t.Context(), SetupOptions{
		Out: io.Discard, Edit: keepOptions, Secret: strings.Repeat("s", minSecretLen),
		Sync:      &hostconfig.Sync{Peer: "127.0.0.1:12345", IdentityDir: SyncIdentityDir},
		ReadToken: func() (string, error) { return "", errNoToken },
	})
	if !errors.Is(err, errNoToken) || !isMissing("/home/anna/All/dovecot.index.log") {
		t.Errorf("want the index deleted before the pair is formed, got %v and:\n%s", err, s.DescribeFiles("/home"))
	}
}

func TestJoinDeletesOnlyVirtualIndexes(t *testing.T) {
	s := newCopiedServer(t)
	s.Must(Join(t.Context(), s.options))
	if !isMissing("/home/anna/All/dovecot.index.log") || isMissing("/home/anna/Real/dovecot.index.log") {
		t.Errorf("want only the real folder's index, got:\n%s", s.DescribeFiles("/home"))
	}
	if !strings.Contains(s.screen.String(), "delete their dovecot.index* files") {
		t.Errorf("no warning about the users whose folders couldn't be listed:\n%s", s.screen.String())
	}
}

func TestPairKeepsTheAllowListOfTheSitesListener(t *testing.T) {
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	for command, out := range s.Outputs {
		if strings.HasPrefix(command, "doveconf") && strings.Contains(out, "service ") {
			s.Outputs[command] += "service lmtp {\n  inet_listener lmtp {\n    port = 24\n    address = *\n  }\n}\n"
		}
	}
	s.Must(Join(t.Context(), s.options))
	s.member.AddDatabase("b")
	s.Must(setUpWith(t, func(o *dovecot.Options) { o.Allow = []string{"198.51.100.11"} }))

	s.Must(ConfigureFirewall(t.Context(), s.options))
	expectRules(t, "{ 24, } reject", "198.51.100.11")
}
