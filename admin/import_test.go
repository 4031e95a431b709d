package admin

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// watchAddresses checks addresses after every log entry that change commits.
// Those that are valid before and after must never be rejected or bounce.
func watchAddresses(t *testing.T, b *admintest.Boundary, addresses []string, change func()) {
	t.Helper()
	history := map[string][]bool{}
	b.AfterEntry = func(v *tables.View) {
		const mayRelay = true
		for _, address := range addresses {
			a, _ := mail.ParseAddress(address)
			resolved, _ := directory.Resolve(v.Tables, []string{address}, mayRelay, resolveBatchSize)
			bounces := slices.ContainsFunc(resolved, func(r directory.Resolved) bool { return r.Kind == directory.Failed })
			history[address] = append(history[address], !bounces && directory.Verify(v.Tables, a, mayRelay) == nil)
		}
	}
	b.Must(command.KindTick, command.Tick{})
	change()
	b.AfterEntry = nil

	for _, address := range addresses {
		if valid := history[address]; valid[0] && valid[len(valid)-1] && slices.Contains(valid, false) {
			t.Fatalf("validity of %s after each entry: %v", address, valid)
		}
	}
}

// randomSettings returns a directory that's too large for one log entry, and
// all the addresses that any such directory can contain.
func randomSettings(rng *rand.Rand) (doc api.Document, addresses []string) {
	doc = api.Document{
		Databases: []api.DocumentDatabase{{Name: "DB1", Verify: new(false)}},
		Domains:   pickOne(rng, []api.Domain{}, []api.Domain{{Name: "*", Kind: api.Relay, NextHop: "smtp://out:25"}}),
		Mailboxes: []api.DocumentMailbox{},
		Groups:    []api.DocumentGroup{},
	}
	var listed []string
	for _, name := range []string{"a.test", "b.test", "c.test"} {
		domain := pickOne(rng,
			api.Domain{},
			api.Domain{Name: name, Kind: api.Accepted, Database: "DB1", Delimiters: pickOne(rng, "+", "none")},
			api.Domain{Name: name, Kind: api.Accepted, Database: "DB1", AnyMailbox: rng.IntN(2) == 0},
			api.Domain{Name: name, Kind: api.Relay, NextHop: "smtp://next:25", ListedOnly: true},
			api.Domain{Name: name, Kind: api.Relay, NextHop: "smtp://next:25"})
		if domain.Name != "" {
			doc.Domains = append(doc.Domains, domain)
		}
		if domain.CanListAddresses() && rng.IntN(2) == 0 {
			doc.Groups = append(doc.Groups, api.DocumentGroup{Address: "*@" + name, Members: []string{pickOne(rng, "*@a.test", "u1@b.test")}})
		}
		for i := range 300 {
			address := fmt.Sprintf("u%d%s@%s", i/2, strings.Repeat("+shop", i%2), name)
			addresses = append(addresses, address)
			if domain.CanListAddresses() && rng.IntN(2) == 0 {
				listed = append(listed, address)
			}
		}
	}

	for _, i := range rng.Perm(len(listed)) {
		switch kind := rng.IntN(8); {
		case kind == 0:
			doc.Groups = append(doc.Groups, api.DocumentGroup{Address: listed[i], Members: []string{pickOne(rng, addresses...)}})
		case kind == 1 && len(doc.Mailboxes) > 0:
			m := &doc.Mailboxes[len(doc.Mailboxes)-1]
			m.Aliases = append(m.Aliases, listed[i])
		default:
			doc.Mailboxes = append(doc.Mailboxes, api.DocumentMailbox{Address: listed[i], Aliases: []string{}})
		}
	}
	return doc, addresses
}

func TestRandomImportsNeverRejectValidAddresses(t *testing.T) {
	rounds := 30
	if testing.Short() {
		rounds = 8
	}
	rng := rand.New(rand.NewPCG(1, 0))
	b := admintest.New(t)
	c := newClient(t, b)
	for range rounds {
		b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "DB1", Verify: new(rng.IntN(4) == 0)})
		doc, addresses := randomSettings(rng)
		req := api.ImportRequest{Document: doc, Prune: true, Force: true}
		watchAddresses(t, b, addresses, func() { post[api.Change](t, c, "/v1/import", nil, req) })
		if n := post[api.Change](t, c, "/v1/import", nil, req).Count; n != 0 {
			t.Fatalf("repeating the import made %d changes, want 0", n)
		}
	}
}

func TestRecipientListIsEnforcedOnlyOnceLoaded(t *testing.T) {
	req := api.ImportRequest{Source: "relay_recipients", ListsRecipients: true}
	var addresses []string
	for _, domain := range []string{"example.test", "relayed.test"} {
		for i := range 500 {
			address := fmt.Sprintf("u%d@%s", i, domain)
			addresses = append(addresses, address)
			req.Document.Mailboxes = append(req.Document.Mailboxes, api.DocumentMailbox{Address: address})
		}
	}

	for _, isInterrupted := range []bool{false, true} {
		b := admintest.New(t)
		c := newClient(t, b)
		b.Must(command.KindDirectory, command.Directory{Domains: []api.Domain{{Name: "relayed.test", Kind: api.Relay, NextHop: "smtp://next:25"}}})
		watchAddresses(t, b, addresses, func() {
			if watch := b.AfterEntry; isInterrupted {
				b.AfterEntry = func(v *tables.View) { watch(v); b.NoQuorum = true }
				if c.Post(t.Context(), "/v1/import", nil, req, new(api.Change)) == nil {
					t.Fatal("the import finished without a quorum")
				}
				b.AfterEntry, b.NoQuorum = watch, false
				req.DryRun = true
				expectForceRequired(t, b, c, req, "domain relayed.test")
				req.DryRun, req.Force = false, true
			}
			post[api.Change](t, c, "/v1/import", nil, req)
		})
		if !get[api.One[api.Domain]](t, c, "/v1/domains/relayed.test").Item.ListedOnly {
			t.Errorf("the list is not enforced (interrupted: %t)", isInterrupted)
		}
	}
}

func TestGroupsTooManyForOneEntryPrecedeARestriction(t *testing.T) {
	b := admintest.New(t)
	doc := api.Document{Domains: []api.Domain{{Name: "example.test", Kind: api.Accepted, Database: "DB1"}}}
	var addresses []string
	for i := range 1500 {
		addresses = append(addresses, fmt.Sprintf("g%d@example.test", i))
		doc.Groups = append(doc.Groups, api.DocumentGroup{Address: addresses[i], Members: []string{"postmaster@example.test"}})
	}
	watchAddresses(t, b, addresses, func() {
		change := post[api.Change](t, newClient(t, b), "/v1/import", nil, api.ImportRequest{Document: doc, Force: true})
		if !strings.Contains(fmt.Sprint(change.Warnings), "too many") {
			t.Errorf("got warnings %q", change.Warnings)
		}
	})
}

func TestListCanRemoveAddressesRestoredFromOldSettings(t *testing.T) {
	c := newClient(t, admintest.New(t))
	list := api.ImportRequest{Source: "hr", Force: true, Document: api.Document{
		Mailboxes: []api.DocumentMailbox{{Address: "ann@example.test", Aliases: []string{"old@example.test"}}, {Address: "bob@example.test"}},
		Groups:    []api.DocumentGroup{{Address: "info@example.test", Members: []string{"bob@example.test"}}},
	}}
	post[api.Change](t, c, "/v1/import", nil, list)
	settings := api.ImportRequest{Force: true, Document: get[api.ExportedDocument](t, c, "/v1/directory").Document}

	list.Document = api.Document{Mailboxes: []api.DocumentMailbox{{Address: "ann@example.test", Aliases: []string{}}}}
	for _, req := range []api.ImportRequest{list, settings, list} {
		post[api.Change](t, c, "/v1/import", nil, req)
	}
	doc := get[api.ExportedDocument](t, c, "/v1/directory")
	if len(doc.Groups) != 0 || len(doc.Mailboxes) != 1 || len(doc.Mailboxes[0].Aliases) != 0 {
		t.Errorf("the directory still has %v and %v", doc.Mailboxes, doc.Groups)
	}
}

func TestPruneRemovesNextHopsLast(t *testing.T) {
	s := newDeclaredSite(t)
	doc := s.export()
	s.mustApply(func(d *api.Document) {
		d.Parameters["notification-next-hop"] = "smtp://alerts:25"
		d.NextHops = append(d.NextHops, api.NextHop{Address: "smtp://alerts:25", Credential: "alerts"})
	})

	doc.Parameters["safety-net-hold-time"] = "60h" // a shorter one postpones the parameters
	p := s.newPlan()
	if _, err := planImport(p, api.ImportRequest{Document: doc, Prune: true}); err != nil {
		t.Fatal(err)
	}
	if len(p.Steps) != 2 || p.Steps[1].Kind != command.KindNextHop {
		t.Errorf("got steps %+v, want the parameters and then the removal", p.Steps)
	}
}

func TestPruneKeepsANextHopListedWithoutItsDefaultPort(t *testing.T) {
	c := newClient(t, admintest.New(t))
	hop := api.NextHop{Address: "smtps://relay.test:465", Credential: "relay"}
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{NextHops: []api.NextHop{hop}})

	hop.Address = "smtps://relay.test"
	post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Prune: true, Document: api.Document{NextHops: []api.NextHop{hop}}})
	if hops := get[api.List[api.NextHop]](t, c, "/v1/next-hops").Items; len(hops) != 1 {
		t.Errorf("got next hops %v, want one", hops)
	}
}

func TestOnlySourceCanCorrectTheCaseOfAnAddress(t *testing.T) {
	b, c := newListedDomain(t)
	importTable(t, c, "recipients", "Anna@x.test OK\n")
	importTable(t, c, "recipients", "anna@x.test OK\n")
	expectMailboxes(t, b, "anna@x.test", "anna@x.test")

	other := tableImport("recipients", "ANNA@x.test OK\n")
	other.Source = "hr"
	post[api.Change](t, c, "/v1/import", nil, other)
	expectMailboxes(t, b, "anna@x.test", "anna@x.test")
}
