package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

type emptyBackup struct{}

func (emptyBackup) Save(context.Context, io.Writer) error { return nil }

// The personal data test in package member checks that every route is logged.
func TestRepeatedRequestsAreLoggedOnce(t *testing.T) {
	var out bytes.Buffer
	s := newServer(admintest.New(t))
	s.Logger = hclog.New(&hclog.LoggerOptions{Output: &out, Level: hclog.Error})
	s.Backup = emptyBackup{}
	send := func(by, method, target string) string {
		out.Reset()
		r := httptest.NewRequest(method, target, http.NoBody)
		r.Header.Set(api.HeaderAdministrator, by)
		s.API().ServeHTTP(httptest.NewRecorder(), r)
		return out.String()
	}
	for _, c := range []struct {
		name, by, method, target string
		isLogged                 bool
	}{
		{name: "a list", by: "ann", method: "GET", target: "/v1/messages?state=all", isLogged: true},
		{name: "the same list", by: "ann", method: "GET", target: "/v1/messages?state=all"},
		{name: "another administrator", by: "bob", method: "GET", target: "/v1/messages?state=all", isLogged: true},
		{name: "another filter", by: "ann", method: "GET", target: "/v1/messages?state=poison", isLogged: true},
		{name: "a backup", by: "ann", method: "POST", target: "/v1/snapshot", isLogged: true},
		{name: "another backup", by: "ann", method: "POST", target: "/v1/snapshot", isLogged: true},
	} {
		line := send(c.by, c.method, c.target)
		if got := strings.Contains(line, "by="+c.by) && strings.Contains(line, c.target); got != c.isLogged {
			t.Errorf("%s: logged %t, want %t: %s", c.name, got, c.isLogged, line)
		}
	}
	s.logged.clearedAt = s.logged.clearedAt.Add(-2 * accessLogWindow)
	if send("ann", "GET", "/v1/messages?state=all") == "" {
		t.Error("request was not logged again after accessLogWindow")
	}
}

// 0.9.0 stored such addresses, and the helpdesk can read the status.
func TestStatusHidesALoginInACopysAddress(t *testing.T) {
	b := admintest.New(t)
	b.Must(command.KindDatabase, command.DatabaseChange{
		Op:     ops.Put,
		Name:   "DB2",
		Copies: []tables.Copy{{Name: "a", Addr: "lmtp://ann:s3cret@mbx.test:24"}},
	})

	status := string(get[json.RawMessage](t, newClient(t, b), "/v1/status"))
	if strings.Contains(status, "s3cret") || !strings.Contains(status, "lmtp://...@mbx.test:24") {
		t.Errorf("the address isn't redacted: %s", status)
	}
}
