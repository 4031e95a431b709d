package admin

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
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

func pickOne[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

// selectingFilters returns the filters that should select r, a pending
// recipient of m. It's independent of package view.
func selectingFilters(m *tables.Message, r *tables.Recipient) url.Values {
	q := url.Values{
		"id":        {m.ID.String()},
		"sender":    {m.Envelope.ReversePath},
		"recipient": {r.Address, r.Original, r.Address[strings.Index(r.Address, "@"):]},
		"database":  {r.Database},
		"queue":     {string(r.Destination())},
		"state":     {"all", "pending"},
	}
	if r.Destination() == mail.UnroutedQueue {
		q.Add("state", "unrouted")
	}
	if m.Suspension != nil {
		q.Add("state", "suspended")
	}
	if r.Reply != nil {
		q.Add("error_match", r.Reply.Text)
	}
	return q
}

func randomFilter(rng *rand.Rand, id mail.ID) url.Values {
	q := url.Values{}
	for range 1 + rng.IntN(2) {
		choice := pickOne(rng,
			[]string{"id", id.String()},
			[]string{"sender", "shop@client.test", "<>"},
			[]string{"recipient", "anna@example.test", "ben@example.test", "<>"},
			[]string{"database", "DB1", "DB2"},
			[]string{"queue", "db/DB1", "db/DB2", "unrouted"},
			[]string{"error_match", "quota"},
			[]string{"state", "unrouted", "delivered", "failed", "redirected", "resubmit-failed"},
			[]string{"state", "unrouted", "pending", "suspended", "all"})
		if name := choice[0]; name == "state" || !q.Has(name) {
			q.Add(name, pickOne(rng, choice[1:]...))
		}
	}
	return q
}

// queueRandomMessage accepts a message whose recipients are in assorted states.
func (s *failoverSite) queueRandomMessage(rng *rand.Rand, n byte) mail.ID {
	to := []string{"anna@example.test", "ben@example.test", "cy@example.test", "gone@old.test"}
	rng.Shuffle(len(to), func(i, j int) { to[i], to[j] = to[j], to[i] })
	domain := api.Domain{Name: "old.test", Kind: api.Accepted, Database: "DB1", AnyMailbox: true}
	s.Must(command.KindDirectory, command.Directory{Domains: []api.Domain{domain}})
	ids := []mail.ID{s.Accept(n, "shop@client.test", 1000, to[rng.IntN(3):]...)}
	s.Report(ids[0], mail.Outcome{Result: pickOne(rng, mail.Delivered, mail.Deferred, mail.Failed),
		Reply: mail.Reply{Code: 452, Text: "quota"}, Copy: "b", Activation: 2})

	domain.AnyMailbox = false
	s.Must(command.KindDirectory, command.Directory{Domains: []api.Domain{domain}})
	s.Must(command.KindReroute, command.Reroute{IDs: ids})
	for range 2 {
		s.Must(command.KindMessage, pickOne(rng,
			command.MessageChange{IDs: ids, Op: ops.Retry},
			command.MessageChange{IDs: ids, Op: ops.Suspend},
			command.MessageChange{IDs: ids, Op: ops.Redirect, Recipients: to[3:], Database: "DB2"},
			command.MessageChange{IDs: ids, Op: ops.Redirect, Recipients: to[2:3], To: "ben@example.test"}))
	}
	return ids[0]
}

// expectOnlySelectedChanged returns how many pending recipients in before have
// changed since, and checks that q selects them all.
func (s *failoverSite) expectOnlySelectedChanged(before []*tables.Message, q url.Values) (changed int) {
	v := s.View()
	defer v.Close()
	for _, m := range before {
		after, _ := v.Message(m.ID)
		for i, r := range m.Recipients {
			now := after.Recipients[i]
			if r.State != tables.Pending || now.State == r.State && now.Destination() == r.Destination() {
				continue
			}

			changed++
			for name, values := range selectingFilters(m, &r) {
				if q.Has(name) && !slices.ContainsFunc(q[name], func(value string) bool { return slices.Contains(values, value) }) {
					s.t.Errorf("filter %v left %s %s in %s", q, r.Address, now.State, now.Destination())
				}
			}
		}
	}
	return changed
}

// No change may affect a recipient that its filter doesn't select, or cost
// users the mail that they're still missing after a failover.
func TestRandomChangesAffectOnlySelectedMail(t *testing.T) {
	for seed, mishap := range []string{"refused", "canceled", "deleted", "deferred"} {
		t.Run(mishap, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(uint64(seed), 0))
			s := newFailoverSite(t)
			s.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "DB2", Copies: []api.Copy{{Name: "a", Addr: "lmtp://c:24"}}})
			s.failOver()
			mishaps[mishap].cause(s)
			s.age(62 * time.Hour)

			changed := 0
			for n := range byte(100) {
				q := randomFilter(rng, s.queueRandomMessage(rng, n+2))
				op, req := pickOne(rng, ops.Remove, ops.Bounce, ops.Redirect), api.MessageRequest{Confirm: "test"}
				if op == ops.Redirect {
					req.To, req.All = "heir@example.test", true
				}
				before := s.messages()
				post[api.Change](t, s.c, "/v1/messages/"+string(op), q, req)
				changed += s.expectOnlySelectedChanged(before, q)
			}
			if changed < 100 {
				t.Errorf("only %d recipients were changed", changed)
			}

			for _, name := range []string{"request-retention", "safety-net-hold-time"} {
				req := api.ParameterRequest{Set: map[string]string{name: "2h"}, Confirm: "test"}
				_ = s.c.Post(t.Context(), "/v1/parameters", nil, req, new(api.Change)) // a rejection protects the mail too
			}
			s.age(3 * time.Hour)
			post[api.Change](t, s.c, "/v1/safetynet/purge", nil, api.PurgeRequest{Confirm: "test", Retained: "DB1"})
			s.expectWarning(true)
			post[api.AddedRequest](t, s.c, "/v1/requests", nil, api.CreateResubmitRequest{Unrestored: "1"})
			if got := s.run(2, mail.Delivered); !slices.Contains(got, "anna") {
				t.Errorf("restored the mail of %v, want anna's", got)
			}
		})
	}
}

func TestChangesRejectUnknownQueryParameters(t *testing.T) {
	handler := newServer(admintest.New(t)).API()
	for _, r := range routes {
		method, path, _ := strings.Cut(r.pattern, " ")
		if method == http.MethodGet {
			continue
		}
		for _, q := range []string{"dry_run=true", "error-match=quota", "sender=a@b.test;size=1", "sender=100%@b.test"} {
			w := httptest.NewRecorder()
			handler.ServeHTTP(w, httptest.NewRequest(method, fmt.Sprint(path, "?", q), nil))
			if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), "query") {
				t.Fatalf("%s?%s: %d %s", r.pattern, q, w.Code, w.Body)
			}
		}
	}
}

func TestQueueIDSelectsThePiecesOfALargeGroup(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	group := api.AddressGroup{Address: "all@example.test", Members: strings.Fields(numberedLines("u%d@example.test", 2500))}
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Groups: []api.AddressGroup{group}})
	selected, other := b.Accept(1, "ann@client.test", 100, group.Address), b.Accept(2, "ann@client.test", 100, group.Address)
	for _, id := range []mail.ID{selected, other} {
		for b.Must(command.KindExpand, command.Expand{ID: id}).More {
		}
	}

	for _, op := range []string{"suspend", "resume", "remove"} {
		if change := post[api.Change](t, c, "/v1/messages/"+op, nil, api.MessageRequest{IDs: []mail.ID{selected}}); change.Count != 3 {
			t.Errorf("%s changed %d messages, want 3", op, change.Count)
		}
	}
	v := b.View()
	defer v.Close()
	for m := range v.AllActive() {
		if tables.OriginOf(m) != other {
			t.Errorf("message %s is still queued", m.ID)
		}
	}
}

func TestRedirectByQueueIDDoesNotMergeRecipientsOfDifferentPieces(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	members := strings.Fields(numberedLines("u%d@example.test", command.RecipientsPerRow+1))
	group := api.AddressGroup{Address: "all@example.test", Members: members}
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Groups: []api.AddressGroup{group}})
	id := b.Accept(1, "ann@client.test", 100, group.Address)
	for b.Must(command.KindExpand, command.Expand{ID: id}).More {
	}
	// Leave one recipient pending in the original message, and one in its piece.
	var outcomes []mail.Outcome
	for i := 1; i < command.RecipientsPerRow; i++ {
		outcomes = append(outcomes, mail.Outcome{Recipient: i, Result: mail.Delivered, Queue: "db/DB1", Copy: "a", Activation: 1})
	}
	b.Report(id, outcomes...)

	for isAll, want := range map[bool]int{false: 1, true: 2} {
		req := api.MessageRequest{IDs: []mail.ID{id}, To: "heir@example.test", All: isAll,
			DryRun: true}
		if change := post[api.Change](t, c, "/v1/messages/redirect", nil, req); change.Count != want {
			t.Errorf("all=%t: redirected %d messages, want %d", isAll, change.Count, want)
		}
	}
}

func TestSplitMessageIsShownWhole(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	hop := directory.NextHop{Address: "smtp://out:25", Rate: "14/1s", MaxRecipients: 1}
	domain := directory.Domain{Name: "far.example", Kind: directory.Relay, NextHop: hop.Address}
	b.Must(command.KindDirectory, command.Directory{Domains: []directory.Domain{domain}})
	b.Must(command.KindNextHop, command.NextHops{Put: []directory.NextHop{hop}})
	id := b.Accept(1, "ann@client.test", 100, strings.Fields(numberedLines("r%d@far.example", 70))...)
	for i := range 32 { // those that stayed in the original message
		b.Report(id, mail.Outcome{Recipient: i, Result: mail.Relayed, Queue: "relay/smtp://out:25"})
	}

	m := get[api.OneMessage](t, c, "/v1/messages/"+id.String())
	if m.State != api.StateReady || m.RecipientsDone != 32 || len(m.Detail.Recipients) != 70 || len(m.Detail.Pieces) != 2 {
		t.Errorf("%s with %d of %d recipients done and pieces %v", m.State, m.RecipientsDone, len(m.Detail.Recipients), m.Detail.Pieces)
	}

	// The original's envelope mustn't suggest that this recipient has been relayed.
	if found := listAll(t, b, "recipient", "r69@far.example"); len(found) != 1 || found[0].Parent != id {
		t.Errorf("found %+v, want only the last piece", found)
	}

	if change := post[api.Change](t, c, "/v1/messages/remove", nil, api.MessageRequest{IDs: []mail.ID{id}}); change.Count != 2 {
		t.Errorf("removed %d messages, want both pieces", change.Count)
	}
	if m := get[api.OneMessage](t, c, "/v1/messages/"+id.String()); m.State != api.StateSafetyNet || m.RecipientsDone != 70 {
		t.Errorf("after removal: %s with %d recipients done", m.State, m.RecipientsDone)
	}

	found := listAll(t, b, "id", id.String(), "state", "deleted")
	isRemoval := func(e api.Event) bool { return e.Event == api.TrackAdmin }
	if len(found) != 1 || !slices.ContainsFunc(found[0].Detail.Events, isRemoval) {
		t.Errorf("found %+v, want one message with its pieces' outcomes and events", found)
	}
}
