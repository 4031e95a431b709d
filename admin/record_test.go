package admin

import (
	"bytes"
	"fmt"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

func TestChangesAreLoggedWithOldAndNewValue(t *testing.T) {
	var out bytes.Buffer
	s := newServer(admintest.New(t))
	s.Logger = hclog.New(&hclog.LoggerOptions{Output: &out, DisableTime: true})
	c := clientOf(t, s)
	by := api.ChangeRequest{By: "root", Reason: "ticket 7"}
	if _, err := s.Proposer.Propose(t.Context(), command.KindTermStart, command.TermStart{Term: 2, Leader: admintest.M1}); err != nil {
		t.Fatal(err)
	}
	known := uint64(0) // index of the last event
	for _, tt := range []struct {
		path string
		body any
		want []string
	}{
		{"/v1/directory", api.DirectoryRequest{ChangeRequest: by, Force: true, Mailboxes: []api.Mailbox{{Address: "ann@example.test", Database: "DB1"}}, Domains: []api.Domain{{Name: "example.test", Kind: api.Accepted, Database: "DB1"}}},
			[]string{`kind=domain name=example.test action=set from="accepted any-mailbox database=DB1" to="accepted database=DB1" by=root reason="ticket 7"`,
				`kind=mailbox name=ann@example.test action=add from="" to=database=DB1`}},
		{"/v1/directory", api.DirectoryRequest{ChangeRequest: by, Mailboxes: []api.Mailbox{{Address: "ann@example.test", Database: "DB1"}}}, nil},
		{"/v1/directory", api.DirectoryRequest{ChangeRequest: by, NextHops: []api.NextHop{{Address: "smtp://out.test:25", Credential: "isp"}}}, []string{`kind=next-hop name=smtp://out.test:25 action=add`}},
		{"/v1/parameters", api.ParameterRequest{ChangeRequest: by, Set: map[string]string{"min-voters": "1"}}, []string{`kind=parameter name=min-voters action=set from=3 to=1 by=root`}},
		{"/v1/databases", api.DatabaseRequest{ChangeRequest: by, Op: "copy-add", Name: "DB1", Copies: []api.Copy{{Name: "b", Addr: "lmtp://127.0.0.2:24"}}}, []string{`kind=copy name=DB1/b action=add`}},
		{"/v1/databases/DB1/activate", api.ActivateRequest{ChangeRequest: by, Copy: "b"}, []string{`kind=database name=DB1 action=activate from="copy a, activation 1" to="copy b, activation 2`}},
		{"/v1/leader", api.LeaderRequest{ChangeRequest: by, Member: "m2"}, []string{`kind=member name=m2 action=lead`}},
		{"/v1/leader", api.LeaderRequest{ChangeRequest: by, Member: "m1"}, nil}, // already the leader
		{"/v1/queues/suspend", api.QueueRequest{ChangeRequest: by, Keys: []mail.QueueKey{"DB1"}}, []string{`kind=queue name=db/DB1 action=suspend`}},
		{"/v1/directory", api.DirectoryRequest{By: "root", DryRun: true,
			Remove: []api.ObjectName{{Kind: "mailbox", Name: "ann@example.test"}}}, nil},
	} {
		out.Reset()
		post[any](t, c, tt.path, nil, tt.body)
		isRequest := func(line string) bool { return strings.Contains(line, "admin request") }
		lines := slices.DeleteFunc(slices.Collect(strings.Lines(out.String())), isRequest)
		if len(lines) != len(tt.want) {
			t.Errorf("%s: %d lines in the log, want %d:\n%s", tt.path, len(lines), len(tt.want), out.String())
			continue
		}
		for i, want := range tt.want {
			if !strings.Contains(lines[i], "changed by an administrator: "+want) {
				t.Errorf("%s: log line %q, want %q", tt.path, lines[i], want)
			}
		}
		events := get[api.List[api.BoundaryEvent]](t, c, "/v1/events", "after", fmt.Sprint(known), "made_by", "root").Items
		if len(events) != len(tt.want) {
			t.Errorf("%s: %d events, want %d: %+v", tt.path, len(events), len(tt.want), events)
		}
		for _, e := range events {
			known = max(known, e.Index)
			if e.Reason != "ticket 7" || !strings.Contains(out.String(), fmt.Sprintf("kind=%s name=%s ", e.Object, e.Name)) {
				t.Errorf("%s: the event %+v is not in the log:\n%s", tt.path, e, out.String())
			}
		}
	}
}

func TestLongValuesAreShortenedToTheirDifference(t *testing.T) {
	long := strings.Repeat("x@example.test,", 1000)
	from, to := shortenValues(long+"old"+long, long+"new"+long)
	if !strings.Contains(from, "old") || !strings.Contains(to, "new") || len(from)+len(to) > 2*maxValueBytes {
		t.Errorf("the difference is lost or too long: %q, %q", from, to)
	}
	if from, to := shortenValues("", long); from != "" || len(to) > maxValueBytes+len("…") {
		t.Errorf("%q, %d bytes", from, len(to))
	}
}

// If a change fails partway through, the events list only the objects that were
// actually changed.
func TestEventsNameOnlyWhatWasChanged(t *testing.T) {
	b := admintest.New(t)
	var ids []string
	for n := range byte(3) {
		ids = append(ids, b.Accept(n+1, "ann@client.test", 10, "bob@example.test", "cy@example.test").String())
	}
	b.AfterEntry = func(*tables.View) { b.NoQuorum = true } // after the first step
	c := clientOf(t, newServer(b))
	order := api.MessageRequest{By: "root", To: "dan@example.test"}
	err := c.Post(t.Context(), "/v1/messages/redirect", url.Values{"recipient": {"bob@example.test"}, "id": ids}, order, nil)
	if err == nil {
		t.Fatal("the change was completed without a quorum")
	}
	events := get[api.List[api.BoundaryEvent]](t, c, "/v1/events", "made_by", "root").Items
	if len(events) != 1 || events[0].Name != ids[0] || events[0].To != "dan@example.test" {
		t.Errorf("events %+v, want only message %s", events, ids[0])
	}
}

// A change's audit record must fit in a log entry, however many objects it affects.
func TestAuditRecordSizeIsLimited(t *testing.T) {
	var items []api.ChangeItem
	for i := range maxAuditChanges + 5 {
		items = append(items, api.ChangeItem{Kind: "domain", Name: fmt.Sprint(i), Action: "set", From: strings.Repeat("a", 99)}, api.ChangeItem{Kind: "domain", Action: "none"})
	}
	items = append(items, api.ChangeItem{Kind: "copy", Name: "DB1/b", Action: "report"}) // automated, and sent every few seconds
	r := newAuditRecord(api.ChangeRequest{By: "ann"}, items)
	last := r.Changes[len(r.Changes)-1]
	if len(r.Changes) != maxAuditChanges || r.Omitted != 5 || r.Changes[0].From == "" || last.From != "" || last.Name == "" {
		t.Errorf("%d changes and %d more, the last one is %+v", len(r.Changes), r.Omitted, last)
	}
}

func TestAccessLogHidesLogins(t *testing.T) {
	for uri, want := range map[string]string{
		"/v1/next-hops/smtp:%2F%2Fann:s3cret@out.test/test":         "/v1/next-hops/.../test",
		"/v1/messages?queue=relay/smtp://ann:s3cret@out.test&max=1": "/v1/messages?...&max=1",
		"/v1/messages?queue=smtp://out.test&sender=ann@x.test":      "/v1/messages?queue=smtp://out.test&sender=ann@x.test",
	} {
		if got := hideLogins(httptest.NewRequest("GET", uri, nil).URL); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
