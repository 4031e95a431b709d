package admin

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	planner "mailraft/admin/directory"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func query(kv ...string) url.Values {
	q := url.Values{}
	for i := 0; i < len(kv); i += 2 {
		q.Add(kv[i], kv[i+1])
	}
	return q
}

func get[T any](t *testing.T, c *api.Client, path string, kv ...string) T {
	t.Helper()
	var v T
	if err := c.Get(t.Context(), path, query(kv...), &v); err != nil {
		t.Fatalf("%s %v: %v", path, kv, err)
	}
	return v
}

func post[T any](t *testing.T, c *api.Client, path string, q url.Values, body any) T {
	t.Helper()
	var v T
	if err := c.Post(t.Context(), path, q, body, &v); err != nil {
		t.Fatalf("%s %+v: %v", path, body, err)
	}
	return v
}

func TestFilters(t *testing.T) {
	b := admintest.New(t)
	delivered, deferred, ready, suspended := b.AcceptSamples()
	c := newClient(t, b)
	for _, tt := range []struct {
		q    []string
		want []mail.ID
	}{
		{nil, []mail.ID{deferred, ready, suspended}},
		{[]string{"state", "all"}, []mail.ID{delivered, deferred, ready, suspended}},
		{[]string{"state", "all", "limit", "2"}, []mail.ID{delivered, deferred}},
		{[]string{"state", "safety-net"}, []mail.ID{delivered}},
		{[]string{"state", "deferred,ready"}, []mail.ID{deferred, ready}},
		{[]string{"state", "deferred", "state", "suspended"}, []mail.ID{deferred, suspended}},
		{[]string{"state", "delivered"}, []mail.ID{delivered}},
		{[]string{"id", delivered.String()}, []mail.ID{delivered}},
		{[]string{"message_id", "1@client.test"}, []mail.ID{delivered}},
		{[]string{"message_id", "<1@client.test>", "state", "active"}, nil},
		{[]string{"sender", "<>"}, []mail.ID{ready}},
		{[]string{"sender", "ANN@client.test"}, []mail.ID{deferred}},
		{[]string{"sender", "@other.test"}, []mail.ID{suspended}},
		{[]string{"sender", "a*@client.*"}, []mail.ID{deferred}},
		{[]string{"recipient", "bob@example.test"}, []mail.ID{suspended}},
		{[]string{"recipient", "bob@example.test", "state", "all"}, []mail.ID{delivered, suspended}},
		{[]string{"database", "db1", "size", "1MB.."}, []mail.ID{deferred}},
		{[]string{"queue", "DB1", "state", "deferred"}, []mail.ID{deferred}},
		{[]string{"queue", "smtp://out.test:25"}, nil},
		{[]string{"size", "..2000"}, []mail.ID{ready}},
		{[]string{"size", "2000..3000"}, []mail.ID{ready, suspended}},
		{[]string{"older_than", "1m30s"}, []mail.ID{deferred}},
		{[]string{"newer_than", "30s"}, []mail.ID{suspended}},
		{[]string{"newer_than", "2026-03-01T12:03:00Z"}, []mail.ID{ready, suspended}},
		{[]string{"newer_than", "2026-03-01T12:03:00Z", "older_than", "2026-03-01T12:04:00Z"}, []mail.ID{ready}},
		{[]string{"start", "1h"}, []mail.ID{delivered}},
		{[]string{"start", "1m"}, nil},
		{[]string{"member", "m1"}, []mail.ID{deferred, ready, suspended}},
		{[]string{"error_match", "Busy$"}, []mail.ID{deferred}},
	} {
		var got []mail.ID
		list := get[api.List[api.Message]](t, c, "/v1/messages", tt.q...)
		for _, m := range list.Items {
			got = append(got, m.ID)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%v: got %v, want %v", tt.q, got, tt.want)
		}
		if list.Index != b.Index || list.Time != b.Now {
			t.Errorf("%v: as of %d %v", tt.q, list.Index, list.Time)
		}
		var lines []mail.ID
		err := api.Each(t.Context(), c, "/v1/messages", query(tt.q...), func(m api.Message) error { lines = append(lines, m.ID); return nil })
		if err != nil || !slices.Equal(lines, tt.want) {
			t.Errorf("%v: lines %v %v", tt.q, lines, err)
		}
	}
	if !get[api.List[api.Message]](t, c, "/v1/messages", "limit", "1").More {
		t.Error("truncated list is not marked as incomplete")
	}
}

func TestMessagesWithFewerCopiesAreReportedUntilRepaired(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	b.Accept(1, "ann@client.test", 1000, "bob@example.test")
	b.Must(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	few := b.Accept(2, "ann@client.test", 1000, "bob@example.test", admintest.OnlyM1)
	for _, state := range []string{"without-shadow", "under-replicated"} {
		list := get[api.List[api.Message]](t, c, "/v1/messages", "state", state).Items
		if len(list) != 1 || list[0].ID != few || !list[0].UnderReplicated {
			t.Errorf("%s: %+v", state, list)
		}
	}
	st := get[api.Status](t, c, "/v1/status")
	if st.Queue.NoShadow != 1 || st.Queue.UnderReplicated != 1 || st.Health != "degraded" || len(st.Reasons) != 2 {
		t.Errorf("status: %s %q %+v", st.Health, st.Reasons, st.Queue)
	}
	b.Must(command.KindTick, command.Tick{Complete: []command.Complete{{Member: admintest.M2, Index: b.Index}}})
	b.Must(command.KindProtect, command.Limit{Rows: 10})
	st = get[api.Status](t, c, "/v1/status")
	if n := len(get[api.List[api.Message]](t, c, "/v1/messages", "state", "without-shadow,under-replicated").Items); n != 0 || st.Health != "healthy" {
		t.Errorf("repaired: %d, %s %q", n, st.Health, st.Reasons)
	}
}

func TestErrors(t *testing.T) {
	b := admintest.New(t)
	_, _, ready, _ := b.AcceptSamples()
	c := newClient(t, b)
	all := api.MessageRequest{All: true}
	for _, tt := range []struct {
		path   string
		q      url.Values
		body   any // nil: GET
		status int
		text   string // expected substring of the error
	}{
		{"/v1/nothing", nil, nil, 404, "unknown endpoint GET /v1/nothing"},
		{"/v1/messages", query("state", "lost"), nil, 400, "state"},
		{"/v1/messages", query("older_than", "soon"), nil, 400, "older-than"},
		{"/v1/messages", query("database", "DB2"), nil, 404, `database "DB2" not found`},
		{"/v1/messages", query("queue", "DB2"), nil, 404, `database "DB2" not found`},
		{"/v1/messages", query("member", "m9"), nil, 404, `member "m9" not found`},
		{"/v1/messages", query("size", "5MB..1MB"), nil, 400, "size"},
		{"/v1/messages", query("limit", "0"), nil, 400, "limit"},
		{"/v1/messages", query("error_match", "("), nil, 400, "error-match"},
		{"/v1/messages", query("start", "yesterday"), nil, 400, "start"},
		{"/v1/messages", query("id", "x"), nil, 400, "id"},
		{"/v1/messages", query("id", mail.NewID(1, 1, 0).String()), nil, 404, "not found: it was never accepted"},
		{"/v1/messages/x", nil, nil, 400, "queue ID"},
		{"/v1/messages/" + mail.NewID(1, 1, 0).String(), nil, nil, 404, "not found: it was never accepted"},
		{"/v1/messages/" + ready.String() + "/content", nil, nil, 503, "no peer has"},
		{"/v1/messages/retry", nil, api.MessageRequest{}, 400, "--all"},
		{"/v1/messages/remove", query("database", ""), api.MessageRequest{}, 400, "empty"},
		{"/v1/queues/resume", nil, api.QueueRequest{Keys: []mail.QueueKey{""}}, 400, "empty"},
		{"/v1/messages/retry", query("limit", "3"), api.MessageRequest{}, 400, "--all"},
		{"/v1/messages/retry", query("sender", "x@y"), all, 400, "combined"},
		{"/v1/messages/burn", nil, all, 404, "burn"},
		{"/v1/messages/retry", nil, map[string]any{"al": true}, 400, "al"},
		{"/v1/tracking/events", nil, nil, 400, "is required"},
		{"/v1/tracking/events", query("message_id", "x"), nil, 404, "Message-ID"},
		{"/v1/tracking/events", query("id", "x"), nil, 400, "id"},
		{"/v1/queues/summary", query("by", "mood"), nil, 400, "mood"},
		{"/v1/queues/suspend", nil, api.QueueRequest{Keys: []mail.QueueKey{"DB9"}}, 404, "DB9"},
		{"/v1/queues/suspend", nil, api.QueueRequest{Keys: []mail.QueueKey{"x/y"}}, 400, "x/y"},
		{"/v1/queues/suspend", nil, api.QueueRequest{}, 400, "--all"},
		{"/v1/parameters", nil, api.ParameterRequest{}, 400, "NAME=VALUE"},
		{"/v1/parameters", nil, api.ParameterRequest{Set: map[string]string{"x": "1"}}, 404, "x"},
		{"/v1/parameters", nil, api.ParameterRequest{Set: map[string]string{"min-voters": "99"}}, 422, "between"},
		{"/v1/parameters", nil, api.ParameterRequest{Preset: "sendmail"}, 404, "sendmail"},
		{"/v1/domains/no.test", nil, nil, 404, "no.test"},
		{"/v1/resolve", nil, nil, 400, "address"},
		{"/v1/resolve", query("address", "@"), nil, 400, "address"},
		{"/v1/directory", nil, api.DirectoryRequest{Mode: "add", Domains: []api.Domain{{Name: "example.test", Kind: 1, Database: "DB1"}}}, 409, "already"},
		{"/v1/directory", nil, api.DirectoryRequest{Mode: "set", Domains: []api.Domain{{Name: "new.test", Kind: 1, Database: "DB1"}}}, 404, "new.test"},
		{"/v1/directory", nil, api.DirectoryRequest{Domains: []api.Domain{{Name: "new.test", Kind: 1, Database: "DB9"}}}, 422, "DB9"},
		{"/v1/directory", nil, api.DirectoryRequest{Mailboxes: []api.Mailbox{{Address: "x"}}}, 422, "address"},
		{"/v1/directory", nil, api.DirectoryRequest{Remove: []api.ObjectName{{Kind: "group", Name: "g@example.test"}}}, 404, "g@example.test"},
		{"/v1/databases", nil, api.DatabaseRequest{Op: "add", Name: "DB1", Verify: new(true)}, 409, "already"},
		{"/v1/databases", nil, api.DatabaseRequest{Op: "add", Name: "DB 2"}, 422, "DB 2"},
		{"/v1/databases", nil, api.DatabaseRequest{Op: "remove", Name: "DB1"}, 409, "used by"},
		{"/v1/databases", nil, api.DatabaseRequest{Op: "remove", Name: "DB9"}, 404, "DB9"},
		{"/v1/databases", nil, api.DatabaseRequest{Op: "copy-set", Name: "DB1", Copies: []api.Copy{{Name: "z"}}}, 404, "z"},
		{"/v1/databases", nil, api.DatabaseRequest{Op: "copy-add", Name: "DB1", Copies: []api.Copy{{Name: "b", Addr: "pop3://x"}}}, 422, "pop3"},
		{"/v1/tokens", nil, api.TokenRequest{Role: "king"}, 400, "king"},
		{"/v1/tokens", nil, api.TokenRequest{MaxUses: 1000}, 400, "1000"},
	} {
		var err error
		if tt.body == nil {
			err = c.Get(t.Context(), tt.path, tt.q, new(any))
		} else {
			err = c.Post(t.Context(), tt.path, tt.q, tt.body, new(any))
		}
		var p *api.Problem
		if !errors.As(err, &p) || p.Status != tt.status || !strings.Contains(p.Text, tt.text) {
			t.Errorf("%s %v %+v: got %+v, want %d %q", tt.path, tt.q, tt.body, err, tt.status, tt.text)
		}
	}
	b.NoQuorum, b.Unreachable = true, map[mail.MemberID]mail.Duration{admintest.M3: 75_000}
	var p *api.Problem
	err := c.Post(t.Context(), "/v1/messages/retry", nil, all, new(any))
	if !errors.As(err, &p) || p.Status != http.StatusServiceUnavailable || p.Code != 421 || !strings.Contains(p.Text, "m3 has not responded for 1m15s; start them") {
		t.Errorf("without a quorum: %v", err)
	}
}

func TestShowAndTrack(t *testing.T) {
	b := admintest.New(t)
	delivered, _, _, _ := b.AcceptSamples()
	b.Content[mail.ContentID{15: 1}] = strings.Repeat("x", 1000)
	c := newClient(t, b)
	m := get[api.OneMessage](t, c, "/v1/messages/"+delivered.String())
	if m.ID != delivered || m.State != api.StateSafetyNet || m.Primary != "m1" || m.Shadow == "" || m.RecipientsDone != 2 ||
		len(m.Detail.Recipients) != 2 || m.Detail.Recipients[0].State != "delivered" || m.Detail.Recipients[0].Copy != "a" {
		t.Errorf("got %+v %+v", m.Message, m.Detail)
	}
	var seen []string
	for _, e := range get[api.List[api.Event]](t, c, "/v1/tracking/events", "message_id", "<1@client.test>").Items {
		seen = append(seen, string(e.Event))
	}
	if want := []string{"RECEIVE", "HAREDIRECT", "HARECEIVE", "DELIVER", "DELIVER"}; !slices.Equal(seen, want) {
		t.Errorf("got events %v", seen)
	}
	for raw, want := range map[string]string{"true": "xxx", "": "Received: from client.test ([192.0.2.1])\r\n\tby m1.test with ESMTP id " + delivered.String()} {
		body, err := c.Open(t.Context(), "/v1/messages/"+delivered.String()+"/content", query("raw", raw), "*/*")
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(body)
		body.Close()
		if err != nil || !strings.HasPrefix(string(got), want) || !strings.HasSuffix(string(got), "xxx") {
			t.Errorf("raw=%q: %q %v", raw, got, err)
		}
	}
	checkQuarantined(t, b, c)
	net := get[api.CoverageList](t, c, "/v1/safetynet", "disk", "true")
	if len(net.Items) != 1 || net.HoldTime != "2d" {
		t.Fatalf("safety net: %+v", net)
	}
	if x := net.Items[0]; x.Deliveries != 2 || x.Bytes != 2000 || x.Disk.Bytes != 1000 {
		t.Errorf("two deliveries of one message: %+v, on disk %+v", x, x.Disk)
	}
}

// checkQuarantined checks a message that a milter has modified and quarantined.
func checkQuarantined(t *testing.T, b *admintest.Boundary, c *api.Client) {
	t.Helper()
	b.Content[mail.ContentID{15: 9}] = "Bcc: y\r\nSubject: x\r\n\r\nbody\r\n"
	id := b.Must(command.KindAccept, command.Accept{Submission: mail.Submission{
		Content:  mail.Content{ID: mail.ContentID{15: 9}, Size: 28, NotAfter: b.Now.Add(10 * time.Minute)},
		Envelope: mail.Envelope{Recipients: []string{"eve@example.test"}}, Primary: admintest.M1, Holders: []mail.MemberID{admintest.M1, admintest.M2},
		Overlay:    &mail.Overlay{Added: "X-Spam: yes\r\nX-Score: 9\r\n", Omit: []string{"Bcc"}, SizeDelta: 17},
		Quarantine: "looks odd", Filtered: []string{"rspamd: 2 header changes"},
	}}).ID
	m := get[api.OneMessage](t, c, "/v1/messages/"+id.String())
	if m.State != api.StateSuspended || m.LastError != "quarantine: looks odd" || m.Detail.Quarantine != "looks odd" {
		t.Errorf("got %+v %+v", m.Message, m.Detail)
	}
	if list := get[api.List[api.Message]](t, c, "/v1/messages", "error_match", "odd").Items; len(list) != 1 || list[0].ID != id {
		t.Errorf("filtering by reason: got %+v", list)
	}
	body, err := c.Open(t.Context(), "/v1/messages/"+id.String()+"/content", nil, "*/*")
	if err != nil {
		t.Fatal(err)
	}
	defer body.Close()
	if got, err := io.ReadAll(body); err != nil || strings.Contains(string(got), "Bcc") || !strings.HasSuffix(string(got), "\r\nX-Spam: yes\r\nX-Score: 9\r\nSubject: x\r\n\r\nbody\r\n") {
		t.Errorf("content %q, %v", got, err)
	}
}

func TestChangeMessages(t *testing.T) {
	b := admintest.New(t)
	delivered, deferred, ready, suspended := b.AcceptSamples()
	c := newClient(t, b)
	order := func(op string, q url.Values, o api.MessageRequest) api.Change {
		t.Helper()
		return post[api.Change](t, c, "/v1/messages/"+op, q, o)
	}
	state := func(id mail.ID) api.State { return get[api.OneMessage](t, c, "/v1/messages/"+id.String()).State }

	dryRun := api.MessageRequest{DryRun: true}
	if got := order("delete", query("state", "deferred"), dryRun); got.Count != 1 || got.Index != 0 || state(deferred) != api.StateDeferred {
		t.Errorf("dry run: %+v", got)
	}
	if got := order("retry", query("state", "deferred"), api.MessageRequest{}); got.Count != 1 || got.Index != b.Index || state(deferred) != api.StateReady {
		t.Errorf("retry: %+v", got)
	}
	if got := order("suspend", nil, api.MessageRequest{All: true}); got.Count != 2 || state(ready) != api.StateSuspended {
		t.Errorf("suspend: %+v", got)
	}
	got := order("resume", nil, api.MessageRequest{IDs: []mail.ID{suspended, delivered}})
	if got.Count != 1 || got.Items[1].Action != "skip" || !strings.HasPrefix(got.Items[1].Reason, "finished") {
		t.Errorf("resume: %+v", got)
	}
	order("delete", nil, api.MessageRequest{IDs: []mail.ID{suspended}, By: "op", Reason: "spam"})
	m := get[api.OneMessage](t, c, "/v1/messages/"+suspended.String())
	if r := m.Detail.Recipients[0]; r.State != "deleted" || r.Reply.Text != "deleted by op: spam" {
		t.Errorf("deleted: %+v", r)
	}
}

func TestQueues(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	c := newClient(t, b)
	list := get[api.List[api.Queue]](t, c, "/v1/queues").Items
	if len(list) != 1 || list[0].Name != "db/DB1" || list[0].Messages != 3 || list[0].Deferred != 1 || list[0].LastError != "451 4.3.0 mailbox busy" {
		t.Errorf("queues: %+v", list)
	}
	for by, want := range map[string]string{"destination": "db/DB1", "database": "DB1", "domain": "example.test", "sender": "<>",
		"member": "m1", "state": "deferred", "error": "(none)"} {
		list := get[api.List[api.QueueGroup]](t, c, "/v1/queues/summary", "by", by).Items
		if !slices.ContainsFunc(list, func(g api.QueueGroup) bool { return g.Name == want }) {
			t.Errorf("by %s: %+v", by, list)
		}
	}
	unsanitized := api.ChangeRequest{Reason: "upgrade\x1b", By: "op"}
	post[api.Change](t, c, "/v1/queues/suspend", nil, api.QueueRequest{Keys: []mail.QueueKey{"db1"}, ChangeRequest: unsanitized})
	post[api.Change](t, c, "/v1/queues/suspend", nil, api.QueueRequest{All: true})
	list = get[api.List[api.Queue]](t, c, "/v1/queues").Items
	if len(list) != 2 || list[0].Name != api.AllQueues || !list[1].Suspended || list[1].Reason != "upgrade" || list[1].SuspendedBy != "op" {
		t.Errorf("suspended: %+v", list)
	}
	if got := post[api.Change](t, c, "/v1/queues/resume", nil, api.QueueRequest{All: true}); got.Count != 1 {
		t.Errorf("resumed: %+v", got)
	}
	post[api.Change](t, c, "/v1/queues/resume", nil, api.QueueRequest{Keys: []mail.QueueKey{"DB1"}})
	if got := post[api.Change](t, c, "/v1/queues/resume", nil, api.QueueRequest{Keys: []mail.QueueKey{"DB1"}}); got.Count != 0 || got.Items[0].Action != "skip" {
		t.Errorf("resumed twice: %+v", got)
	}
}

func TestParameters(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	value := func(name string) string {
		for _, p := range get[api.List[api.Parameter]](t, c, "/v1/parameters").Items {
			if p.Name == name {
				return p.Value
			}
		}
		return ""
	}
	got := post[api.Change](t, c, "/v1/parameters", nil, api.ParameterRequest{Preset: "exchange"})
	if value("shadow-resubmit-time-span") != "3h" || value("message-size-max") != "10MiB" || value("reject-message-on-shadow-failure") != "true" || got.Count == 0 {
		t.Errorf("preset: %+v", got)
	}
	got = post[api.Change](t, c, "/v1/parameters", nil, api.ParameterRequest{Set: map[string]string{"failover-after": "1m"}, DryRun: true})
	if got.Items[0].From != "30s" || got.Items[0].To != "1m" || value("failover-after") != "30s" {
		t.Errorf("dry run: %+v", got)
	}
	post[api.Change](t, c, "/v1/parameters", nil, api.ParameterRequest{Set: map[string]string{"message-size-max": ""}})
	if value("message-size-max") != "150MiB" {
		t.Error("an empty value did not restore the default")
	}
	got = post[api.Change](t, c, "/v1/parameters", nil, api.ParameterRequest{Set: map[string]string{"safety-net-hold-time": "2h", "replication-slack": "3h"}})
	if len(got.Warnings) != 1 || !strings.Contains(got.Warnings[0], "copy a") {
		t.Errorf("warnings: %q", got.Warnings)
	}
}

func TestDatabases(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	add := func(o api.DatabaseRequest) api.Change {
		t.Helper()
		return post[api.Change](t, c, "/v1/databases", nil, o)
	}
	add(api.DatabaseRequest{Op: "add", Name: "DB2", Copies: []api.Copy{{Name: "x", Addr: "maildir:/x"}}})
	add(api.DatabaseRequest{Op: "copy-add", Name: "db2", Copies: []api.Copy{{Name: "y", Addr: "maildir:/y", Lag: mail.Duration(time.Hour.Milliseconds()), Live: true}}})
	got := add(api.DatabaseRequest{Op: "copy-set", Name: "DB2", Copies: []api.Copy{{Name: "y", Addr: "maildir:/z"}}})
	if got.Items[0].From != "maildir:/y lag=1h replication=live" || got.Items[0].To != "maildir:/z" || got.Items[0].Name != "DB2/y" {
		t.Errorf("set: %+v", got.Items)
	}
	if d := get[api.One[api.Database]](t, c, "/v1/databases/db2").Item; d.Name != "DB2" || d.Active != "x" || d.Copies[1].Addr != "maildir:/z" {
		t.Errorf("show: %+v", d)
	}
	add(api.DatabaseRequest{Op: "copy-remove", Name: "DB2", Copies: []api.Copy{{Name: "y"}}})
	add(api.DatabaseRequest{Op: "remove", Name: "DB2"})
	if list := get[api.List[api.Database]](t, c, "/v1/databases").Items; len(list) != 1 {
		t.Errorf("list: %+v", list)
	}
}

func TestDirectoryAndImport(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	doc := api.Document{
		Databases: []api.DocumentDatabase{{Name: "DB1", Copies: []api.Copy{{Name: "a", Addr: "lmtp://127.0.0.1:25"}, {Name: "b", Addr: "maildir:/b"}}},
			{Name: "DB2", Copies: []api.Copy{{Name: "a", Addr: "maildir:/2"}}}},
		Domains:   []api.Domain{{Name: "example.test", Kind: 1, Database: "DB1"}, {Name: "*", Kind: 2, NextHop: "smtp://out.test:25"}},
		Mailboxes: []api.DocumentMailbox{{Address: "ann@example.test", Database: "db2", Aliases: []string{"a@example.test", "z@example.test"}}},
		Groups:    []api.DocumentGroup{{Address: "all@example.test", Members: []string{"ann@example.test", "far@away.test"}}},
	}
	order := api.ImportRequest{Document: doc, Force: true, DryRun: true}
	if got := post[api.Change](t, c, "/v1/import", nil, order); got.Count != 8 || got.Index != 0 {
		t.Errorf("dry run: %+v", got)
	}
	order.DryRun = false
	post[api.Change](t, c, "/v1/import", nil, order)
	if got := post[api.Change](t, c, "/v1/import", nil, order); got.Count != 0 || got.Index != 0 {
		t.Errorf("imported twice: %+v", got)
	}
	out := get[api.ExportedDocument](t, c, "/v1/directory").Document
	if len(out.Mailboxes) != 1 || out.Mailboxes[0].Database != "DB2" || len(out.Domains) != 2 || len(out.Databases) != 2 || len(out.Groups) != 1 {
		t.Errorf("export: %+v", out)
	}
	if got := post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Document: out}); got.Count != 0 {
		t.Errorf("reimporting an export made changes: %+v", got)
	}
	if list := get[api.List[api.Mailbox]](t, c, "/v1/mailboxes").Items; len(list) != 1 {
		t.Errorf("mailboxes: %+v", list)
	}
	var to []string
	for _, x := range get[api.List[api.Resolution]](t, c, "/v1/resolve", "address", "all@example.test", "address", "no@example.test").Items {
		to = append(to, x.Kind+" "+x.Address)
	}
	slices.Sort(to)
	if want := []string{"failed no@example.test", "mailbox ann@example.test", "relay far@away.test"}; !slices.Equal(to, want) {
		t.Errorf("resolved %q", to)
	}
	g := get[api.One[api.AddressGroup]](t, c, "/v1/groups/all@example.test").Item
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Mode: "set", Groups: []api.AddressGroup{g}})
	if again := get[api.One[api.AddressGroup]](t, c, "/v1/groups/all@example.test").Item; again.Version != g.Version {
		t.Error("an unchanged group has a new version")
	}
	var inUse *api.Problem
	domain := api.ObjectName{Kind: "domain", Name: "example.test"}
	err := c.Post(t.Context(), "/v1/directory", nil, api.DirectoryRequest{DryRun: true, Remove: []api.ObjectName{domain}}, new(any))
	if !errors.As(err, &inUse) || inUse.Status != 409 || !strings.Contains(inUse.Text, "ann@example.test") {
		t.Errorf("removing a domain with a mailbox: got %v, want a conflict that names the mailbox", err)
	}
	all := []api.ObjectName{domain, {Kind: "group", Name: "all@example.test"}, {Kind: "mailbox", Name: "ann@example.test"}}
	err = c.Post(t.Context(), "/v1/directory", nil, api.DirectoryRequest{DryRun: true, Remove: all}, new(any))
	if err != nil {
		t.Errorf("removing a domain together with its addresses: %v", err)
	}
	added := []api.Mailbox{{Address: "new@example.test", Database: "DB1"}}
	err = c.Post(t.Context(), "/v1/directory", nil, api.DirectoryRequest{DryRun: true, Remove: all, Mailboxes: added}, new(any))
	if !errors.As(err, &inUse) || !strings.Contains(inUse.Text, "new@example.test") {
		t.Errorf("removing a domain while a mailbox is added: got %v, want a conflict that names the mailbox", err)
	}
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Remove: []api.ObjectName{{Kind: "group", Name: "ALL@example.test"}, {Kind: "mailbox", Name: "ann@example.test"}}})
	if get[api.One[api.Domain]](t, c, "/v1/domains/EXAMPLE.test").Item.AnyMailbox {
		t.Error("the domain was not changed")
	}
	var p *api.Problem
	if err := c.Get(t.Context(), "/v1/mailboxes/a@example.test", nil, new(any)); !errors.As(err, &p) || p.Status != 404 {
		t.Errorf("removed mailbox: %v", err)
	}
}

func TestLargeChangesAreSplitIntoBatches(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	var doc api.Document
	for i := range planner.ObjectsPerEntry + 50 {
		doc.Mailboxes = append(doc.Mailboxes, api.DocumentMailbox{Address: "u" + strconv.Itoa(i) + "@example.test", Database: "DB1"})
	}
	before := b.Index
	if got := post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Document: doc}); got.Count != len(doc.Mailboxes) || b.Index != before+2 {
		t.Errorf("%d changed in %d entries", got.Count, b.Index-before)
	}
}

// An address must never be unknown while it moves to another mailbox, however
// long the list is.
func TestAddressesMoveInOneLogEntry(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	box := func(name string, aliases ...string) api.DocumentMailbox { // nil aliases keep the existing ones
		return api.DocumentMailbox{Address: name + "@example.test", Database: "DB1", Aliases: aliases}
	}
	post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Source: "hr", Document: api.Document{Mailboxes: []api.DocumentMailbox{
		box("leaves", "one@example.test", "six@example.test"), box("loses", "two@example.test"), box("swaps", "three@example.test"), box("too", "four@example.test"),
		box("first", "five@example.test")}}})
	doc := api.Document{Mailboxes: []api.DocumentMailbox{
		box("first"), box("gets", "one@example.test", "two@example.test"), box("swaps", "four@example.test"), box("ann", "a@example.test")}}
	for i := range 2 * planner.ObjectsPerEntry {
		doc.Mailboxes = append(doc.Mailboxes, box("u"+strconv.Itoa(i)))
	}
	doc.Mailboxes = append(doc.Mailboxes, box("loses"), box("too", "three@example.test"), box("last", "five@example.test", "six@example.test"))
	b.AfterEntry = func(v *tables.View) {
		for _, address := range []string{"one", "two", "three", "four", "five", "six"} {
			if _, ok := v.Mailbox(address + "@example.test"); !ok {
				t.Errorf("%s is unknown after entry %d", address, b.Index)
			}
		}
	}
	post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Source: "hr", Document: doc, Force: true})
	b.AfterEntry = nil
	for address, want := range map[string]string{"one": "gets", "two": "gets", "three": "too", "four": "swaps", "five": "last", "six": "last"} {
		if got := get[api.One[api.Mailbox]](t, c, "/v1/mailboxes/"+address+"@example.test").Item.Address; got != want+"@example.test" {
			t.Errorf("%s belongs to %s, want %s", address, got, want)
		}
	}
	if got := post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Source: "hr", Document: doc}); got.Count != 0 {
		t.Errorf("second import: %d changes", got.Count)
	}
}

func TestImportKeepsWhatTheFileDoesNotContain(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Document: api.Document{Mailboxes: []api.DocumentMailbox{{Address: "ann@example.test", Database: "DB1", Aliases: []string{"postmaster@example.test"}}}}})
	exported := get[api.ExportedDocument](t, c, "/v1/directory").Document
	for _, aliases := range [][]string{nil, {}} {
		post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Document: api.Document{Mailboxes: []api.DocumentMailbox{{Address: "ann@example.test", Database: "DB1", Aliases: aliases}}}, Force: true})
		err := c.Get(t.Context(), "/v1/mailboxes/postmaster@example.test", nil, new(any))
		if (err == nil) != (aliases == nil) {
			t.Errorf("aliases %#v: %v", aliases, err)
		}
	}
	// If an alias becomes a mailbox, the other aliases must stay.
	for _, ann := range [][]string{nil, {"b@example.test"}} {
		post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Document: api.Document{Mailboxes: []api.DocumentMailbox{{Address: "ann@example.test", Database: "DB1", Aliases: []string{"a@example.test", "postmaster@example.test"}}}}})
		post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Document: api.Document{Mailboxes: []api.DocumentMailbox{{Address: "ann@example.test", Database: "DB1", Aliases: ann}, {Address: "a@example.test", Database: "DB1", Aliases: nil}}}, Force: true})
		if m := get[api.One[api.Mailbox]](t, c, "/v1/mailboxes/a@example.test").Item; m.Address != "a@example.test" || len(m.Aliases) > 0 {
			t.Errorf("%+v", m)
		}
		post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Remove: []api.ObjectName{{Kind: "mailbox", Name: "a@example.test"}}})
	}

	// An import never sets a copy's data-through time.
	through := func(at mail.Time) mail.Time {
		post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Document: api.Document{Databases: []api.DocumentDatabase{{Name: "DB1", Copies: []api.Copy{{Name: "b", Addr: "maildir:/b", DataThrough: at}}}}}})
		for _, x := range get[api.One[api.Database]](t, c, "/v1/databases/DB1").Item.Copies {
			if x.Name == "b" {
				return x.DataThrough
			}
		}
		return -1
	}
	if first, then := through(5000), through(9000); first != 0 || then != 0 {
		t.Errorf("got data-through times %d and %d, want 0", first, then)
	}
	for _, d := range get[api.ExportedDocument](t, c, "/v1/directory").Databases {
		for _, x := range d.Copies {
			if x.DataThrough != 0 {
				t.Errorf("exported: %+v", x)
			}
		}
	}
	if len(exported.Mailboxes) == 0 || exported.Mailboxes[0].Aliases == nil {
		t.Errorf("exported: %+v", exported.Mailboxes)
	}
}

func TestBoundaryEndpoints(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	if got := post[api.Token](t, c, "/v1/tokens", nil, api.TokenRequest{MaxUses: 2}); got.Token != "token-member-2-1h0m0s" {
		t.Errorf("token: %+v", got)
	}
	members := get[api.List[api.MemberInfo]](t, c, "/v1/members").Items
	if len(members) != 3 || members[0].Role != api.RoleLeader || members[1].Progress.AppliedIndex != 97 || members[2].State != api.MemberUp {
		t.Errorf("members: %+v", members)
	}
	for _, tt := range []struct {
		hashes []api.MemberHash
		equal  bool
	}{
		{nil, false},
		{[]api.MemberHash{{Member: "m1", Index: 5, Hash: "aa", Error: ""}, {Member: "m2", Index: 5, Hash: "aa", Error: ""}}, true},
		{[]api.MemberHash{{Member: "m1", Index: 5, Hash: "aa", Error: ""}, {Member: "m2", Index: 5, Hash: "bb", Error: ""}}, false},
		{[]api.MemberHash{{Member: "m1", Index: 5, Hash: "aa", Error: ""}, {Member: "m2", Index: 0, Hash: "", Error: "down"}}, false},
	} {
		b.Hashes = tt.hashes
		if got := post[api.Hashes](t, c, "/v1/state/hash", nil, api.ChangeRequest{}); got.Equal != tt.equal {
			t.Errorf("%+v: equal %v", tt.hashes, got.Equal)
		}
	}
}

func TestSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	if err := api.NewClient(path).Get(t.Context(), "/v1/status", nil, new(any)); !errors.Is(err, api.ErrUnreachable) {
		t.Errorf("with no member listening: got %v, want ErrUnreachable", err)
	}
	l, err := Listen(path, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	if i, err := os.Stat(path); err != nil || i.Mode().Perm() != 0o600 {
		t.Errorf("mode %v %v", i.Mode(), err)
	}
	if _, err := Listen(path, 0o600); err == nil {
		t.Error("Listen succeeded on a socket that is in use")
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false) // simulate a killed process
	l.Close()
	if l, err = Listen(path, 0o600); err != nil {
		t.Fatalf("socket of a dead process: %v", err)
	}
	l.Close()
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Listen(path, 0o600); err == nil {
		t.Error("Listen replaced a regular file with a socket")
	}
}

func TestIncompleteListIsAnError(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	c := newClient(t, b)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := c.Get(ctx, "/v1/messages", nil, new(api.List[api.Message])); err == nil {
		t.Error("a cancelled request succeeded")
	}
}

func TestDryRunReturnsTheSameErrorAsTheChange(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	c := newClient(t, b)
	remove := func(dry bool) string {
		err := c.Post(t.Context(), "/v1/databases", nil, api.DatabaseRequest{DryRun: dry, Op: "remove", Name: "DB1"}, new(api.Change))
		if err == nil {
			return ""
		}
		return err.Error()
	}
	if dry, real := remove(true), remove(false); dry == "" || dry != real {
		t.Errorf("removing a database with mail: dry run %q, change %q", dry, real)
	}
}

func TestQueueOfRemovedDatabaseCanBeResumed(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB8", Copies: []tables.Copy{{Name: "a", Addr: "lmtp://db8:24"}}})
	post[api.Change](t, c, "/v1/queues/suspend", nil, api.QueueRequest{Keys: []mail.QueueKey{"DB8"}})
	b.Must(command.KindDatabase, command.DatabaseChange{Op: "remove", Name: "DB8"})
	b.Must(command.KindQueue, command.QueueChange{Key: "db/DB7", Suspend: true}) // a database that has since been removed
	if ch := post[api.Change](t, c, "/v1/queues/resume", nil, api.QueueRequest{Keys: []mail.QueueKey{"db/DB7"}}); ch.Count != 1 {
		t.Errorf("%+v", ch)
	}
	if st := get[api.Status](t, c, "/v1/status"); len(st.Suspensions) > 0 {
		t.Errorf("still suspended: %v", st.Suspensions)
	}
}

// The console polls every second, so its requests mustn't rescan the queue each time.
func TestRecentStatusUsesCachedQueueCounts(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	count := func(q ...string) int { return get[api.Status](t, c, "/v1/status", q...).Queue.Messages }
	for n, want := range []int{0, 0} {
		if got := count("recent", "true"); got != want {
			t.Errorf("with %d messages in the queue, got a count of %d", n, got)
		}
		b.Accept(byte(n+1), "ann@client.test", 1000, "bob@example.test")
	}
	if got := count(); got != 2 {
		t.Errorf("got %d queued messages, want 2", got)
	}
}
