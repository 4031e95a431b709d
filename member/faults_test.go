//go:build e2e

package member

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/datadir"
)

// useFile restarts the only member from a configuration file that includes extra.
func (h *testBoundary) useFile(extra string) (path, text string) {
	h.t.Helper()
	c := h.configs[0]
	path = filepath.Join(h.t.TempDir(), "mailraft.toml")
	text = fmt.Sprintf("name = %q\nhostname = %q\ndir = %q\ncluster.listen = %q\nhttp.listen = %q\ndisk.space-min = \"1MiB\"\nsmtp.listen = %q\n%s",
		c.Name, c.Hostname, c.Dir, c.Cluster.Listen, c.HTTP.Listen, c.SMTP.Listen, extra)
	h.writeConfig(path, text)
	loaded, err := config.Load(path)
	if err != nil {
		h.t.Fatal(err)
	}
	h.stop(0)
	h.configs[0] = loaded
	h.start(0)
	return path, text
}

func (h *testBoundary) writeConfig(path, text string) {
	h.t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		h.t.Fatal(err)
	}
}

func (h *testBoundary) faults() string {
	h.members[0].faults.Update()
	return strings.Join(mail.ProblemTexts(h.members[0].faults.List()), "; ")
}

// A member that can't open its listeners still votes and delivers mail, and
// opens them later.
func TestMemberRunsWithoutItsListeners(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	c := &h.configs[0]
	h.stop(0)
	var taken []net.Listener
	for _, addr := range []string{c.SMTP.Listen, c.HTTP.Listen} {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		taken = append(taken, l)
	}
	c.Socket = filepath.Join(t.TempDir(), "run", "mailraft.sock") // in a nonexistent directory
	h.start(0)
	h.until("the member leads", func() bool { return h.members[0].node.Lease().Valid() })
	for _, want := range []string{"SMTP listener " + c.SMTP.Listen + " is closed", "the HTTP listener is unavailable", "set http.listen", "the admin socket is unavailable"} {
		if got := h.faults(); !strings.Contains(got, want) {
			t.Errorf("reported %q, want %q", got, want)
		}
	}
	if why := h.members[0].localReport().Refusal; why == nil || !strings.Contains(why.Reason, "SMTP listener") {
		t.Errorf("got refusal %+v, want one about the SMTP listener", why)
	}
	for _, l := range taken {
		l.Close()
	}
	if err := os.Mkdir(filepath.Dir(c.Socket), 0o700); err != nil {
		t.Fatal(err)
	}
	if got := h.faults(); got != "" {
		t.Errorf("still reported: %s", got)
	}
	h.ready()
	h.send(1)
}

// Changes to the configuration file are validated before the next restart
// depends on them.
func TestChangedConfigurationIsChecked(t *testing.T) {
	h := newTestBoundary(t, 1)
	password := filepath.Join(t.TempDir(), "isp.password")
	h.writeConfig(password, "secret\n")
	path, text := h.useFile(fmt.Sprintf("[deliver.credential.isp]\nhosts = [\"isp.test\"]\nuser = \"u\"\npassword-file = %q\n", password))
	for _, tt := range []struct{ name, text, want string }{
		{"unchanged", text, ""},
		{"a comment", "# by ann\n" + text, ""},
		{"a valid change", strings.Replace(text, "1MiB", "2MiB", 1), ""},
		{"a syntax error", text + "[smtp\n", path + ":"},
		{"an unknown key", "colour = 1\n" + text, `:1: unknown key "colour"`},
		{"another name", strings.Replace(text, `"m1"`, `"m9"`, 1), `configured name is "m9"`},
		{"another directory", strings.Replace(text, h.configs[0].Dir, t.TempDir(), 1), "no member found"},
		{"an empty file", "", "will fail to restart: " + path + ": name and cluster.listen are missing"},
		{"another host's cluster address", strings.Replace(text, h.configs[0].Cluster.Listen, "192.0.2.77:8025", 1), "cluster.listen: 192.0.2.77 is not"},
		{"another host's SMTP address", strings.Replace(text, h.configs[0].SMTP.Listen, "192.0.2.77:25", 1), "smtp.listen: 192.0.2.77 is not"},
		{"a missing certificate", strings.Replace(text, "smtp.listen", "smtp.tls-cert = \"/none\"\nsmtp.tls-key = \"/none\"\nsmtp.listen", 1), "read tls-cert /none"},
	} {
		h.writeConfig(path, tt.text)
		if got := h.faults(); !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%s: reported %q, want %q", tt.name, got, tt.want)
		}
	}
	h.writeConfig(path, text)
	if err := os.Remove(password); err != nil {
		t.Fatal(err)
	}
	if got := h.faults(); !strings.Contains(got, "deliver.credential.isp") {
		t.Errorf("a missing password is not reported: %q", got)
	}
}

func TestRejectedReloadIsReportedUntilItIsUndone(t *testing.T) {
	h := newTestBoundary(t, 1)
	path, text := h.useFile("")
	changed := strings.Replace(text, "1MiB", "2MiB", 1)
	h.writeConfig(path, changed)
	h.members[0].ReportRejectedReload(errors.New("address already in use"))
	got := strings.Join(mail.ProblemTexts(h.members[0].faults.List()), "; ") // without waiting for the next check
	if !strings.Contains(got, "reload was rejected") || !strings.Contains(got, "address already in use") {
		t.Errorf("reported %q", got)
	}

	for _, next := range []string{text, changed} { // the second is a new edit that nobody has tried to load
		h.writeConfig(path, next)
		if got := h.faults(); got != "" {
			t.Errorf("still reported: %s", got)
		}
	}
}

func TestForeignSourceAddressIsReportedOnceItHoldsUpMail(t *testing.T) {
	h := newTestBoundary(t, 1)
	path, text := h.useFile("deliver.source-address = [\"192.0.2.77\"]\n")
	h.writeConfig(path, strings.Replace(text, "1MiB", "2MiB", 1))
	if got := h.faults(); got != "" {
		t.Errorf("an idle member reported %q", got)
	}

	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	h.propose(command.KindDirectory, command.Directory{
		Domains: []directory.Domain{{Name: "far.test", Kind: directory.Relay, NextHop: "smtp://127.0.0.1:1"}},
	})
	h.submit(0, []byte("Subject: test\r\n\r\nbody\r\n"), "bob@far.test")
	h.until("the address is reported", func() bool {
		return strings.Contains(h.faults(), "deliver.source-address: 192.0.2.77 is not an address of this host")
	})
}

// If the configuration file is invalid, the member starts with the last valid version.
func TestInvalidConfigurationAtStart(t *testing.T) {
	h := newTestBoundary(t, 1)
	path, text := h.useFile("")
	h.writeConfig(path, text+"[smtp\n")
	restored, err := datadir.LoadSavedConfig(path)
	if err != nil {
		t.Fatal(err)
	}
	h.stop(0)
	h.configs[0] = restored
	h.start(0)
	h.ready()
	if got := h.faults(); !strings.Contains(got, "the configuration file is invalid") {
		t.Errorf("reported %q", got)
	}
	h.writeConfig(path, text)
	if got := h.faults(); !strings.Contains(got, "unusable at startup") ||
		h.members[0].faults.List()[0].Fixes[0].Task != mail.TaskReload {
		t.Errorf("after the correction: %q", got)
	}
}

// If a restart can't fix the error, the member exits with a status that stops
// systemd from retrying.
func TestWrongDataDirectory(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.stop(0)
	renamed, missing := h.configs[0], h.configs[0]
	renamed.Name, missing.Dir = "m9", t.TempDir()
	for want, c := range map[string]config.Config{`fix name or dir`: renamed, "its disk is not mounted": missing} {
		_, err := Start(c, quiet, nil)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "boundary init") || datadir.ExitCode(err) != 78 {
			t.Errorf("status %d: %v", datadir.ExitCode(err), err)
		}
	}
}
