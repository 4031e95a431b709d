package admin

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// advance makes a resubmit request send everything that it currently can.
func advance(b *admintest.Boundary, id uint64) {
	for b.Must(command.KindAdvance, command.Advance{Request: id, Rows: 64}).More {
	}
}

func TestFinishedFailoverRequestCanBeDismissed(t *testing.T) {
	b := admintest.NewSite(t)
	b.Pass(50 * time.Hour) // longer than the hold time, so the request has a gap
	b.Must(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: 1})
	advance(b, 1)

	c := newClient(t, b)
	if n := get[api.Status](t, c, "/v1/status").Requests.Incomplete; n != 1 {
		t.Fatalf("%d requests are incomplete", n)
	}
	post[api.Change](t, c, "/v1/requests/cancel", nil, api.UpdateResubmitRequest{IDs: []string{"1"}})
	if n := get[api.Status](t, c, "/v1/status").Requests.Incomplete; n != 0 {
		t.Errorf("after the dismissal, %d requests are incomplete", n)
	}
}

func TestStatusReportsMailHiddenByRemount(t *testing.T) {
	b := admintest.New(t)
	reportDisk := func(findings ...tables.Finding) {
		report := tables.ServerReport{Findings: findings}
		b.Must(command.KindServer, command.ServerReport{Database: "DB1", Copy: "a", Member: admintest.M1, Report: report})
	}
	reportDisk(tables.Finding{Kind: tables.FindingDiskMissing})
	b.AcceptSamples()
	reportDisk()

	c := newClient(t, b)
	cancel := func() api.Status {
		post[api.Change](t, c, "/v1/requests/cancel", nil, api.UpdateResubmitRequest{IDs: []string{"1"}, Confirm: "test"})
		return get[api.Status](t, c, "/v1/status")
	}
	problems := fmt.Sprint(cancel())
	for _, want := range []string{"after the mail disk was remounted", "request 1 could not restore", "resubmit add --unrestored 1"} {
		if !strings.Contains(problems, want) {
			t.Errorf("%q is missing from %s", want, problems)
		}
	}

	post[api.AddedRequest](t, c, "/v1/requests", nil, api.CreateResubmitRequest{Unrestored: "1"})
	advance(b, 2)
	if r := get[api.OneRequest](t, c, "/v1/requests/2"); r.Messages == 0 {
		t.Errorf("the suggested request sent nothing: %+v", r)
	}
	if n := cancel().Requests.Incomplete; n != 0 {
		t.Errorf("after the dismissal, %d requests are incomplete", n)
	}
}

func TestRequests(t *testing.T) {
	b := admintest.New(t)
	delivered, _, _, _ := b.AcceptSamples()
	c := newClient(t, b)
	made := post[api.AddedRequest](t, c, "/v1/requests", nil, api.CreateResubmitRequest{Database: "db1", Start: at(admintest.Start),
		By: "op", Reason: "T-1", CorrelationID: "x", Rate: 7, Unresponsive: "m3"})
	if made.ID != "1" || made.Index != b.Index {
		t.Fatalf("got new request %+v", made)
	}
	r := get[api.OneRequest](t, c, "/v1/requests/1")
	if r.State != "running" || r.Database != "DB1" || r.Start != admintest.Start || r.End != b.Now+1 || r.By != "op" || r.Reason != "T-1" ||
		r.CorrelationID != "x" || r.Rate != 7 || !slices.Equal(r.Unresponsive, []string{"m3"}) || r.Progress != 0 || r.Index != b.Index {
		t.Errorf("added: %+v", r)
	}
	advance(b, 1)
	r = get[api.OneRequest](t, c, "/v1/requests/1")
	if r.Matched != 2 || r.Messages != 1 || r.Sent != 2 || r.Bytes != 1000 || !r.Scanned || r.Progress != 0 ||
		!slices.Equal(r.ServedBy, []api.ServedBy{{Member: "m1", SafetyNet: "primary", Count: 2}}) || r.First != r.Last || r.Total.Sent != 2 {
		t.Errorf("sent: %+v", r)
	}
	list := get[api.List[api.Message]](t, c, "/v1/messages", "request", "1").Items
	if len(list) != 1 || list[0].Origin != delivered || list[0].Request != "1" || list[0].State != api.StateReady {
		t.Fatalf("got resubmitted messages %+v", list)
	}
	if d := get[api.OneMessage](t, c, "/v1/messages/"+delivered.String()).Detail; !slices.Equal(d.Resubmitted, []mail.ID{list[0].ID}) {
		t.Errorf("got resubmissions %v for the original message", d.Resubmitted)
	}
	beside := post[api.AddedRequest](t, c, "/v1/requests", nil, api.CreateResubmitRequest{Database: "DB1"})
	advance(b, 2)
	r = get[api.OneRequest](t, c, "/v1/requests/"+beside.ID)
	if r.State != api.RequestCompleted || !slices.Equal(r.Skipped, []api.SkipCount{{Reason: "in-progress", Count: 2}}) {
		t.Errorf("while another request sends the same mail: %+v", r)
	}
	ok := mail.Outcome{Result: mail.Delivered, Reply: mail.Reply{Code: 250, Text: "ok"}, Copy: "a", Activation: 1}
	second := ok
	second.Recipient, second.Duplicate = 1, true
	b.Report(list[0].ID, ok, second)
	r = get[api.OneRequest](t, c, "/v1/requests/1")
	if r.State != api.RequestCompleted || r.Delivered != 2 || r.Duplicates != 1 || r.Progress != 1 || r.Ended != b.Now || r.RemainingTime != 0 {
		t.Errorf("ended: %+v", r)
	}
	if open := get[api.List[api.Request]](t, c, "/v1/requests").Items; len(open) != 0 {
		t.Errorf("open: %+v", open)
	}
	if all := get[api.List[api.Request]](t, c, "/v1/requests", "all", "true", "database", "db1").Items; len(all) != 2 {
		t.Errorf("all: %+v", all)
	}
	b.Now = b.Now.Add(time.Minute)
	b.Accept(9, "ann@client.test", 1000, "bob@example.test")
	if done := get[api.List[api.Message]](t, c, "/v1/messages", "request", "1").Items; len(done) != 1 || done[0].ID != list[0].ID {
		t.Errorf("after the request completed, got messages %+v", done)
	}
	again := post[api.AddedRequest](t, c, "/v1/requests", nil, api.CreateResubmitRequest{Database: "DB1"})
	advance(b, 3)
	r = get[api.OneRequest](t, c, "/v1/requests/"+again.ID)
	if !slices.Equal(r.Skipped, []api.SkipCount{{Reason: "already-sent", Count: 2}}) || r.Matched != 4 || r.Sent != 2 {
		t.Errorf("repeated: %+v", r)
	}
}

func TestShadowRequestReplacesLostPrimarySafetyNet(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	b.Must(command.KindMemberDown, command.MemberChange{Member: admintest.M1, Term: 1})
	b.Now = b.Now.Add(5 * time.Minute)
	b.Must(command.KindRequestAdd, command.RequestAdd{Database: "DB1", Start: admintest.Start})
	advance(b, 1)
	c := newClient(t, b)
	r := get[api.OneRequest](t, c, "/v1/requests/1")
	if !slices.Equal(r.Children, []string{"2"}) || len(r.Shadows) != 1 || r.Shadows[0].OnBehalfOf != "m1" || r.Shadows[0].Parent != "1" ||
		r.Sent != 0 || r.Total.Sent != 2 || !slices.Equal(r.Shadows[0].ServedBy, []api.ServedBy{{Member: "m3", SafetyNet: "shadow", Count: 2}}) {
		t.Errorf("served by the shadow: %+v", r)
	}
	if list := get[api.List[api.Message]](t, c, "/v1/messages", "request", "1").Items; len(list) != 1 || list[0].Request != "2" {
		t.Errorf("got messages %+v, want the shadow request's only", list)
	}
}

func TestRequestErrors(t *testing.T) {
	b := admintest.New(t)
	b.Must(command.KindRequestAdd, command.RequestAdd{Database: "DB1", Start: admintest.Start - 1000})
	c := newClient(t, b)
	before := b.Index
	for _, tt := range []struct {
		path   string
		q      url.Values
		body   any // nil: GET
		status int
	}{
		{"/v1/requests/2", nil, nil, 404},
		{"/v1/requests/all", nil, nil, 404},
		{"/v1/requests", query("database", "DB9"), nil, 404},
		{"/v1/messages", query("request", "x"), nil, 400},
		{"/v1/messages", query("request", "99"), nil, 404},
		{"/v1/requests", nil, api.CreateResubmitRequest{}, 422},
		{"/v1/requests", nil, api.CreateResubmitRequest{Database: "DB9"}, 404},
		{"/v1/requests", nil, api.CreateResubmitRequest{Recipients: []string{"no address"}}, 422},
		{"/v1/requests", nil, api.CreateResubmitRequest{Database: "DB1", Unresponsive: "m9"}, 404},
		{"/v1/requests", nil, map[string]string{"data_base": "DB1"}, 400},
		{"/v1/requests", nil, map[string]string{"database": "DB1", "start": "soon"}, 400},
		{"/v1/requests", nil, map[string]any{"database": "DB1", "recipients": []string{}}, 400},
		{"/v1/requests", nil, map[string]any{"database": "DB1", "ids": []string{}}, 400},
		{"/v1/requests", nil, map[string]any{"database": "DB1", "recipients": nil}, 400},
		{"/v1/requests", nil, map[string]any{"database": "DB1", "Recipients": []string{}}, 400},
		{"/v1/requests", nil, map[string]string{"database": "DB1", "sender": ""}, 400},
		{"/v1/requests", nil, map[string]string{"database": "DB1", "start": ""}, 400},
		{"/v1/requests", nil, map[string]string{"database": "DB1", "resubmit_to": ""}, 400},
		{"/v1/requests/cancel", nil, api.UpdateResubmitRequest{}, 400},
		{"/v1/requests/cancel", nil, api.UpdateResubmitRequest{IDs: []string{"1", "2"}}, 404},
		{"/v1/requests/cancel", nil, api.UpdateResubmitRequest{IDs: []string{"1", ""}}, 404},
		{"/v1/requests/forget", nil, api.UpdateResubmitRequest{IDs: []string{"1"}}, 404},
	} {
		var err error
		if tt.body == nil {
			err = c.Get(t.Context(), tt.path, tt.q, new(any))
		} else {
			err = c.Post(t.Context(), tt.path, tt.q, tt.body, new(any))
		}
		var p *api.Problem
		if !errors.As(err, &p) || p.Status != tt.status {
			t.Errorf("%s %v %+v: %v, want %d", tt.path, tt.q, tt.body, err, tt.status)
		}
	}
	if r := get[api.OneRequest](t, c, "/v1/requests/1"); r.State != "running" {
		t.Errorf("request was modified: %+v", r)
	}
	if b.Index != before+4 { // commands that the state machine rejected
		t.Errorf("got %d log entries, want 4", b.Index-before)
	}
}

func TestActivate(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "b", Addr: "maildir:/b", DataThrough: b.Now - 60_000}}})
	c := newClient(t, b)
	polled := make(chan api.ActiveCopy, 1)
	go func() {
		var a api.ActiveCopy
		_ = c.Get(t.Context(), "/v1/databases/DB1/active", query("after", "1", "wait", "5m"), &a)
		polled <- a
	}()
	tried := post[api.Activation](t, c, "/v1/databases/db1/activate", nil, api.ActivateRequest{Copy: "b", DryRun: true})
	if tried.Activation != 2 || tried.From != "a" || tried.FromActivation != 1 || tried.DataThrough != b.Now-60_000 || tried.Start != tried.DataThrough-3_600_000 || tried.Request != "" {
		t.Errorf("dry run: %+v", tried)
	}
	var p *api.Problem
	err := c.Post(t.Context(), "/v1/databases/DB1/activate", nil, api.ActivateRequest{Copy: "b", From: "b", FromActivation: 7}, new(any))
	if !errors.As(err, &p) || p.Status != 409 {
		t.Errorf("activation from the wrong copy: got %v, want status 409", err)
	}
	if p := tried.Plan; p.Sent != 2 || p.Matched != 2 || p.Messages != 1 || p.Bytes != 1000 || p.Partial || p.Index != tried.AsOf.Index || p.Rate != 2000 {
		t.Errorf("planned: %+v", p)
	}
	a := post[api.Activation](t, c, "/v1/databases/DB1/activate", nil, api.ActivateRequest{Copy: "b", From: "a", FromActivation: 1})
	if a.Request != "1" || a.Start != tried.Start || a.End != b.Now+1 || a.StartReason != tried.StartReason || a.Index != b.Index || len(a.Warnings) != 1 {
		t.Errorf("activated: %+v", a)
	}
	if got := <-polled; got.Activation != 2 || got.Copy != "b" || got.Address != "maildir:/b" {
		t.Errorf("polled: %+v", got)
	}
	// Another activation before the first request has sent anything includes all of its mail.
	again := post[api.Activation](t, c, "/v1/databases/DB1/activate", nil,
		api.ActivateRequest{Copy: "a", DataThrough: moment("0"), DryRun: true})
	if again.Start != a.Start || again.Plan.Sent != 2 || !strings.HasSuffix(again.StartReason, "including mail still pending from an earlier activation") {
		t.Errorf("taken over: %+v %+v", again, again.Plan)
	}
	// Delivering the mail to copy b doesn't restore it on copy a.
	advance(b, 1)
	m := get[api.List[api.Message]](t, c, "/v1/messages", "request", "1").Items[0]
	ok := mail.Outcome{Result: mail.Delivered, Reply: mail.Reply{Code: 250, Text: "ok"}, Copy: "b", Activation: 2}
	second := ok
	second.Recipient = 1
	b.Report(m.ID, ok, second)
	again = post[api.Activation](t, c, "/v1/databases/DB1/activate", nil,
		api.ActivateRequest{Copy: "a", DataThrough: moment("1h"), DryRun: true})
	if again.Plan.Sent != 2 || again.Plan.Matched != 4 {
		t.Errorf("restored: %+v", again.Plan)
	}
	if d := get[api.One[api.Database]](t, c, "/v1/databases/DB1").Item; d.Active != "b" || d.Request != "1" {
		t.Errorf("shown: %+v", d)
	}
	history := get[api.List[api.BoundaryEvent]](t, c, "/v1/events", "database", "db1").Items
	if e := history[0]; e.Kind != api.EventActivate || e.From != "a" || e.To != "b" || e.Request != "1" || e.Detail != a.StartReason {
		t.Errorf("history: %+v", e)
	}
}

func TestRequestAndPlanReportExpiredMailAsGap(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	b.Pass(72 * time.Hour)
	held := b.Now.Add(-48 * time.Hour)
	c := newClient(t, b)
	o := api.CreateResubmitRequest{Database: "DB1", Start: at(admintest.Start + 60_000), DryRun: true}
	want := []api.RequestGap{{Start: admintest.Start + 60_000, End: held}}
	p := post[api.AddedRequest](t, c, "/v1/requests", nil, o)
	if !slices.Equal(p.Plan.Gaps, want) || p.ID != "" || p.Plan.Partial {
		t.Errorf("planned: %+v", p.Plan)
	}
	o.DryRun = false
	p = post[api.AddedRequest](t, c, "/v1/requests", nil, o)
	if r := get[api.OneRequest](t, c, "/v1/requests/1"); !slices.Equal(r.Gaps, want) || !strings.Contains(strings.Join(p.Warnings, ""), "will be missing") {
		t.Errorf("got gaps %+v and warnings %q", r.Gaps, p.Warnings)
	}
	o.Start = at(held)
	if p = post[api.AddedRequest](t, c, "/v1/requests", nil, o); strings.Contains(strings.Join(p.Warnings, ""), "will be missing") {
		t.Errorf("start within the hold time: %q", p.Warnings)
	}
}

// Progress is measured in deliveries, because they may be unevenly spread over time.
func TestProgressCountsDeliveries(t *testing.T) {
	b := admintest.New(t)
	ok := mail.Outcome{Result: mail.Delivered, Reply: mail.Reply{Code: 250, Text: "ok"}, Copy: "a", Activation: 1}
	for i := range byte(5) { // one per minute, with a pause of five hours
		if i == 3 {
			b.Now = b.Now.Add(5 * time.Hour)
		}
		b.Report(b.Accept(i, "ann@client.test", 1000, "bob@example.test"), ok)
	}
	b.Now = b.Now.Add(9 * time.Minute)
	b.Must(command.KindRequestAdd, command.RequestAdd{Database: "DB1", Start: admintest.Start - 3_600_000})
	c := newClient(t, b)
	for i, want := range []float64{0.2, 0.4, 0.6, 0.8, 1} {
		b.Must(command.KindAdvance, command.Advance{Request: 1, Rows: 1})
		for _, m := range get[api.List[api.Message]](t, c, "/v1/messages", "request", "1", "state", "active").Items {
			b.Report(m.ID, ok)
		}
		if r := get[api.OneRequest](t, c, "/v1/requests/1"); r.Progress < want-0.02 || r.Progress > want+0.02 {
			t.Errorf("after %d: %v, want %v", i+1, r.Progress, want)
		}
	}
}

func TestRequestExplainsWhyNothingMatches(t *testing.T) {
	b := admintest.New(t)
	_, deferred, _, _ := b.AcceptSamples()
	b.Report(deferred, mail.Outcome{Result: mail.Failed, Reply: mail.Reply{Code: 552, Enhanced: "5.2.2"}, Copy: "a", Activation: 1})
	c := newClient(t, b)

	for i, row := range []struct {
		order   api.CreateResubmitRequest
		warning string
		noMatch bool
	}{
		{api.CreateResubmitRequest{Recipients: []string{"dan@example.test"}}, "because this mail bounced", true},
		{api.CreateResubmitRequest{Recipients: []string{"bob@example.test"}, Start: at(b.Now)}, "has matching mail outside it", true},
		{api.CreateResubmitRequest{Recipients: []string{"bob@example.test"}, Bounced: true}, "nothing matches in the Safety Net", true},
		{api.CreateResubmitRequest{Recipients: []string{"typo@example.test"}}, "nothing matches in the Safety Net", true},
		{api.CreateResubmitRequest{Database: "DB1"}, "is not included", false},
		{api.CreateResubmitRequest{Recipients: []string{"bob@example.test"}}, "appear twice", false},
		{api.CreateResubmitRequest{Recipients: []string{"dan@example.test"}, Bounced: true}, "", false},
	} {
		var added api.AddedRequest
		for _, row.order.DryRun = range []bool{true, false} {
			added = post[api.AddedRequest](t, c, "/v1/requests", nil, row.order)
			if got := strings.Join(added.Warnings, ""); !strings.Contains(got, row.warning) || (got == "") != (row.warning == "") {
				t.Errorf("row %d: got warning %q, want %q", i, got, row.warning)
			}
		}

		advance(b, uint64(i+1))
		if r := get[api.OneRequest](t, c, "/v1/requests/"+added.ID); r.NoMatch != row.noMatch {
			t.Errorf("row %d: %+v", i, r)
		}
	}
}

func TestRequestWarnsAboutSkippedQueueID(t *testing.T) {
	b := admintest.New(t)
	delivered, _, queued, _ := b.AcceptSamples()

	added := post[api.AddedRequest](t, newClient(t, b), "/v1/requests", nil, api.CreateResubmitRequest{IDs: []mail.ID{queued, delivered}})
	if len(added.Warnings) != 2 || !strings.Contains(added.Warnings[1], queued.String()) {
		t.Errorf("got warnings %q, want one about duplicates and one about %s", added.Warnings, queued)
	}
}

func TestResubmitByQueueIDIncludesThePiecesOfALargeGroup(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	members := strings.Fields(numberedLines("u%d@example.test", command.RecipientsPerRow+1))
	group := api.AddressGroup{Address: "all@example.test", Members: members}
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Groups: []api.AddressGroup{group}})
	for n := range byte(3) {
		id := b.Accept(n+1, "ann@client.test", 100, group.Address)
		for b.Must(command.KindExpand, command.Expand{ID: id}).More {
		}
	}

	// Only deliver the pieces, which have one recipient each.
	v := b.View()
	messages := slices.Collect(v.AllActive())
	v.Close()
	var parents []mail.ID
	for _, m := range messages {
		if !m.Parent.IsZero() {
			parents = append(parents, m.Parent)
			b.Report(m.ID, mail.Outcome{Result: mail.Delivered, Queue: "db/DB1", Copy: "a", Activation: 1})
		}
	}

	req := api.CreateResubmitRequest{AllowDuplicates: true}
	req.IDs = parents[:2]
	added := post[api.AddedRequest](t, c, "/v1/requests", nil, req)
	if len(added.Warnings) > 0 {
		t.Errorf("got warnings %q", added.Warnings)
	}
	advance(b, 1)

	v = b.View()
	defer v.Close()
	for i, want := range []int{1, 1, 0} {
		if got := len(slices.Collect(v.Resubmissions(parents[i]))); got != want {
			t.Errorf("message %d was resubmitted %d times, want %d", i, got, want)
		}
	}
}
