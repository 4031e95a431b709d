package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/smtp"
	"net/textproto"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
	"mailraft/member/boundary"
	"mailraft/member/config"
)

// newDeclaredBoundary starts a new cluster of n members whose settings files
// don't exist yet.
func newDeclaredBoundary(t *testing.T, n int) *testBoundary {
	h := emptyTestBoundary(t)
	for range n {
		h.configure(func(c *config.Config) { c.SettingsFile = c.Dir + ".json" })
	}
	if _, err := boundary.Init(h.configs[0], "test", map[string]string{"min-voters": fmt.Sprint(n)}); err != nil {
		t.Fatal(err)
	}
	h.start(0)
	h.until("the first member leads", func() bool { return h.members[0].node.Lease().Valid() })
	for i := 1; i < n; i++ {
		h.join(i)
	}
	h.until("all members vote", func() bool { return h.members[0].fsm.Settings().Boundary.Opened })
	return h
}

// declare replaces the members' settings files as Kubernetes does, by swapping
// a symbolic link.
func (h *testBoundary) declare(content string, members ...int) {
	h.t.Helper()
	for _, i := range members {
		dir := h.t.TempDir()
		file, link := filepath.Join(dir, "file"), filepath.Join(dir, "link")
		err := errors.Join(os.WriteFile(file, []byte(content), 0o600), os.Symlink(file, link), os.Rename(link, h.configs[i].SettingsFile))
		if err != nil {
			h.t.Fatal(err)
		}
	}
}

// awaitDeclared waits until the first running member has applied content, and
// checks how many applications it has recorded as events.
func (h *testBoundary) awaitDeclared(content string, applications int) {
	h.t.Helper()
	events := 0
	h.until("the settings file is applied", func() bool {
		v := h.any().fsm.View()
		defer v.Close()
		events = 0
		for row := range v.BoundaryEvents(0) {
			events += tables.Count(row.Events, func(e tables.BoundaryEvent) bool { return e.Object == ops.SettingsFile })
		}
		return string(v.SettingsFile().Content) == content
	})
	if events != applications {
		h.t.Errorf("got %d applications, want %d", events, applications)
	}
}

// awaitSettingsProblem waits until member i's status has a reason with text.
func (h *testBoundary) awaitSettingsProblem(i int, text string) {
	h.t.Helper()
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", h.configs[i].Socket) }
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	h.until("the status reports "+text, func() bool {
		resp, err := client.Get("http://member/v1/status")
		if err != nil {
			h.t.Fatal(err)
		}
		defer resp.Body.Close()
		var st api.Status
		if err := json.NewDecoder(resp.Body).Decode(&st); err != nil {
			h.t.Fatal(err)
		}
		return strings.Contains(strings.Join(st.Reasons, "\n"), text)
	})
}

// expectAwaitingSettings checks that member i isn't ready and turns clients away.
func (h *testBoundary) expectAwaitingSettings(i int) {
	h.t.Helper()
	h.until("the member has a lease", func() bool { return h.members[i].node.Lease().Valid() })
	_, err := smtp.Dial(h.configs[i].SMTP.Listen)
	if reply, ok := errors.AsType[*textproto.Error](err); !ok || reply.Code != 421 {
		h.t.Errorf("got greeting %v, want 421", err)
	}

	resp, err := http.Get("http://" + h.configs[i].HTTP.Listen + "/readyz")
	if err != nil {
		h.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusServiceUnavailable || !strings.Contains(string(body), "settings file") {
		h.t.Errorf("/readyz: %s: %s", resp.Status, body)
	}
}

// documentedSettings returns the guide's example, changed to deliver to h's Maildir.
func (h *testBoundary) documentedSettings() string {
	page, err := os.ReadFile("../docs/queue/settings.md")
	if err != nil {
		h.t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "## Declare the settings in a file")
	_, block, _ := strings.Cut(section, "```json\n")
	block, _, _ = strings.Cut(block, "```")
	return strings.NewReplacer("lmtp://192.0.2.21:24", "maildir:"+h.mail(), "example.org", "example.test", "smtp.example.net", "127.0.0.1").Replace(block)
}

func TestSettingsFile(t *testing.T) {
	h := newDeclaredBoundary(t, 3)
	first := h.documentedSettings()
	h.declare(first, 2)
	h.awaitSettingsProblem(1, "m1: settings-file: stat")
	h.awaitSettingsProblem(1, "the settings file on m3 is not in force")
	h.expectAwaitingSettings(0)

	h.declare(first, 1)
	h.awaitDeclared(first, 1)
	h.ready()
	h.send(3)

	rejected := strings.Replace(first, `"any_mailbox": true`, `"any_mailbox": false`, 1)
	h.declare(rejected, 0, 1, 2)
	h.awaitSettingsProblem(1, "the settings file cannot be applied")
	if code := h.rcpt(1, "anyone@example.test"); code != 250 {
		t.Errorf("got %d while the file was rejected", code)
	}

	// The first leader stops halfway through a rollout.
	second := strings.ReplaceAll(first, "127.0.0.1:587", "127.0.0.1:2587")
	h.declare(second, 1)
	h.stop(0)
	h.declare(second, 2)
	h.awaitDeclared(second, 2)

	h.declare(first, 0, 1)
	h.start(0)
	h.until("the member has caught up", func() bool { return h.members[0].catchUp(h.ctx) == nil })
	h.until("the rollback is applied", func() bool {
		v := h.members[0].fsm.View()
		defer v.Close()
		return v.SettingsFile().Revision > 2
	})
	h.awaitDeclared(first, 3)
	h.sameState()
}

func TestSettingsFileDroppedAndAddedLater(t *testing.T) {
	h := newDeclaredBoundary(t, 1)
	h.expectAwaitingSettings(0)
	restartWith := func(path string) {
		h.stop(0)
		h.configs[0].SettingsFile = path
		h.start(0)
		h.ready()
	}

	path := h.configs[0].SettingsFile
	restartWith("")
	restartWith(path) // the cluster is no longer new, so it's ready without the file
	h.declare(h.documentedSettings(), 0)
	h.awaitDeclared(h.documentedSettings(), 2)
}
