package dovecot

import (
	"errors"
	"io"
	"os/exec"
	"strings"
	"testing"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/hosttest"
)

func TestOnlyAnUpgradeExcludesOurSettings(t *testing.T) {
	const ours = "mailraft/mailraft.conf"
	for name, c := range map[string]struct {
		setUpFor, installed, rejected string
		isExcluded                    bool
	}{
		"upgrade":              {setUpFor: "2.3", installed: "2.4", rejected: ours, isExcluded: true},
		"unconverted settings": {setUpFor: "2.3", installed: "2.4", rejected: "local.conf"},
		"conflict in 2.3":      {setUpFor: "2.3", installed: "2.3", rejected: ours},
		"conflict in 2.4":      {setUpFor: "2.4", installed: "2.4", rejected: ours},
	} {
		t.Run(name, func(t *testing.T) {
			h := hosttest.New(t, "dovecot-"+c.setUpFor)
			plan, err := planPair(t, h)
			h.Must(err)
			h.Must(plan.Apply(t.Context()))

			system.Run = func(cmd *exec.Cmd) error { // the host restores this variable
				_, _ = io.WriteString(cmd.Stdout, "# "+c.installed+".1 (7d8c0e5759): "+hosttest.DovecotConfig+"\n")
				_, _ = io.WriteString(cmd.Stderr, "doveconf: Fatal: Error in configuration file /etc/dovecot/"+c.rejected+" line 2: Unknown")
				return errors.New("exit status 89")
			}
			h.Must(ExcludeOldSettings(t.Context(), doveadm.Server{}))

			text, err := system.ReadFile(hosttest.DovecotConfig)
			h.Must(err)
			if includePattern.Match(text) == c.isExcluded || !strings.Contains(string(text), "local.conf") {
				t.Errorf("unexpected main configuration file:\n%s", text)
			}
		})
	}
}

func TestUpgradeRemovesOurRulesFromTheGlobalACL(t *testing.T) {
	const path, siteRule = "/etc/dovecot/global-acl", "Public/* anyone lr\n"
	h := hosttest.New(t, "dovecot-2.4")
	h.Outputs["doveconf -aP"] += "protocol imap {\nacl_global_path = " + path + "\n}\n"
	h.WriteFile(path, (&configAdditions{Setup: new(Setup)}).render("acl")+siteRule)

	plan, err := planPair(t, h)
	h.Must(err)
	h.Must(plan.Apply(t.Context()))
	if text, _ := system.ReadFile(path); string(text) != siteRule {
		t.Errorf("unexpected file contents:\n%s", text)
	}
}
