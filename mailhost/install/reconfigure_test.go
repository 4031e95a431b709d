package install

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/hosttest"
	"mailraft/member/config"
)

// alwaysOK is an http.RoundTripper that responds to every request with 200.
type alwaysOK struct{}

func (alwaysOK) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

func TestFailedProxyReloadRestoresTheOldFile(t *testing.T) {
	const old = "# from an older version\n"
	s := newJoinedServer(t, "b")
	s.WriteFile(hostconfig.HAProxyFile, old)
	s.WriteFile(hostconfig.ProxySocket, "") // HAProxy is running, but doesn't report the new configuration
	s.Outputs["systemctl reload "+haproxyService] = "exit status 1\n"

	transport := http.DefaultTransport
	http.DefaultTransport = alwaysOK{} // for isKnownActive
	t.Cleanup(func() { http.DefaultTransport = transport })

	if err := Reconfigure(t.Context(), doveadm.Server{}, &s.screen); err == nil || !strings.Contains(err.Error(), "systemctl") {
		t.Fatalf("got %v, want the error from systemctl", err)
	}
	if text, _ := system.ReadFile(hostconfig.HAProxyFile); string(text) != old {
		t.Error("the new file is still installed")
	}
}

func TestFailedUserQueryLeavesTheFirewallAlone(t *testing.T) {
	for _, query := range []string{"postconf -xh mail_owner", "systemctl show --property=User --value " + config.ServiceName} {
		s := newJoinedServer(t, "b")
		s.Outputs[query] = "exit status 1\n"
		if s.expectNoChange(t, func() error { return Reconfigure(t.Context(), doveadm.Server{}, &s.screen) }) == nil {
			t.Errorf("Reconfigure succeeded although %q failed", query)
		}
	}
}

// Configuration management may overwrite the file on both servers. That needs a
// warning, but a failed CheckSetup would also block the handover at a reboot.
func TestOverwrittenGlobalACLFileIsOnlyOutdated(t *testing.T) {
	const path, ownRules = "/etc/dovecot/global-acl", "Archive owner lrwstipek\n"
	s := newTestServer(hosttest.New(t, hosttest.BaseSite))
	s.Outputs["doveconf -aP"] = "protocol imap {\nmail_plugins = acl\n}\nplugin {\nacl = vfile:" + path + "\n}\n" + s.Outputs["doveconf -aP"]
	s.WriteFile(path, ownRules)
	s.Must(Join(t.Context(), s.options))

	s.WriteFile(path, ownRules)
	s.Must(dovecot.CheckSetup(t.Context(), doveadm.Server{}))
	if names, err := ListOldFiles(t.Context()); !slices.Contains(names, "global-acl") {
		t.Errorf("got outdated files %q, want global-acl: %v", names, err)
	}

	s.Must(Reconfigure(t.Context(), doveadm.Server{}, &s.screen))
	if text, _ := system.ReadFile(path); !strings.Contains(string(text), "Expunged") || !strings.Contains(string(text), ownRules) {
		t.Errorf("got this file after the repair, want our rules and the site's:\n%s", text)
	}
}
