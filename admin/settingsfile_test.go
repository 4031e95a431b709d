package admin

import (
	"encoding/json"
	"errors"
	"reflect"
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

// declaredSite is a cluster that has applied a settings file.
type declaredSite struct {
	*admintest.Boundary
	t      *testing.T
	client *api.Client
}

func newDeclaredSettings() api.Document {
	doc := newSiteSettings()
	doc.Parameters = map[string]string{"safety-net-hold-time": "3d"}
	doc.NextHops = []api.NextHop{{Address: "smtp://out:25", Credential: "out"}}
	return doc
}

func newDeclaredSite(t *testing.T) declaredSite {
	b := admintest.New(t)
	s := declaredSite{Boundary: b, t: t, client: newClient(t, b)}
	s.mustApply(func(*api.Document) {})
	return s
}

func (s declaredSite) applied() tables.SettingsFile {
	v := s.View()
	defer v.Close()
	return v.SettingsFile()
}

// apply applies newDeclaredSettings as changed by edit.
func (s declaredSite) apply(edit func(*api.Document)) error {
	doc := newDeclaredSettings()
	edit(&doc)
	content, err := json.Marshal(doc)
	if err != nil {
		s.t.Fatal(err)
	}
	return newServer(s.Boundary).ApplySettingsFile(s.t.Context(), s.applied(), content, "test")
}

func (s declaredSite) mustApply(edit func(*api.Document)) {
	s.t.Helper()
	if err := s.apply(edit); err != nil {
		s.t.Fatal(err)
	}
}

func (s declaredSite) export() api.Document {
	return get[api.ExportedDocument](s.t, s.client, "/v1/directory").Document
}

func (s declaredSite) newPlan() *plan {
	c := &call{Server: newServer(s.Boundary), ctx: s.t.Context(), req: &api.ChangeRequest{}}
	c.openView()
	s.t.Cleanup(c.closeView)
	return &plan{call: c}
}

func (s declaredSite) nextHop(address string) api.NextHop {
	v := s.View()
	defer v.Close()
	hop, _ := v.NextHop(directory.Addr(address))
	return hop
}

func (s declaredSite) queueOutgoingMail() {
	s.Must(command.KindAccept, command.Accept{Submission: mail.Submission{
		Content:  mail.Content{ID: mail.ContentID{15: 1}, Size: 100, NotAfter: s.Now + 60_000},
		Envelope: mail.Envelope{Recipients: []string{"ann@elsewhere.test"}, Relay: true},
		Primary:  admintest.M1,
		Holders:  []mail.MemberID{admintest.M1, admintest.M2, admintest.M3},
	}})
}

func TestSettingsFileCanBeRolledBack(t *testing.T) {
	for name, edit := range map[string]func(*api.Document){
		"added parameter":    func(d *api.Document) { d.Parameters["failover-after"] = "1m" },
		"removed parameters": func(d *api.Document) { d.Parameters = nil },
		"default route":      func(d *api.Document) { d.Domains[3].NextHop, d.NextHops[0].Address = "smtp://new:25", "smtp://new:25" },
		"listed relay":       func(d *api.Document) { d.Domains[1].NextHop = "smtp://new:25" },
		"added alias":        func(d *api.Document) { d.Mailboxes[0].Aliases = []string{"alias@site.test"} },
		"removed mailbox":    func(d *api.Document) { d.Mailboxes = d.Mailboxes[1:] },
		"removed group":      func(d *api.Document) { d.Groups = d.Groups[1:] },
		"removed copy":       func(d *api.Document) { d.Databases[0].Copies = d.Databases[0].Copies[:1] },
		"test mailbox":       func(d *api.Document) { d.Databases[0].TestMailbox = new("u1@site.test") },
		"added database": func(d *api.Document) {
			d.Databases = append(d.Databases, api.DocumentDatabase{Name: "Three", Copies: []api.Copy{{Name: "a", Addr: "lmtp://d:24"}}})
			d.Domains = append(d.Domains, api.Domain{Name: "three.test", Kind: api.Accepted, Database: "Three"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newDeclaredSite(t)
			before := s.export()
			s.mustApply(edit)
			if reflect.DeepEqual(s.export(), before) {
				t.Error("nothing changed")
			}
			s.mustApply(func(*api.Document) {})
			if after := s.export(); !reflect.DeepEqual(after, before) {
				t.Errorf("got %+v\nwant %+v", after, before)
			}
		})
	}
}

func TestMailboxReturnsToItsDomainsDatabase(t *testing.T) {
	s := newDeclaredSite(t)
	before := s.export()
	s.mustApply(func(d *api.Document) { d.Mailboxes[0].Database = "Two" })
	s.mustApply(func(d *api.Document) { d.Mailboxes[0].Database = "" })
	if after := s.export(); !reflect.DeepEqual(after.Mailboxes, before.Mailboxes) {
		t.Errorf("got %+v, want %+v", after.Mailboxes[0], before.Mailboxes[0])
	}
}

func TestSettingsFileKeepsChangesMadeByCommand(t *testing.T) {
	s := newDeclaredSite(t)
	s.Must(command.KindConfigure, command.Configure{Set: map[string]string{"safety-net-hold-time": "5d", "failover-after": "1m"}})
	s.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "One", TestMailbox: new("u1@site.test"),
		Copies: []api.Copy{{Name: "a", Addr: "lmtp://moved:24"}, {Name: "c", Addr: "lmtp://added:24"}}})
	s.Must(command.KindDirectory, command.Directory{
		Domains: []api.Domain{{Name: "*", Kind: api.Relay, NextHop: "smtp://emergency:25"}},
		Remove:  []command.ObjectName{{Kind: ops.Mailbox, Name: "u0@site.test"}, {Kind: ops.Mailbox, Name: "u1@site.test"}},
	})
	want := s.export()

	s.mustApply(func(d *api.Document) {
		d.Databases[0].Copies[1].Site = "south"
		d.Mailboxes = d.Mailboxes[1:] // already removed
	})
	one := slices.IndexFunc(want.Databases, func(x api.DocumentDatabase) bool { return x.Name == "One" })
	want.Databases[one].Copies[1].Site = "south"
	if got := s.export(); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v\nwant %+v", got, want)
	}
}

func TestRejectedSettingsFileChangesNothing(t *testing.T) {
	for text, edit := range map[string]func(*api.Document){
		"domain open.test":        func(d *api.Document) { d.Domains = slices.Delete(d.Domains, 2, 3) },
		"domain *":                func(d *api.Document) { d.Domains[3] = api.Domain{Name: "*", Kind: api.Accepted, Database: "One"} },
		"instead of lmtp://a:24":  func(d *api.Document) { d.Databases[0].Copies[0].Addr = "lmtp://other:24" },
		"the import removes 20":   func(d *api.Document) { d.Mailboxes = d.Mailboxes[20:] },
		"database One is used by": func(d *api.Document) { d.Databases = d.Databases[1:] },
		"--confirm":               func(d *api.Document) { d.Parameters["message-expiration-timeout"] = "1m" },
	} {
		t.Run(text, func(t *testing.T) {
			s := newDeclaredSite(t)
			s.Accept(1, "s@example.org", 100, "bob@example.test")
			before := s.export()
			err := s.apply(func(d *api.Document) {
				d.Parameters["failover-after"] = "1m"
				edit(d)
			})
			if err == nil || !strings.Contains(err.Error(), text) {
				t.Errorf("got error %v", err)
			}
			if !reflect.DeepEqual(s.export(), before) || s.applied().Revision != 1 {
				t.Error("part of the file was applied")
			}
		})
	}
}

func TestSettingsFileAppliesOnceGuardedChangeIsForced(t *testing.T) {
	s := newDeclaredSite(t)
	edit := func(d *api.Document) { d.Domains = slices.Delete(d.Domains, 2, 3) }
	if s.apply(edit) == nil {
		t.Fatal("an open domain was removed")
	}
	remove := []api.ObjectName{{Kind: ops.Domain, Name: "open.test"}}
	post[api.Change](t, s.client, "/v1/directory", nil, api.DirectoryRequest{Remove: remove, Force: true})
	s.mustApply(edit)
}

// A wrong setting makes mail pile up, which must not prevent its own rollback.
func TestSettingsFileRollsBackANextHopWithQueuedMail(t *testing.T) {
	const address = "smtp://out:25"
	for _, mistake := range []api.NextHop{
		{Address: address, Rate: "30/1h"},
		{Address: address, IPVersion: 6},
	} {
		s := newDeclaredSite(t)
		s.mustApply(func(d *api.Document) { d.NextHops = []api.NextHop{mistake} })
		s.queueOutgoingMail()

		s.mustApply(func(d *api.Document) { d.NextHops = nil })
		if got := s.nextHop(address); got.Rate != "" || got.IPVersion != 0 {
			t.Errorf("the settings are still %s", got.Settings())
		}
	}
}

// Without these settings, queued mail would bounce or fail its TLS handshake.
func TestSettingsFileKeepsSettingsThatQueuedMailNeeds(t *testing.T) {
	for _, hop := range []api.NextHop{
		{Address: "smtp://out:25", RetryRejected: true},
		{Address: "smtps://out:465", TLS: directory.TLSRequired},
		{Address: "smtps://out:465", TLSName: "provider.test"},
	} {
		s := newDeclaredSite(t)
		declare := func(hops ...api.NextHop) func(*api.Document) {
			return func(d *api.Document) { d.Domains[3].NextHop, d.NextHops = hop.Address, hops }
		}
		s.mustApply(declare(hop))
		s.queueOutgoingMail()

		s.mustApply(declare())
		if got := s.nextHop(string(hop.Address)); got.Settings() != hop.Settings() {
			t.Errorf("%s was changed to %s", hop.Settings(), got.Settings())
		}
	}
}

// An entry with only an address would hide the settings shared by all MX domains.
func TestSettingsFileDoesNotResetAnMXDomain(t *testing.T) {
	s := newDeclaredSite(t)
	declare := func(hops ...api.NextHop) func(*api.Document) {
		return func(d *api.Document) { d.Domains[3].NextHop, d.NextHops = "mx:", hops }
	}
	s.mustApply(declare(api.NextHop{Address: "mx:elsewhere.test", IPVersion: 4}))
	s.queueOutgoingMail()

	s.mustApply(declare())
	if s.nextHop("mx:elsewhere.test").IPVersion != 4 {
		t.Error("the entry was reset while it had queued mail")
	}
}

func TestSettingsFileReplacesSmartHostWithQueuedMail(t *testing.T) {
	s := newDeclaredSite(t)
	s.queueOutgoingMail()

	s.mustApply(func(d *api.Document) { d.NextHops = nil })
	if s.nextHop("smtp://out:25").Credential == "" {
		t.Error("the settings of a next hop that's still in use were removed")
	}
	s.mustApply(func(*api.Document) {})
	s.mustApply(func(d *api.Document) { d.Domains[3].NextHop, d.NextHops[0].Address = "smtp://new:25", "smtp://new:25" })
	if hops := s.export().NextHops; len(hops) != 2 {
		t.Errorf("got next hops %v, want the old and the new one", hops)
	}
}

func TestSettingsFileReplacesFallbackWithQueuedMail(t *testing.T) {
	s := newDeclaredSite(t)
	withFallback := func(address string) func(*api.Document) {
		return func(d *api.Document) {
			d.NextHops = []api.NextHop{{Address: "smtp://out:25", Fallback: directory.Addr(address)}, {Address: directory.Addr(address), Credential: "other"}}
		}
	}
	s.mustApply(withFallback("smtp://spare:25"))
	s.queueOutgoingMail()

	s.mustApply(func(d *api.Document) {
		d.NextHops = []api.NextHop{{Address: "smtp://out:25", Fallback: "smtp://spare:25"}}
	})
	if s.nextHop("smtp://spare:25").Credential == "" {
		t.Error("the settings of a fallback that's still in use were removed")
	}
	s.mustApply(withFallback("smtp://spare:25"))
	s.mustApply(withFallback("smtp://new:25"))
}

func TestSettingsFileReplacesSmartHostThatIsStillInUse(t *testing.T) {
	const old, spare, replacement = "smtp://out:25", "smtp://spare:25", "smtp://new:25"
	s := newDeclaredSite(t)
	s.mustApply(func(d *api.Document) {
		d.Parameters["notification-next-hop"] = old
		d.NextHops = []api.NextHop{{Address: old, Credential: "out", Fallback: spare}, {Address: spare, Credential: "spare"}}
	})

	s.mustApply(func(d *api.Document) {
		d.Parameters["notification-next-hop"] = old
		d.Domains[3].NextHop, d.NextHops[0].Address = replacement, replacement
	})
	for _, address := range []string{old, spare, replacement} {
		if s.nextHop(address).Credential == "" {
			t.Errorf("%s has no login", address)
		}
	}
}

func TestSettingsFileKeepsTheLoginOfAUsedNextHop(t *testing.T) {
	const hop, spelling = "smtp://used:25", "smtp://Used"
	for name, tt := range map[string]struct {
		address string
		use     func(*api.Document)
	}{
		"route": {hop, func(d *api.Document) { d.Domains[1].NextHop = spelling }},
		"sender route": {hop, func(d *api.Document) {
			d.Domains[3].SenderRoutes = []directory.SenderRoute{{Sender: "@news.test", NextHop: spelling}}
		}},
		"fallback":      {hop, func(d *api.Document) { d.NextHops[0].Fallback = spelling }},
		"notifications": {hop, func(d *api.Document) { d.Parameters["notification-next-hop"] = spelling }},
		"copy": {"lmtp://d:24", func(d *api.Document) {
			d.Databases[0].Copies = append(d.Databases[0].Copies, api.Copy{Name: "d", Addr: "lmtp://d:24"})
		}},
		"shared MX settings": {"mx:", func(d *api.Document) { d.Domains[1].NextHop = "mx:far.test" }},
		"one MX domain":      {"mx:relayed.test", func(d *api.Document) { d.Domains[1].NextHop = "mx:" }},
	} {
		t.Run(name, func(t *testing.T) {
			s := newDeclaredSite(t)
			declare := func(policy directory.TLSPolicy) func(*api.Document) {
				return func(d *api.Document) {
					tt.use(d)
					d.NextHops = append(d.NextHops, api.NextHop{Address: directory.Addr(tt.address), TLS: policy})
				}
			}

			s.mustApply(declare(directory.TLSVerified))
			s.mustApply(tt.use)
			if s.nextHop(tt.address).TLS != directory.TLSVerified {
				t.Error("the settings were removed while they were in use")
			}

			// Unlike the file, a command is rejected.
			req := api.DirectoryRequest{Remove: []api.ObjectName{{Kind: ops.NextHop, Name: tt.address}}}
			if err := planDirectory(s.newPlan(), req); err == nil || !strings.Contains(err.Error(), tt.address+" is still in use") {
				t.Errorf("removing the settings by command: got error %v", err)
			}

			// The settings can go together with their last use, or if they protect nothing.
			s.mustApply(declare(directory.TLSVerified))
			s.mustApply(func(*api.Document) {})
			if s.nextHop(tt.address).Address != "" {
				t.Error("the settings outlived their last use")
			}
			s.mustApply(declare(0))
			s.mustApply(tt.use)
			if hops := s.export().NextHops; len(hops) != 1 {
				t.Errorf("got next hops %v, want only the default route's", hops)
			}
		})
	}
}

func TestSettingsFileRestoresARemovedNextHop(t *testing.T) {
	s := newDeclaredSite(t)
	spare := api.NextHop{Address: "smtp://spare:25", Credential: "spare"}
	s.mustApply(func(d *api.Document) { d.NextHops = append(d.NextHops, spare) })
	remove := []api.ObjectName{{Kind: ops.NextHop, Name: string(spare.Address)}}
	post[api.Change](t, s.client, "/v1/directory", nil, api.DirectoryRequest{Remove: remove})

	s.mustApply(func(d *api.Document) {
		d.NextHops = append(d.NextHops, spare)
		d.Domains[3].NextHop = spare.Address
	})
	if s.nextHop(string(spare.Address)).Credential != spare.Credential {
		t.Error("the new route lacks its declared login")
	}
}

func TestSettingsFileFromFormerLeaderIsOutdated(t *testing.T) {
	s := newDeclaredSite(t)
	err := newServer(s.Boundary).ApplySettingsFile(t.Context(), tables.SettingsFile{}, []byte("{}"), "test")
	if problem, ok := errors.AsType[*api.Problem](err); !ok || !problem.Outdated {
		t.Errorf("got error %v", err)
	}
}

// Release 0.9.0 applied files with repeated names and entries, and ignored case.
func TestAmbiguousAppliedFileCanBeReplaced(t *testing.T) {
	b := admintest.New(t)
	s := declaredSite{Boundary: b, t: t, client: newClient(t, b)}
	b.Must(command.KindNextHop, command.NextHops{Put: []api.NextHop{
		{Address: "smtp://manual:25"}, {Address: "smtp://dropped:25"}, {Address: "smtp://twice:25", TLS: directory.TLSOff},
	}})
	b.Must(command.KindSettingsFile, command.SettingsFile{Content: []byte(`{
		"next_hops": [{"address": "smtp://manual:25"}],
		"Next_Hops": [
			{"ADDRESS": "smtp://dropped:25"},
			{"address": "smtp://twice:25", "tls": "verified", "TLS": "off"},
			{"address": "smtp://twice:25", "tls": "verified"}
		]}`)})

	next := []byte("\ufeff" + `{"next_hops": [{"address": "smtp://twice:25", "tls": "verified"}]}`)
	for range 2 { // the second time, the stored file has a byte order mark
		if err := newServer(b).ApplySettingsFile(t.Context(), s.applied(), next, "test"); err != nil {
			t.Fatal(err)
		}
	}
	hops := s.export().NextHops
	if len(hops) != 2 || hops[0].Address != "smtp://manual:25" || hops[1].TLS != directory.TLSVerified {
		t.Errorf("got next hops %+v", hops)
	}
}
