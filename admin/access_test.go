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
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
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

// 0.9.0 stored such addresses, and quoted them in errors. The helpdesk can read those.
func TestLoginInACopysAddressIsHidden(t *testing.T) {
	const addr, redacted = "lmtp://ann:s3cret@mbx.test:24", "lmtp://...@mbx.test:24"
	b := admintest.New(t)
	b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: addr}}})
	b.SetHealth("DB2", "a", true)
	const text = `"` + addr + `": invalid mail server address`
	b.Must(command.KindHealth, command.Health{Term: 1, Copies: []command.CopyHealth{{Database: "DB2", Copy: "a", Addr: addr, Text: text}}})
	id := b.Accept(1, "ann@client.test", 1000, "bob@example.test")
	b.Report(id, mail.Outcome{Result: mail.Deferred, Next: b.Now.Add(time.Hour), Copy: "a", Activation: 1,
		Reply: mail.Reply{Code: 451, Text: text}})
	c := newClient(t, b)
	post[api.AddedRequest](t, c, "/v1/requests", nil, api.CreateResubmitRequest{Database: "DB2", Reason: text}) // as in a failover

	for _, path := range []string{
		"/v1/status", "/v1/databases", "/v1/databases/DB2/active", "/v1/events", "/v1/directory",
		"/v1/messages", "/v1/messages/" + id.String(), "/v1/queues", "/v1/requests",
	} {
		if body := string(get[json.RawMessage](t, c, path)); strings.Contains(body, "s3cret") || !strings.Contains(body, redacted) {
			t.Errorf("%s doesn't redact the address: %s", path, body)
		}
	}

	// Sending the redacted address back leaves the copy alone.
	exported := get[api.ExportedDocument](t, c, "/v1/directory").Document
	if got := post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Document: exported}); got.Count != 0 {
		t.Errorf("importing the export made changes: %+v", got)
	}
	set := api.DatabaseRequest{Op: ops.CopySet, Name: "DB2", Copies: []api.Copy{{Name: "a", Addr: redacted}}}
	if got := post[api.Change](t, c, "/v1/databases", nil, set); got.Count != 0 {
		t.Errorf("setting the redacted address made changes: %+v", got)
	}
	add := api.DatabaseRequest{Op: ops.Add, Name: "DB3", Copies: set.Copies}
	if err := c.Post(t.Context(), "/v1/databases", nil, add, new(api.Change)); err == nil || !strings.Contains(err.Error(), "placeholder") {
		t.Errorf("adding a copy with the redacted address: %v", err)
	}
}
