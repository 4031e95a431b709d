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

// isAllowed is used in place of an expected error when an import doesn't need "force".
const isAllowed = ""

// newSiteSettings returns settings with 100 addresses: 80 mailboxes in
// site.test, 10 in relayed.test, and 10 groups.
func newSiteSettings() api.Document {
	doc := api.Document{
		Databases: []api.DocumentDatabase{
			{Name: "One", Copies: []api.Copy{{Name: "a", Addr: "lmtp://a:24"}, {Name: "b", Addr: "lmtp://b:24"}}},
			{Name: "Two", Copies: []api.Copy{{Name: "a", Addr: "lmtp://c:24"}}},
		},
		Domains: []api.Domain{
			{Name: "site.test", Kind: api.Accepted, Database: "One"},
			{Name: "relayed.test", Kind: api.Relay, NextHop: "smtp://old:25", ListedOnly: true},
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

// listUsers returns an edit that adds 20 mailboxes.
func listUsers(domain, database string) func(*api.Document) {
	return func(doc *api.Document) {
		for i := range 20 {
			doc.Mailboxes = append(doc.Mailboxes, api.DocumentMailbox{Address: fmt.Sprintf("new%d@%s", i, domain), Database: database})
		}
	}
}

func TestWrongSettingsNeedForce(t *testing.T) {
	const site, relayed, open, defaultRoute = 0, 1, 2, 3 // positions of the domains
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
		{"a passive copy gets another address", func(doc *api.Document) { doc.Databases[0].Copies[1].Addr = "lmtp://new:24" }, "copy b of"},
		{"the active copy gets another address", func(doc *api.Document) { doc.Databases[0].Copies[0].Addr = "lmtp://new:24" }, "copy a of"},
		{"a passive copy is replaced", func(doc *api.Document) {
			doc.Databases[0].Copies[1] = api.Copy{Name: "x", Addr: "lmtp://new:24"}
		}, "copy x of"},
		{"unlisted users are listed in their database", listUsers("open.test", "One"), isAllowed},
		{"unlisted users are listed in another database", listUsers("open.test", "Two"), "moves 20 of the 120"},
		{"new users are listed in another database", listUsers("site.test", "Two"), isAllowed},
		{"a new domain takes its users from the default route", func(doc *api.Document) {
			doc.Domains = append(doc.Domains, api.Domain{Name: "new.test", Kind: api.Accepted, Database: "Two"})
			listUsers("new.test", "Two")(doc)
		}, isAllowed},
		{"a catch-all takes the mail of unlisted users", func(doc *api.Document) {
			doc.Domains[open].AnyMailbox = false
			doc.Groups = append(doc.Groups, api.DocumentGroup{Address: "*@open.test", Members: []string{"u1@site.test"}})
		}, "domain open.test"},
	} {
		t.Run(c.name, func(t *testing.T) {
			expectGuard(t, newSiteSettings, c.edit, c.refusal)
		})
	}
}

// newSmallSettings returns settings with 12 addresses: 10 mailboxes, a group
// and a catch-all.
func newSmallSettings() api.Document {
	doc := newSiteSettings()
	doc.Mailboxes = doc.Mailboxes[:10]
	doc.Groups = []api.DocumentGroup{
		{Address: "info@site.test", Members: []string{"u8@site.test"}},
		{Address: "*@site.test", Members: []string{"u9@site.test"}},
	}
	return doc
}

func TestEverydayChangesOfASmallSiteNeedNoForce(t *testing.T) {
	const info, catchAll = 0, 1 // positions of the groups
	redirect := func(group int, to string) func(*api.Document) {
		return func(doc *api.Document) { doc.Groups[group].Members = []string{to} }
	}

	for _, c := range []struct {
		name    string
		edit    func(*api.Document)
		refusal string
	}{
		{"an address goes to another person", redirect(info, "u1@site.test"), isAllowed},
		{"three users leave", func(doc *api.Document) { doc.Mailboxes = doc.Mailboxes[3:] }, isAllowed},
		{"four users leave", func(doc *api.Document) { doc.Mailboxes = doc.Mailboxes[4:] }, "removes 4 of the 12"},
		{"new users no longer reach the catch-all", listUsers("site.test", "Two"), isAllowed},
		{"the catch-all goes to another mailbox", redirect(catchAll, "u1@site.test"), isAllowed},
		{"the catch-all goes to another site", redirect(catchAll, "other@far.test"), "domain site.test"},
		{"the catch-all goes to a missing mailbox", redirect(catchAll, "missing@relayed.test"), "domain site.test"},
	} {
		t.Run(c.name, func(t *testing.T) {
			expectGuard(t, newSmallSettings, c.edit, c.refusal)
		})
	}
}

func TestSmallListThatLosesAnAddressNeedsForce(t *testing.T) {
	b := admintest.New(t)
	client := newClient(t, b)
	settings := newSmallSettings()
	list := api.ImportRequest{Source: "hr", Document: api.Document{Mailboxes: settings.Mailboxes}}
	settings.Mailboxes, settings.Groups = nil, nil
	post[api.Change](t, client, "/v1/import", nil, api.ImportRequest{Document: settings})
	post[api.Change](t, client, "/v1/import", nil, list)

	list.Document.Mailboxes = list.Document.Mailboxes[1:]
	list.DryRun = true // a real import would record its rejection
	expectForceRequired(t, b, client, list, "removes 1 of the 10")
}

func TestImportDoesNotMarkNewServerLive(t *testing.T) {
	for name, c := range map[string]struct {
		copy   api.Copy
		isLive bool
	}{
		"the same server": {copy: api.Copy{Name: "b", Addr: "lmtp://b:24", Live: true}, isLive: true},
		"another address": {copy: api.Copy{Name: "b", Addr: "lmtp://new:24", Live: true}},
		"a further copy":  {copy: api.Copy{Name: "c", Addr: "lmtp://new:24", Live: true}},
	} {
		t.Run(name, func(t *testing.T) {
			client := newClient(t, admintest.New(t))
			doc := newSmallSettings()
			doc.Databases[0].Copies[1].Live = true
			post[api.Change](t, client, "/v1/import", nil, api.ImportRequest{Document: doc})

			doc.Databases[0].Copies[1] = c.copy
			post[api.Change](t, client, "/v1/import", nil, api.ImportRequest{Document: doc, Force: true})

			copies := get[api.One[api.Database]](t, client, "/v1/databases/One").Item.Copies
			if got := copies[len(copies)-1]; got.Live != c.isLive {
				t.Errorf("copy %s is live: %t, want %t", got.Name, got.Live, c.isLive)
			}
		})
	}
}

func TestListThatMovesManyMailboxesNeedsForce(t *testing.T) {
	b := admintest.New(t)
	client := newClient(t, b)
	settings := newSiteSettings()
	list := api.ImportRequest{Source: "hr", Document: api.Document{Mailboxes: settings.Mailboxes}}
	settings.Mailboxes, settings.Groups = nil, nil
	post[api.Change](t, client, "/v1/import", nil, api.ImportRequest{Document: settings})
	post[api.Change](t, client, "/v1/import", nil, list)

	for i := range 5 {
		list.Document.Mailboxes[i].Database = "Two"
	}
	list.DryRun = true // a real import would record its rejection
	expectForceRequired(t, b, client, list, "moves 5 of the 90")
}

func TestRefusedMoveNamesTheMailboxsOtherCreator(t *testing.T) {
	for creator, want := range map[string]string{"": "an administrator already", "ldap": "the import from ldap already"} {
		client := newClient(t, admintest.New(t))
		settings := newSiteSettings()
		settings.Mailboxes, settings.Groups = nil, nil
		post[api.Change](t, client, "/v1/import", nil, api.ImportRequest{Document: settings})

		doc := api.Document{Mailboxes: []api.DocumentMailbox{{Address: "ann@site.test", Database: "One"}}}
		post[api.Change](t, client, "/v1/import", nil, api.ImportRequest{Source: creator, Document: doc})
		doc.Mailboxes[0].Aliases = []string{"anna@site.test"}
		list := api.ImportRequest{Source: "hr", Document: doc}
		post[api.Change](t, client, "/v1/import", nil, list)

		doc.Mailboxes[0].Database = "Two"
		err := client.Post(t.Context(), "/v1/import", nil, list, new(api.Change))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestEmptySettingsNeedForceDespiteLongList(t *testing.T) {
	b := admintest.New(t)
	client := newClient(t, b)
	settings := newSiteSettings()
	list := api.ImportRequest{Source: "hr", Document: api.Document{Mailboxes: settings.Mailboxes[2:]}}
	settings.Mailboxes, settings.Groups = settings.Mailboxes[:2], nil
	post[api.Change](t, client, "/v1/import", nil, api.ImportRequest{Document: settings})
	post[api.Change](t, client, "/v1/import", nil, list)

	empty := api.ImportRequest{Document: api.Document{Mailboxes: []api.DocumentMailbox{}}, Prune: true}
	expectForceRequired(t, b, client, empty, "removes 2 of the 2")
}

func TestSettingsThatDisableRecipientVerificationNeedForce(t *testing.T) {
	b := admintest.New(t)
	client := newClient(t, b)
	post[api.Change](t, client, "/v1/import", nil, api.ImportRequest{Document: newSiteSettings()})
	b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "One", Verify: new(true)})

	order := api.ImportRequest{Document: api.Document{Databases: []api.DocumentDatabase{{Name: "One", Verify: new(false)}}}}
	expectForceRequired(t, b, client, order, "domain site.test")
}

// expectGuard imports the settings, then imports them again after applying
// edit. The second import must require "force", unless refusal is isAllowed.
func expectGuard(t *testing.T, newSettings func() api.Document, edit func(*api.Document), refusal string) {
	t.Helper()
	b := admintest.New(t)
	client := newClient(t, b)
	post[api.Change](t, client, "/v1/import", nil, api.ImportRequest{Document: newSettings(), Prune: true, Force: true})
	order := api.ImportRequest{Document: newSettings(), Prune: true}
	edit(&order.Document)

	if refusal != isAllowed {
		expectForceRequired(t, b, client, order, refusal)
		order.Force = true
	}
	if change := post[api.Change](t, client, "/v1/import", nil, order); change.Count == 0 {
		t.Error("the import changed nothing")
	}
}

// expectForceRequired checks that an import is rejected for a reason that
// "force" overrides, and that it changes nothing.
func expectForceRequired(t *testing.T, b *admintest.Boundary, client *api.Client, order api.ImportRequest, reason string) {
	t.Helper()
	index := b.Index
	err := client.Post(t.Context(), "/v1/import", nil, order, new(api.Change))

	var problem *api.Problem
	if !errors.As(err, &problem) || !problem.Forceable {
		t.Fatalf("got %v, want an error that requires force", err)
	}
	if !strings.Contains(problem.Text, reason) {
		t.Errorf("rejection does not mention %q: %v", reason, problem)
	}
	if b.Index != index {
		t.Error("the rejected import wrote to the log")
	}
}

func TestCommandsThatCutOffUnlistedUsersNeedForce(t *testing.T) {
	anyMailbox := api.Domain{Name: "x.test", Kind: api.Accepted, Database: "DB1", AnyMailbox: true}
	listed := api.Domain{Name: "x.test", Kind: api.Accepted, Database: "DB1"}
	verified := api.Domain{Name: "x.test", Kind: api.Accepted, Database: "Verified"}
	relay := api.Domain{Name: "x.test", Kind: api.Relay, NextHop: "smtp://old:25"}
	behindPostfix := api.Domain{Name: "*", Kind: api.Accepted, Database: "DB1", AnyMailbox: true}
	smartHost := api.Domain{Name: "*", Kind: api.Relay, NextHop: "smtp://old:25"}
	put := func(x api.Domain) api.DirectoryRequest { return api.DirectoryRequest{Domains: []api.Domain{x}} }
	withCatchAll := func(x api.Domain, to string) api.DirectoryRequest {
		return api.DirectoryRequest{Domains: []api.Domain{x}, Groups: []api.AddressGroup{{Address: "*@x.test", Members: []string{to}}}}
	}
	remove := func(kind ops.Object, name string) api.DirectoryRequest {
		return api.DirectoryRequest{Remove: []api.ObjectName{{Kind: kind, Name: name}}}
	}

	for name, c := range map[string]struct {
		before     api.DirectoryRequest
		change     any
		needsForce bool
	}{
		"domain overrides a default route to a database": {put(behindPostfix), put(listed), true},
		"imported domain overrides it":                   {put(behindPostfix), api.ImportRequest{Document: api.Document{Domains: []api.Domain{listed}}}, true},
		"domain keeps its users":                         {put(behindPostfix), put(anyMailbox), false},
		"domain overrides a smart host":                  {put(smartHost), put(listed), false},
		"another smart host":                             {put(smartHost), put(api.Domain{Name: "*", Kind: api.Relay, NextHop: "mx:"}), false},
		"users' mail goes to a smart host":               {put(behindPostfix), put(smartHost), true},
		"database doesn't verify":                        {put(verified), put(listed), true},
		"database stops verifying":                       {put(verified), api.DatabaseRequest{Op: ops.Set, Name: "Verified", Verify: new(false)}, true},
		"database starts verifying":                      {put(listed), api.DatabaseRequest{Op: ops.Set, Name: "DB1", Verify: new(true)}, false},
		"another database":                               {put(anyMailbox), put(verified), false},
		"any-mailbox is turned off":                      {put(anyMailbox), put(listed), true},
		"catch-all takes users' mail":                    {withCatchAll(anyMailbox, "bob@example.test"), put(listed), true},
		"catch-all changes":                              {withCatchAll(listed, "bob@example.test"), withCatchAll(listed, "cy@example.test"), false},
		"alias domain is removed":                        {withCatchAll(listed, "*@example.test"), remove(ops.Group, "*@x.test"), true},
		"relay gets an empty list":                       {put(relay), put(api.Domain{Name: "x.test", Kind: api.Relay, NextHop: relay.NextHop, ListedOnly: true}), true},
		"verified domain is removed":                     {put(verified), remove(ops.Domain, "x.test"), true},
		"unused domain is removed":                       {put(listed), remove(ops.Domain, "x.test"), false},
	} {
		t.Run(name, func(t *testing.T) {
			client := newClient(t, admintest.New(t))
			post[api.Change](t, client, "/v1/databases", nil,
				api.DatabaseRequest{Op: ops.Add, Name: "Verified", Verify: new(true), Copies: []api.Copy{{Name: "a", Addr: "lmtp://v:24"}}})
			post[api.Change](t, client, "/v1/directory", nil, c.before)

			send := func(force bool) error {
				path, req := "/v1/directory", c.change
				switch r := req.(type) {
				case api.DirectoryRequest:
					r.Force = force
					req = r
				case api.DatabaseRequest:
					r.Force = force
					path, req = "/v1/databases", r
				case api.ImportRequest:
					r.Force = force
					path, req = "/v1/import", r
				}
				return client.Post(t.Context(), path, nil, req, new(api.Change))
			}

			err := send(false)
			if problem, ok := errors.AsType[*api.Problem](err); c.needsForce {
				if !ok || !problem.Forceable {
					t.Fatalf("got %v, want an error that requires force", err)
				}
				err = send(true)
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
}

func TestAdviceToAddADomainKeepsItsUsers(t *testing.T) {
	client := newClient(t, admintest.New(t))
	route := api.Domain{Name: "*", Kind: api.Accepted, Database: "DB1", AnyMailbox: true, Delimiters: "-"}
	post[api.Change](t, client, "/v1/directory", nil, api.DirectoryRequest{Domains: []api.Domain{route}})

	group := api.DirectoryRequest{Groups: []api.AddressGroup{{Address: "ops@x.test", Members: []string{"anna@x.test"}}}}
	err := client.Post(t.Context(), "/v1/directory", nil, group, new(api.Change))
	if want := "domain add x.test --database DB1 --any-mailbox --delimiters=-"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestNewAddressOfACopyNeedsConfirmationForUnreplicatedMailboxes(t *testing.T) {
	b, c := newPair(t)
	post[api.Change](t, c, reportPath, nil, api.CopyReport{DataThrough: at(b.Now), SupportsSwitchover: true,
		Unreplicated: []api.Unreplicated{{Copy: "b", Count: 3}}})
	moved := []api.Copy{{Name: "b", Addr: "lmtp://new.example.test:24"}}

	settings := api.ImportRequest{Document: api.Document{Databases: []api.DocumentDatabase{{Name: "DB1", Copies: moved}}}}
	if err := c.Post(t.Context(), "/v1/import", nil, settings, new(api.Change)); !strings.Contains(fmt.Sprint(err), "3 mailboxes") {
		t.Errorf("import: got %v, want an error about the mailboxes", err)
	}

	req := api.DatabaseRequest{Op: ops.CopySet, Name: "DB1", Copies: moved}
	if err := c.Post(t.Context(), "/v1/databases", nil, req, new(api.Change)); !strings.Contains(fmt.Sprint(err), "--confirm DB1") {
		t.Errorf("copy set: got %v, want an error that requires confirmation", err)
	}
	req.Confirm = "DB1"
	post[api.Change](t, c, "/v1/databases", nil, req)
}
