package admin

import (
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/internal/mail/ops"
)

const (
	annaForwards   = "anna@x.test bob@x.test\n"
	annaKeepsACopy = "anna@x.test anna@x.test, bob@x.test\n"
)

// forwardingSite is a cluster with enough addresses that one can change without "force".
type forwardingSite struct {
	*admintest.Boundary
	t *testing.T
	c *api.Client
}

func newForwardingSite(t *testing.T) forwardingSite {
	b, c := newListedDomain(t)
	database := api.DocumentDatabase{Name: "DB9", Copies: []api.Copy{{Name: "a", Addr: "maildir:/srv/DB9"}}}
	post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Document: api.Document{Databases: []api.DocumentDatabase{database}}})
	return forwardingSite{Boundary: b, t: t, c: c}
}

func (s forwardingSite) importAliases(lines string, force bool) api.Change {
	req := tableImport("virtual", lines+numberedLines("alias%d@x.test bob@x.test", 30))
	req.Force = force
	return post[api.Change](s.t, s.c, "/v1/import", nil, req)
}

func (s forwardingSite) importUsers(lines string) api.Change {
	req := tableImport("recipients", lines+numberedLines("u%d@x.test OK", 30))
	req.Database = "DB9"
	return post[api.Change](s.t, s.c, "/v1/import", nil, req)
}

func (s forwardingSite) remove(kind ops.Object) {
	post[api.Change](s.t, s.c, "/v1/directory", nil, api.DirectoryRequest{Remove: []api.ObjectName{{Kind: kind, Name: "anna@x.test"}}})
}

func (s forwardingSite) moveAnna() {
	mailbox := api.Mailbox{Address: "anna@x.test", Database: "DB1"}
	post[api.Change](s.t, s.c, "/v1/directory", nil, api.DirectoryRequest{Mailboxes: []api.Mailbox{mailbox}})
}

func TestEndOfAForwardRestoresTheMailbox(t *testing.T) {
	starts := map[string]func(forwardingSite){
		"aliases first":    func(s forwardingSite) { s.importAliases(annaForwards, false); s.importUsers(threeUsers) },
		"recipients first": func(s forwardingSite) { s.importUsers(threeUsers); s.importAliases(annaForwards, true) },
		"retargeted": func(s forwardingSite) {
			s.importAliases("anna@x.test cy@x.test\n", false)
			s.importUsers(threeUsers)
			s.importAliases(annaForwards, false)
		},
		"exported": func(s forwardingSite) {
			old := newForwardingSite(s.t)
			old.importAliases(annaForwards, false)
			old.importUsers(threeUsers)
			export := get[api.ExportedDocument](s.t, old.c, "/v1/directory")
			post[api.Change](s.t, s.c, "/v1/import", nil, api.ImportRequest{Document: export.Document})
		},
	}
	ends := map[string]func(forwardingSite){
		"import":      func(s forwardingSite) { s.importAliases("", false) },
		"command":     func(s forwardingSite) { s.remove(ops.Group) },
		"copy, twice": func(s forwardingSite) { s.importAliases(annaKeepsACopy, false); s.importAliases("", false) },
		"group set": func(s forwardingSite) {
			group := api.AddressGroup{Address: "anna@x.test", Members: []string{"anna@x.test"}}
			post[api.Change](s.t, s.c, "/v1/directory", nil, api.DirectoryRequest{Mode: ops.Set, Groups: []api.AddressGroup{group}})
		},
	}

	for startName, start := range starts {
		for endName, end := range ends {
			t.Run(startName+"/"+endName, func(t *testing.T) {
				s := newForwardingSite(t)
				start(s)
				expectMailboxes(t, s.Boundary, "anna@x.test", "bob@x.test")

				end(s)
				expectMailboxes(t, s.Boundary, "anna@x.test", "anna@x.test")
				if m := get[api.One[api.Mailbox]](t, s.c, "/v1/mailboxes/anna@x.test").Item; m.Database != "DB9" {
					t.Errorf("got %+v, want a mailbox in DB9", m)
				}
				if change := s.importUsers(threeUsers); change.Count != 0 {
					t.Errorf("reimporting the recipients made %d changes", change.Count)
				}
			})
		}
	}
}

func TestReimportsDuringAForwardChangeNothing(t *testing.T) {
	s := newForwardingSite(t)
	const csv = "address,aliases,database\nanna@x.test,,DB1\n"
	importTable(t, s.c, "csv", csv)
	s.importAliases(annaForwards, true)
	s.importUsers(threeUsers)

	export := api.ImportRequest{Document: get[api.ExportedDocument](t, s.c, "/v1/directory").Document, Prune: true}
	for i, change := range []api.Change{
		s.importUsers(threeUsers),
		s.importAliases(annaForwards, false),
		importTable(t, s.c, "csv", csv),
		post[api.Change](t, s.c, "/v1/import", nil, export),
	} {
		if change.Count != 0 {
			t.Errorf("import %d made %d changes", i, change.Count)
		}
	}
}

func TestUserWhoLeavesDuringAForwardIsNotRestored(t *testing.T) {
	for name, leave := range map[string]func(forwardingSite){
		"import":  func(s forwardingSite) { s.importUsers("bob@x.test\ncy@x.test\n") },
		"command": func(s forwardingSite) { s.remove(ops.Mailbox) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newForwardingSite(t)
			s.importAliases(annaForwards, false)
			s.importUsers(threeUsers)
			leave(s)
			expectMailboxes(t, s.Boundary, "anna@x.test", "bob@x.test")

			s.importAliases("", false)
			expectMailboxes(t, s.Boundary, "anna@x.test")
		})
	}
}

func TestTruncatedAliasTableCannotTurnAliasesIntoMailboxes(t *testing.T) {
	s := newForwardingSite(t)
	s.importAliases("", false)
	s.importUsers(threeUsers + numberedLines("alias%d@x.test", 30) + numberedLines("v%d@x.test", 200))

	truncated := tableImport("virtual", numberedLines("alias%d@x.test bob@x.test", 25))
	err := s.c.Post(t.Context(), "/v1/import", nil, truncated, new(api.Change))
	if err == nil || !strings.Contains(err.Error(), "removes 5 of the 30") {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestOnlyARemovalMakesAnAddressReused(t *testing.T) {
	for name, tt := range map[string]struct {
		change   func(forwardingSite)
		isReused bool
	}{
		"reimport": {change: func(s forwardingSite) { s.importUsers(threeUsers) }},
		"move":     {change: forwardingSite.moveAnna},
		"forward":  {change: func(s forwardingSite) { s.importAliases(annaForwards, true); s.importAliases("", false) }},
		"command":  {isReused: true, change: func(s forwardingSite) { s.remove(ops.Mailbox) }},
		"import":   {isReused: true, change: func(s forwardingSite) { s.importUsers("bob@x.test\ncy@x.test\n") }},
		"left during a forward": {isReused: true, change: func(s forwardingSite) {
			s.importAliases(annaForwards, true)
			s.importUsers("bob@x.test\ncy@x.test\n")
			s.importAliases("", false)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newForwardingSite(t)
			s.importUsers(threeUsers)
			id := s.Accept(1, "shop@client.test", 1000, "anna@x.test")
			tt.change(s)
			s.importUsers(threeUsers)

			v := s.View()
			defer v.Close()
			m, _ := v.Message(id)
			if got := v.IsReused(m, "Anna@x.test", false /* isSubaddress */); got != tt.isReused {
				t.Errorf("IsReused = %v, want %v", got, tt.isReused)
			}
		})
	}
}

func TestForwardInTheFileThatListedTheMailbox(t *testing.T) {
	const anna, bob = "anna@x.test anna@x.test\n", "bob@x.test bob@x.test\n"
	for _, leaves := range []bool{false, true} {
		s := newForwardingSite(t)
		s.importAliases(anna+bob, false)
		id := s.Accept(1, "shop@client.test", 1000, "anna@x.test")
		s.importAliases(annaForwards+bob, false)
		expectMailboxes(t, s.Boundary, "anna@x.test", "bob@x.test")
		if change := s.importAliases(annaForwards+bob, false); change.Count != 0 {
			t.Errorf("reimporting made %d changes", change.Count)
		}
		if leaves {
			s.importAliases(bob, false)
			expectMailboxes(t, s.Boundary, "anna@x.test")
		}
		s.importAliases(anna+bob, false)

		v := s.View()
		m, _ := v.Message(id)
		if got := v.IsReused(m, "anna@x.test", false /* isSubaddress */); got != leaves {
			t.Errorf("IsReused = %v, want %v", got, leaves)
		}
		v.Close()
	}
}
