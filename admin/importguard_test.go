package admin

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail/ops"
)

// newSiteSettings returns settings with 100 addresses: 80 mailboxes in site.test, 10 in relayed.test, and 10 groups.
func newSiteSettings() api.Document {
	doc := api.Document{
		Databases: []api.DocumentDatabase{
			{Name: "One", Copies: []api.Copy{{Name: "a", Addr: "lmtp://a:24"}, {Name: "b", Addr: "lmtp://b:24"}}},
			{Name: "Two", Copies: []api.Copy{{Name: "a", Addr: "lmtp://c:24"}}},
		},
		Domains: []api.Domain{
			{Name: "site.test", Kind: api.Accepted, Database: "One"},
			{Name: "relayed.test", Kind: api.Relay, NextHop: "smtp://old:25", HasList: true},
			{Name: "open.test", Kind: api.Accepted, Database: "One", AnyMailbox: true},
			{Name: "*", Kind: api.Relay, NextHop: "smtp://out:25"},
		},
	}
	for i := range 80 {
		doc.Mailboxes = append(doc.Mailboxes, api.DocumentMailbox{Address: fmt.Sprintf("u%d@site.test", i), Database: "One"})
	}
	for i := range 10 {
		doc.Mailboxes = append(doc.Mailboxes, api.DocumentMailbox{Address: fmt.Sprintf("u%d@relayed.test", i)})
		members := []string{"u78@site.test", "u79@site.test"}
		doc.Groups = append(doc.Groups, api.DocumentGroup{Address: fmt.Sprintf("g%d@site.test", i), Members: members})
	}
	return doc
}

func TestWrongSettingsNeedForce(t *testing.T) {
	const site, relayed, open, defaultRoute = 0, 1, 2, 3 // positions of the domains
	const isAllowed = ""
	moveMailboxes := func(n int) func(*api.Document) {
		return func(doc *api.Document) {
			for i := range n {
				doc.Mailboxes[i].Database = "Two"
			}
		}
	}
	setMembers := func(members ...string) func(*api.Document) {
		return func(doc *api.Document) {
			for i := range doc.Groups {
				doc.Groups[i].Members = members
			}
		}
	}
	forwardMailboxes := func(keepsMail bool) func(*api.Document) {
		return func(doc *api.Document) {
			for _, m := range doc.Mailboxes[:6] {
				g := api.DocumentGroup{Address: m.Address, Members: []string{"other@far.test"}}
				if keepsMail {
					g.Members = append(g.Members, m.Address)
				}
				doc.Groups = append(doc.Groups, g)
			}
			if !keepsMail {
				doc.Mailboxes = doc.Mailboxes[6:]
			}
		}
	}

	for _, c := range []struct {
		name    string
		edit    func(*api.Document)
		refusal string
	}{
		{"5 % of the mailboxes are removed", func(doc *api.Document) { doc.Mailboxes = doc.Mailboxes[5:] }, isAllowed},
		{"6 % of the mailboxes are removed", func(doc *api.Document) { doc.Mailboxes = doc.Mailboxes[6:] }, "removes 6 of the 100"},
		{"the groups are removed", func(doc *api.Document) { doc.Groups = []api.DocumentGroup{} }, "removes 10 of the 100"},
		{"5 % of the mailboxes are moved", moveMailboxes(5), isAllowed},
		{"6 % of the mailboxes are moved", moveMailboxes(6), "moves 6 of the 100"},
		{"3 % are moved and 3 % are removed", func(doc *api.Document) {
			doc.Mailboxes = doc.Mailboxes[3:]
			moveMailboxes(3)(doc)
		}, "moves 6 of the 100"},
		{"the groups exchange a member", setMembers("u1@site.test", "u79@site.test"), isAllowed},
		{"the groups exchange all members", setMembers("u1@site.test"), "moves 10 of the 100"},
		{"mailboxes also forward their mail", forwardMailboxes(true), isAllowed},
		{"mailboxes only forward their mail", forwardMailboxes(false), "moves 6 of the 100"},
		{"listed addresses get another next hop", func(doc *api.Document) { doc.Domains[relayed].NextHop = "smtp://new:25" }, "moves 10 of"},
		{"only new mailboxes get another database", func(doc *api.Document) { doc.Domains[site].Database = "Two" }, isAllowed},
		{"unlisted addresses are refused", func(doc *api.Document) { doc.Domains[open].AnyMailbox = false }, "domain open.test"},
		{"unlisted addresses get another database", func(doc *api.Document) { doc.Domains[open].Database = "Two" }, "domain open.test"},
		{"a domain without a list is removed", func(doc *api.Document) {
			doc.Domains = slices.Delete(doc.Domains, open, open+1)
		}, "domain open.test"},
		{"the default route changes", func(doc *api.Document) { doc.Domains[defaultRoute].NextHop = "smtp://new:25" }, "domain *"},
		{"a passive copy gets another address", func(doc *api.Document) { doc.Databases[0].Copies[1].Addr = "lmtp://new:24" }, isAllowed},
		{"the active copy gets another address", func(doc *api.Document) { doc.Databases[0].Copies[0].Addr = "lmtp://new:24" }, "is active"},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := admintest.New(t)
			client := newClient(t, b)
			post[api.Change](t, client, "/v1/import", nil, api.ImportOrder{Document: newSiteSettings(), Prune: true, Force: true})
			order := api.ImportOrder{Document: newSiteSettings(), Prune: true}
			c.edit(&order.Document)

			if c.refusal != isAllowed {
				expectNeedOfForce(t, b, client, order, c.refusal)
				order.Force = true
			}
			if change := post[api.Change](t, client, "/v1/import", nil, order); change.Count == 0 {
				t.Error("the import changes nothing")
			}
		})
	}
}

func TestListThatMovesManyMailboxesNeedsForce(t *testing.T) {
	b := admintest.New(t)
	client := newClient(t, b)
	settings := newSiteSettings()
	list := api.ImportOrder{Source: "hr", Document: api.Document{Mailboxes: settings.Mailboxes}}
	settings.Mailboxes, settings.Groups = nil, nil
	post[api.Change](t, client, "/v1/import", nil, api.ImportOrder{Document: settings})
	post[api.Change](t, client, "/v1/import", nil, list)

	for i := range 5 {
		list.Document.Mailboxes[i].Database = "Two"
	}
	list.DryRun = true // a real import would store its refusal
	expectNeedOfForce(t, b, client, list, "moves 5 of the 90")
}

func TestEmptySettingsNeedForceBesideALongList(t *testing.T) {
	b := admintest.New(t)
	client := newClient(t, b)
	settings := newSiteSettings()
	list := api.ImportOrder{Source: "hr", Document: api.Document{Mailboxes: settings.Mailboxes[2:]}}
	settings.Mailboxes, settings.Groups = settings.Mailboxes[:2], nil
	post[api.Change](t, client, "/v1/import", nil, api.ImportOrder{Document: settings})
	post[api.Change](t, client, "/v1/import", nil, list)

	empty := api.ImportOrder{Document: api.Document{Mailboxes: []api.DocumentMailbox{}}, Prune: true}
	expectNeedOfForce(t, b, client, empty, "removes 2 of the 2")
}

func TestSettingsThatEndTheVerificationOfRecipientsNeedForce(t *testing.T) {
	b := admintest.New(t)
	client := newClient(t, b)
	post[api.Change](t, client, "/v1/import", nil, api.ImportOrder{Document: newSiteSettings()})
	b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "One", Verify: new(true)})

	order := api.ImportOrder{Document: api.Document{Databases: []api.DocumentDatabase{{Name: "One", Verify: new(false)}}}}
	expectNeedOfForce(t, b, client, order, "domain site.test")
}

// expectNeedOfForce checks that an import is refused for a reason that "force" overcomes, and that it changes nothing.
func expectNeedOfForce(t *testing.T, b *admintest.Boundary, client *api.Client, order api.ImportOrder, reason string) {
	t.Helper()
	index := b.Index
	err := client.Post(t.Context(), "/v1/import", nil, order, new(api.Change))

	var problem *api.Problem
	if !errors.As(err, &problem) || !problem.Forceable {
		t.Fatalf("the import does not ask for force: %v", err)
	}
	if !strings.Contains(problem.Text, reason) {
		t.Errorf("the refusal lacks %q: %v", reason, problem)
	}
	if b.Index != index {
		t.Error("the refused import has written to the log")
	}
}
