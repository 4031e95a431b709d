package console

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestLoginLimitSaysToRestartTheConsole(t *testing.T) {
	a := &access{announce: func(string) {}, sessions: map[string]bool{}}
	a.announceLoginURL()
	for range maxSessions {
		a.redeemKey(httptest.NewRecorder(), a.loginKey)
	}

	for key, want := range map[string]string{a.loginKey: "Restart the console", "wrong": "already been used"} {
		w := httptest.NewRecorder()
		a.redeemKey(w, key)
		if w.Code != http.StatusForbidden || !strings.Contains(w.Body.String(), want) {
			t.Errorf("got %d %q, want 403 and %q", w.Code, w.Body, want)
		}
	}
}
