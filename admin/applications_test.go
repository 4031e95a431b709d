package admin

import (
	"errors"
	"reflect"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

func TestOverlappingChangeDoesNotLiftAnApplicationsRestriction(t *testing.T) {
	b := admintest.New(t)
	direct := newClient(t, b)
	post[api.Change](t, direct, "/v1/directory", nil, api.DirectoryRequest{Applications: []api.Application{{Name: "shop"}}})
	version := get[api.One[api.Application]](t, direct, "/v1/applications/Shop").Version
	policy := api.Application{Name: "shop", Recipients: []string{"@qa.test"}}
	restricted := api.DirectoryRequest{Applications: []api.Application{policy}, IfVersion: version}
	slowed := api.DirectoryRequest{Applications: []api.Application{{Name: "SHOP", Rate: "1/1m"}}, IfVersion: version}

	// The first attempt is overtaken after planning, and the second before.
	slow := newOvertakenClient(t, b, func() { post[api.Change](t, direct, "/v1/directory", nil, restricted) })
	for range 2 {
		err := slow.Post(t.Context(), "/v1/directory", nil, slowed, new(api.Change))
		if problem, ok := errors.AsType[*api.Problem](err); !ok || !problem.Outdated {
			t.Errorf("got %v, want an outdated request", err)
		}
	}
	slowed.IfVersion = get[api.One[api.Application]](t, direct, "/v1/applications/shop").Version
	post[api.Change](t, direct, "/v1/directory", nil, slowed)
}

func TestSettingsFileDeclaresApplications(t *testing.T) {
	b := admintest.NewInFormat(t, 1)
	s := declaredSite{Boundary: b, t: t, client: newClient(t, b)}
	declare := func(list ...api.Application) func(*api.Document) {
		return func(d *api.Document) { d.Applications = list }
	}
	on := func(name, network string) api.Application {
		return api.Application{Name: name, Networks: []string{network}}
	}
	const first, second = "10.1.0.0/16", "10.2.0.0/16"

	suspend := api.QueueRequest{Keys: []mail.QueueKey{"application/a"}}
	for _, err := range []error{s.apply(declare(on("a", first))), s.client.Post(t.Context(), "/v1/queues/suspend", nil, suspend, nil)} {
		if err == nil || !strings.Contains(err.Error(), "mailraft boundary finish-upgrade") || s.applied().Revision != 0 {
			t.Fatalf("in format 1: got error %v", err)
		}
	}

	b.Must(command.KindUseFormat, command.UseFormat{Format: 2})
	manual := on("manual", "10.3.0.0/16")
	post[api.Change](t, s.client, "/v1/directory", nil, api.DirectoryRequest{Applications: []api.Application{manual}})
	post[api.Change](t, s.client, "/v1/queues/suspend", nil, suspend)
	for _, list := range [][]api.Application{
		{on("a", first), on("b", second)},
		{on("a", second), on("b", first)}, // swapped
		{on("a", second), on("c", first)}, // renamed
		nil,
	} {
		s.mustApply(declare(list...))
		if got := s.export().Applications; !reflect.DeepEqual(got, append(list, manual)) {
			t.Errorf("declared %v, but got %v", list, got)
		}
	}
	if queues := get[api.List[api.Queue]](t, s.client, "/v1/queues").Items; len(queues) != 1 || !queues[0].Suspended {
		t.Errorf("the edits ended the suspension: %+v", queues)
	}

	if err := s.apply(declare(on("a", "10.3.0.0/16"))); err == nil || !strings.Contains(err.Error(), "belongs to application manual") {
		t.Errorf("with another application's network: got error %v", err)
	}
}

func TestQueueByApplication(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	for i, name := range []string{"shop", "shop", "shop", "2001:db8::1", "2001:db8::1", ""} {
		b.Must(command.KindAccept, command.Accept{Submission: mail.Submission{
			Content:  mail.Content{ID: mail.ContentID{15: byte(i + 1)}, Size: 100, NotAfter: b.Now + 60_000},
			Envelope: mail.Envelope{Recipients: []string{"ann@example.test"}}, Trace: mail.Trace{Application: name},
			Primary: admintest.M1, Holders: []mail.MemberID{admintest.M1, admintest.M2, admintest.M3},
		}})
	}

	for filter, want := range map[[2]string]int{
		{"application", "Shop"}: 3, {"queue", "application/SHOP"}: 3, {"application", "2001:DB8:0::1"}: 2, {"application", "sho"}: 0,
	} {
		if got := get[api.List[api.Message]](t, c, "/v1/messages", filter[:]...).Items; len(got) != want {
			t.Errorf("%s: got %d messages, want %d", filter, len(got), want)
		}
	}

	counts := map[string]int{}
	for _, g := range get[api.List[api.QueueGroup]](t, c, "/v1/queues/summary", "by", "application").Items {
		counts[g.Name] = g.Messages
	}
	suspend := api.QueueRequest{Keys: []mail.QueueKey{"application/Shop"}}
	if change := post[api.Change](t, c, "/v1/queues/suspend", nil, suspend); len(change.Warnings) > 0 {
		t.Errorf("an undeclared application with queued mail: %q", change.Warnings)
	}
	for _, q := range get[api.List[api.Queue]](t, c, "/v1/queues").Items {
		counts[q.Name] = q.Messages
	}
	want := map[string]int{"shop": 3, "2001:db8::1": 2, "(none)": 1, "application/shop": 3, "db/DB1": 6}
	if !reflect.DeepEqual(counts, want) {
		t.Errorf("got %v, want %v", counts, want)
	}
}
