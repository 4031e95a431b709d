//go:build e2e

package member

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/member/config"
	"mailraft/member/datadir"
)

// checkConfig returns "ok", "wait" or "rejected", according to member i's /configz.
func (h *testBoundary) checkConfig(i int, query string) string {
	h.t.Helper()
	resp, err := http.Get("http://" + h.configs[i].HTTP.Listen + "/configz" + query)
	if err != nil {
		h.t.Fatal(err)
	}
	resp.Body.Close()
	switch {
	case resp.StatusCode == http.StatusOK:
		return "ok"
	case resp.Header.Get("Retry-After") != "":
		return "wait"
	case resp.StatusCode == http.StatusServiceUnavailable:
		return "rejected"
	}
	return resp.Status
}

func TestConfigCheckFollowsSettingsFile(t *testing.T) {
	h := newDeclaredBoundary(t, 1)
	valid := h.documentedSettings()
	h.declare(valid, 0)
	h.awaitDeclared(valid, 1)

	const typo = `{"parameters": {"mesage-size-max": "25MB"}}`
	unsafe := strings.Replace(valid, `"any_mailbox": true`, `"any_mailbox": false`, 1)
	for _, tt := range []struct{ name, file, expected, want string }{
		{name: "in force", file: valid, want: "ok"},
		{name: "expected and in force", file: valid, expected: valid, want: "ok"},
		{name: "typo on its way", file: valid, expected: typo, want: "wait"},
		{name: "typo", file: typo, want: "rejected"},
		{name: "expected typo", file: typo, expected: typo, want: "rejected"},
		{name: "correction on its way", file: typo, expected: valid, want: "wait"},
		{name: "refused by the leader", file: unsafe, expected: unsafe, want: "wait"},
	} {
		h.declare(tt.file, 0)
		query := ""
		if tt.expected != "" {
			query = fmt.Sprintf("?settings=%x", sha256.Sum256([]byte(tt.expected)))
		}
		if tt.file == unsafe {
			h.awaitSettingsProblem(0, "the settings file cannot be applied")
		}
		if got := h.checkConfig(0, query); got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}

func TestConfigCheckFollowsConfigFile(t *testing.T) {
	h := newTestBoundary(t, 1)
	path, text := h.useFile("")
	expect := func(name, want string) {
		t.Helper()
		if got := h.checkConfig(0, "" /* query */); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	expect("unchanged", "ok")
	h.writeConfig(path, text+"log-level = 'debug'\n")
	expect("valid change", "ok")
	h.writeConfig(path, text+"hostnme = 'hunter2'\n")
	expect("typo", "rejected")

	saved, err := datadir.LoadSavedConfig(path)
	if err != nil {
		t.Fatal(err)
	}
	h.stop(0)
	h.configs[0] = saved
	h.start(0)
	expect("restarted with the typo", "rejected")

	w := httptest.NewRecorder()
	h.members[0].serveConfigCheck(w, httptest.NewRequest(http.MethodGet, "/configz", nil))
	if body := w.Body.String(); strings.Contains(body, "hostnme") || !strings.Contains(body, "mailraft status") {
		t.Errorf("the response quotes the file, or has no advice: %s", body)
	}

	h.writeConfig(path, text)
	expect("corrected but not loaded", "rejected")
}

func TestConfigCheckNeedsUsableSecrets(t *testing.T) {
	h := newTestBoundary(t, 1)
	secret := filepath.Join(t.TempDir(), "secret")
	h.stop(0)
	h.configs[0].Deliver.Webhooks = map[string]config.Webhook{"shop": {URL: "https://shop.test/", SecretFile: secret}}
	h.start(0)
	if got := h.checkConfig(0, "" /* query */); got != "rejected" {
		t.Errorf("without the secret: got %s", got)
	}

	h.writeConfig(secret, "whsec_"+strings.Repeat("c2VjcmV0", 5))
	if got := h.checkConfig(0, "" /* query */); got != "ok" {
		t.Errorf("with the secret: got %s", got)
	}
}
