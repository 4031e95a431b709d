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

	for key, want := range map[string]string{
		a.loginKey: "Restart the console", strings.ToLower(a.loginKey[1:]) + "!": "already been used", a.loginKey[1:]: "incomplete",
	} {
		w := httptest.NewRecorder()
		a.redeemKey(w, key)
		if w.Code != http.StatusForbidden || !strings.Contains(w.Body.String(), want) {
			t.Errorf("got %d %q, want 403 and %q", w.Code, w.Body, want)
		}
	}
}
