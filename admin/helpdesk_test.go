package admin

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// sendAsHelpdesk sends a request on behalf of the user anna, using the helpdesk
// certificate "web".
func sendAsHelpdesk(b *admintest.Boundary, request, body string) *httptest.ResponseRecorder {
	method, target, _ := strings.Cut(request, " ")
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{Subject: pkix.Name{CommonName: "web"}}}}
	r.Header.Set(api.HeaderUser, "anna")
	w := httptest.NewRecorder()
	s := newServer(b)
	s.Tracking = func(context.Context, api.Filter) (api.Tracked, error) { return api.Tracked{}, nil }
	s.Remote(clients(tables.RoleHelpdesk)).ServeHTTP(w, r)
	return w
}

func TestHelpdeskIsForbiddenOnAllOtherRoutes(t *testing.T) {
	want := []string{
		"GET /v1/members", "GET /v1/messages", "GET /v1/messages/{id}", "GET /v1/queues", "GET /v1/queues/summary",
		"GET /v1/requests", "GET /v1/requests/{id}", "GET /v1/status", "GET /v1/tracking", "GET /v1/tracking/events",
		"POST /v1/messages/retry", "POST /v1/queues/retry", "POST /v1/requests",
	}
	b := admintest.New(t)
	var allowed []string
	for _, rt := range routes {
		for _, op := range append([]ops.Op{ops.Retry}, rt.ops...) {
			request := strings.Replace(rt.pattern, "{op}", string(op), 1)
			if sendAsHelpdesk(b, request, `{"recipients":["bob@example.test"]}`).Code != http.StatusForbidden {
				allowed = append(allowed, request)
			}
		}
	}
	slices.Sort(allowed)
	if allowed = slices.Compact(allowed); !slices.Equal(allowed, want) {
		t.Errorf("helpdesk is allowed to send\n%q, want\n%q", allowed, want)
	}
}

func TestHelpdeskCannotBypassRoutesWithCraftedPaths(t *testing.T) {
	b := admintest.New(t)
	_, _, _, suspended := b.AcceptSamples()
	b.Content[mail.ContentID{15: 4}] = "secret"
	message := "/v1/messages/" + suspended.String()
	before := b.Index
	for _, request := range []string{
		"GET " + message + "/content",
		"HEAD " + message + "/content",
		"GET " + message + "%2Fcontent",
		"GET " + message + "/%63ontent",
		"GET /v1/status/.." + strings.TrimPrefix(message, "/v1") + "/content",
		"POST /v1/messages/retry/../resume",
		"POST /v1/messages/retry%2F..%2Fresume",
		"POST /v1/messages/resume?op=retry",
		"POST /v1/messages/RETRY",
	} {
		if w := sendAsHelpdesk(b, request, `{"all":true}`); w.Code == http.StatusOK {
			t.Errorf("%s: %s", request, w.Body)
		}
	}
	if b.Index != before {
		t.Error("a request changed the state")
	}
}

// listAll returns the messages that match query, including their recipients.
func listAll(t *testing.T, b *admintest.Boundary, query ...string) []api.Message {
	t.Helper()
	return get[api.List[api.Message]](t, newClient(t, b), "/v1/messages", append(query, "detail", "true")...).Items
}

func TestHelpdeskRetryDoesNotResumeHeldMail(t *testing.T) {
	b := admintest.New(t)
	_, poison, _, suspended := b.AcceptSamples()
	fault := mail.AttemptResult{ID: poison, Fault: &mail.Fault{Count: 2, Text: "crash"}}
	b.Must(command.KindReport, command.Report{Member: admintest.M1, Reports: []mail.AttemptResult{fault}})
	quarantined := b.Must(command.KindAccept, command.Accept{Submission: mail.Submission{
		Content:    mail.Content{ID: mail.ContentID{15: 9}, Size: 28, NotAfter: b.Now.Add(10 * time.Minute)},
		Envelope:   mail.Envelope{Recipients: []string{"eve@example.test"}},
		Primary:    admintest.M1,
		Holders:    []mail.MemberID{admintest.M1, admintest.M2},
		Quarantine: "a virus",
	}}).ID
	held := listAll(t, b, "state", "suspended,poison")
	if len(held) != 3 {
		t.Fatalf("got %d held messages, want 3", len(held))
	}
	sendAsHelpdesk(b, "POST /v1/messages/retry", fmt.Sprintf(`{"ids":["%s","%s","%s"]}`, poison, suspended, quarantined))
	sendAsHelpdesk(b, "POST /v1/messages/retry", `{"all":true}`)
	sendAsHelpdesk(b, "POST /v1/messages/retry?state=suspended,poison", `{}`)
	sendAsHelpdesk(b, "POST /v1/queues/retry", `{"all":true}`)
	sendAsHelpdesk(b, "POST /v1/requests", `{"recipients":["eve@example.test"],"allow_duplicates":true}`)
	advance(b, 1)
	if after := listAll(t, b, "state", "suspended,poison"); !reflect.DeepEqual(after, held) {
		t.Errorf("held messages changed: got\n%+v, want\n%+v", after, held)
	}
	if sent := listAll(t, b, "request", "1"); len(sent) > 0 {
		t.Errorf("quarantined mail was resubmitted: %+v", sent)
	}
}

func TestHelpdeskRetryCannotSetDestination(t *testing.T) {
	b := admintest.New(t)
	_, deferred, _, _ := b.AcceptSamples()
	for field, want := range map[string]int{
		`"to":"eve@example.test"`: http.StatusBadRequest,
		`"to_database":"DB1"`:     http.StatusBadRequest,
		`"text":"go away"`:        http.StatusBadRequest,
		`"reason":"a call"`:       http.StatusOK,
	} {
		if w := sendAsHelpdesk(b, "POST /v1/messages/retry", fmt.Sprintf(`{"ids":["%s"],%s}`, deferred, field)); w.Code != want {
			t.Errorf("%s: HTTP status %d, want %d", field, w.Code, want)
		}
	}
}

// Every request field must be explicitly allowed or forbidden here, including
// any that are added later.
func TestHelpdeskResubmitAllowsOnlyListedFields(t *testing.T) {
	b := admintest.New(t)
	id := b.Accept(1, "ann@client.test", 1000, "bob@example.test")
	fields := map[string]struct {
		value     string
		isAllowed bool
	}{
		"dry_run":              {value: `true`, isAllowed: true},
		"reason":               {value: `"a call"`, isAllowed: true},
		"by":                   {value: `"root"`, isAllowed: true}, // overwritten by the server
		"recipients":           {value: `["cy@example.test"]`, isAllowed: true},
		"own_mail":             {value: `false`, isAllowed: true}, // overwritten by the server
		"sender":               {value: `"ann@client.test"`, isAllowed: true},
		"ids":                  {value: fmt.Sprintf("[%q]", id), isAllowed: true},
		"message_id":           {value: `"1@client.test"`, isAllowed: true},
		"start":                {value: `"1h"`, isAllowed: true},
		"end":                  {value: `"1m"`, isAllowed: true},
		"allow_duplicates":     {value: `true`, isAllowed: true},
		"database":             {value: `"DB1"`},
		"resubmit_to":          {value: `"eve@example.test"`},
		"unresponsive_primary": {value: `"m1"`},
		"correlation_id":       {value: `"x"`},
		"bounced":              {value: `true`},
		"unrestored":           {value: `"1"`},
		"rate":                 {value: `1`},
		"relayed":              {value: `true`},
		"next_hop":             {value: `"mx:"`},
		"application":          {value: `"shop"`},
		"confirm":              {value: `"test"`},
	}
	for _, f := range reflect.VisibleFields(reflect.TypeFor[api.CreateResubmitRequest]()) {
		if f.Anonymous {
			continue
		}
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		want := http.StatusForbidden
		if fields[name].isAllowed {
			want = http.StatusOK
		}
		body := fmt.Sprintf(`{"recipients":["bob@example.test"],%q:%s}`, name, fields[name].value)
		if name == "recipients" { // a name can't be repeated
			body = fmt.Sprintf(`{%q:%s}`, name, fields[name].value)
		}
		if w := sendAsHelpdesk(b, "POST /v1/requests", body); w.Code != want {
			t.Errorf("%s: HTTP status %d, want %d: %s", body, w.Code, want, w.Body)
		}
	}
}

// newBoundaryWithAliases returns a cluster that has delivered mail via an
// alias, a group and a forwarding address. The alias has since moved from Bob
// to Cy.
func newBoundaryWithAliases(t *testing.T) *admintest.Boundary {
	b := admintest.New(t)
	bob := directory.Mailbox{Address: "bob@example.test", Database: "DB1", Aliases: []string{"info@example.test"}}
	b.Must(command.KindDirectory, command.Directory{
		Domains:   []directory.Domain{{Name: "partner.test", Kind: directory.Relay, NextHop: "smtp://127.0.0.1:25"}},
		Mailboxes: []directory.Mailbox{bob},
		Groups: []directory.Group{
			{Address: "team@example.test", Members: []string{"bob@example.test", "cy@example.test"}},
			{Address: "dan@example.test", Members: []string{"dan@example.test", "eve@example.test"}},
		},
	})
	delivered := mail.Outcome{Result: mail.Delivered, Reply: mail.Reply{Code: 250, Text: "ok"}, Copy: "a", Activation: 1}
	second := delivered
	second.Recipient = 1
	b.Report(b.Accept(1, "ann@client.test", 100, "info@example.test"), delivered)
	b.Report(b.Accept(2, "ann@client.test", 100, "team@example.test"), delivered, second)
	b.Report(b.Accept(3, "ann@client.test", 100, "dan@example.test"), delivered, second)
	cy := directory.Mailbox{Address: "cy@example.test", Database: "DB1", Aliases: bob.Aliases}
	bob.Aliases = nil
	b.Must(command.KindDirectory, command.Directory{Mailboxes: []directory.Mailbox{bob}})
	b.Must(command.KindDirectory, command.Directory{Mailboxes: []directory.Mailbox{cy}})
	return b
}

func TestHelpdeskCannotResubmitAnotherUsersMail(t *testing.T) {
	for recipient, want := range map[string][]string{
		"Bob@Example.test":  {"<1@client.test> bob@example.test", "<2@client.test> bob@example.test"},
		"info@example.test": {"<2@client.test> cy@example.test"},
		"dan@example.test":  {"<3@client.test> dan@example.test"},
		"*@example.test":    nil,
	} {
		b := newBoundaryWithAliases(t)
		body := fmt.Sprintf(`{"recipients":[%q],"own_mail":false}`, recipient)
		if w := sendAsHelpdesk(b, "POST /v1/requests", body); w.Code != http.StatusOK {
			t.Fatalf("%s: %s", recipient, w.Body)
		}
		advance(b, 1)
		var sent []string
		for _, m := range listAll(t, b, "request", "1") {
			for _, r := range m.Detail.Recipients {
				sent = append(sent, m.MessageID+" "+r.Address)
			}
		}
		if slices.Sort(sent); !slices.Equal(sent, want) {
			t.Errorf("%s: sent %q, want %q", recipient, sent, want)
		}
	}
}

func TestHelpdeskMustNameOneMailbox(t *testing.T) {
	b := newBoundaryWithAliases(t)
	for _, recipient := range []string{
		"", "*", "@example.test", "team@example.test", "bob@partner.test", "bob@elsewhere.test", "bob@example.test,cy@example.test",
	} {
		body := fmt.Sprintf(`{"recipients":[%q],"sender":"ann@client.test"}`, recipient)
		if w := sendAsHelpdesk(b, "POST /v1/requests", body); w.Code != http.StatusForbidden {
			t.Errorf("%q: HTTP status %d: %s", recipient, w.Code, w.Body)
		}
	}
}

func TestEventsNameTheClientAndItsUser(t *testing.T) {
	b := admintest.New(t)
	sendAsHelpdesk(b, "POST /v1/requests", `{"recipients":["bob@example.test"],"by":"root"}`)
	for _, by := range []string{"client:web", "anna", "client:web for anna"} {
		events := get[api.List[api.BoundaryEvent]](t, newClient(t, b), "/v1/events", "made_by", by).Items
		if len(events) != 1 || events[0].By != "client:web for anna" {
			t.Errorf("events by %s: %+v", by, events)
		}
	}
}

const resendToBob = `{"recipients":["bob@example.test"],"allow_duplicates":true}`

// A resubmission is a new message, so it would bypass the hold.
func TestHelpdeskDoesNotResubmitHeldMail(t *testing.T) {
	b := admintest.New(t)
	id := b.Accept(1, "ann@client.test", 100, "bob@example.test", "cy@example.test")
	b.Report(id, mail.Outcome{Result: mail.Delivered, Reply: mail.Reply{Code: 250, Text: "ok"}, Copy: "a", Activation: 1})
	fault := mail.AttemptResult{ID: id, Fault: &mail.Fault{Count: 2, Text: "crash"}}
	b.Must(command.KindReport, command.Report{Member: admintest.M1, Reports: []mail.AttemptResult{fault}})
	sendAsHelpdesk(b, "POST /v1/requests", resendToBob)
	advance(b, 1)
	if sent := listAll(t, b, "request", "1"); len(sent) > 0 {
		t.Errorf("%d poison messages were resubmitted", len(sent))
	}
}

func TestHelpdeskDoesNotReplaceAHeldResubmission(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	sendAsHelpdesk(b, "POST /v1/requests", resendToBob)
	advance(b, 1)
	first := listAll(t, b, "request", "1")[0]
	b.Must(command.KindMessage, command.MessageChange{Op: ops.Suspend, IDs: []mail.ID{first.ID}})
	sendAsHelpdesk(b, "POST /v1/requests", resendToBob)
	advance(b, 2)
	if sent := listAll(t, b, "request", "2"); len(sent) > 0 {
		t.Errorf("%d suspended messages were resubmitted", len(sent))
	}
}

func TestHelpdeskCannotExhaustRequestLimit(t *testing.T) {
	const most = 100
	b := admintest.New(t)
	for range most {
		sendAsHelpdesk(b, "POST /v1/requests", resendToBob)
	}
	if w := sendAsHelpdesk(b, "POST /v1/requests", resendToBob); w.Code == http.StatusOK {
		t.Errorf("helpdesk was able to open more than %d requests", most)
	}
	b.Must(command.KindRequestAdd, command.RequestAdd{Database: "DB1"})
}

func TestRepeatedQueueIsRetriedOnce(t *testing.T) {
	b := admintest.New(t)
	_, deferred, _, _ := b.AcceptSamples()
	queue := listAll(t, b, "id", deferred.String())[0].Detail.Recipients[0].Destination
	before := b.Index
	sendAsHelpdesk(b, "POST /v1/queues/retry", fmt.Sprintf(`{"keys":[%q,%[1]q,%[1]q]}`, queue))
	if entries := b.Index - before; entries != 1 {
		t.Errorf("%d log entries, want 1", entries)
	}
}
