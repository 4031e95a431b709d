package admin

import (
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

const (
	providerHop = "smtp://out:25" // has a login in newDeclaredSettings
	gatewayHop  = "smtp://inside:25"
)

func farDomain(kind directory.DomainKind, hop directory.Addr) api.Domain {
	return api.Domain{Name: "far.test", Kind: kind, NextHop: hop}
}

func (s declaredSite) change(req api.DirectoryRequest) error {
	return s.client.Post(s.t.Context(), "/v1/directory", nil, req, new(api.Change))
}

func (s declaredSite) putDomain(d api.Domain) error {
	return s.change(api.DirectoryRequest{Domains: []api.Domain{d}})
}

// storeDomain stores d without the planner, as an earlier release may have.
func (s declaredSite) storeDomain(d api.Domain) {
	s.Must(command.KindDirectory, command.Directory{Domains: []api.Domain{d}})
}

func (s declaredSite) takesStrangersMail() bool {
	v := s.View()
	defer v.Close()
	return directory.Verify(v, mail.Address{Local: "ann", Domain: "far.test"}, false /* mayRelay */) == nil
}

func (s declaredSite) asksForKind() bool {
	notes := get[api.Status](s.t, s.client, "/v1/status").Warnings
	return slices.ContainsFunc(notes, func(note string) bool { return strings.Contains(note, "far.test --kind outgoing") })
}

func TestOpeningAnOutletNeedsAChoice(t *testing.T) {
	gateway := farDomain(api.Relay, gatewayHop)
	listed := farDomain(api.Relay, providerHop)
	listed.ListedOnly = true
	local := api.Domain{Name: "far.test", Kind: api.Accepted, Database: "One"}

	for name, c := range map[string]struct {
		stored, put api.Domain
		hops        []api.NextHop
	}{
		"new domain with a login":  {put: farDomain(api.Relay, "smtp://OUT")},
		"new domain with mx:":      {put: farDomain(api.Relay, "mx:")},
		"new domain with other MX": {put: farDomain(api.Relay, "mx:other.test")},
		"new next hop":             {stored: gateway, put: farDomain(api.Relay, providerHop)},
		"former local domain":      {stored: local, put: farDomain(api.Relay, providerHop)},
		"list turned off":          {stored: listed, put: farDomain(api.Relay, providerHop)},
		"login added":              {stored: gateway, hops: []api.NextHop{{Address: gatewayHop, Credential: "out"}}},
		"fallback added":           {stored: gateway, hops: []api.NextHop{{Address: gatewayHop, Fallback: providerHop}}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newDeclaredSite(t)
			req := api.DirectoryRequest{NextHops: c.hops, Force: true}
			if c.stored.Name != "" {
				s.storeDomain(c.stored)
			}
			if c.put.Name != "" {
				req.Domains = []api.Domain{c.put}
			}
			if err := s.change(req); err == nil || !strings.Contains(err.Error(), "--kind outgoing") {
				t.Fatalf("got %v, want a request for the kind", err)
			}

			if c.put.Name == "" { // a file that doesn't mention the domain doesn't choose for it
				_, importErr := planImport(s.newPlan(), api.ImportRequest{Document: api.Document{NextHops: c.hops}})
				applyErr := s.apply(func(d *api.Document) { d.NextHops = append(d.NextHops, c.hops...) })
				if importErr == nil || applyErr == nil {
					t.Errorf("import: %v; settings file: %v; want both to fail", importErr, applyErr)
				}
				c.put = c.stored
			}

			c.put.AnyClient = true
			req.Domains = []api.Domain{c.put}
			if err := s.change(req); err != nil || !s.takesStrangersMail() || s.asksForKind() {
				t.Errorf("as a relay domain: %v, strangers: %t, note: %t", err, s.takesStrangersMail(), s.asksForKind())
			}
		})
	}
}

func TestEarlierRelayDomainKeepsWorkingWithANote(t *testing.T) {
	old := farDomain(api.Relay, providerHop)
	for name, add := range map[string]func(declaredSite){
		"stored":        func(s declaredSite) { s.storeDomain(old) },
		"settings file": func(s declaredSite) { s.mustApply(func(d *api.Document) { d.Domains = append(d.Domains, old) }) },
		"export": func(s declaredSite) {
			req := api.ImportRequest{Document: api.Document{Domains: []api.Domain{old}}}
			if err := s.client.Post(s.t.Context(), "/v1/import", nil, req, new(api.Change)); err != nil {
				s.t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newDeclaredSite(t)
			add(s)
			renewed := api.NextHop{Address: providerHop, Credential: "renewed", Rate: "30/1m"}
			if err := s.change(api.DirectoryRequest{NextHops: []api.NextHop{renewed}}); err != nil {
				t.Errorf("change the login: %v", err)
			}
			if !s.takesStrangersMail() || !s.asksForKind() {
				t.Errorf("strangers: %t, note: %t, want both", s.takesStrangersMail(), s.asksForKind())
			}

			if err := s.putDomain(farDomain(api.Outgoing, providerHop)); err != nil || s.takesStrangersMail() || s.asksForKind() {
				t.Errorf("as an outgoing domain: %v, strangers: %t, note: %t", err, s.takesStrangersMail(), s.asksForKind())
			}
			if _, err := planImport(s.newPlan(), api.ImportRequest{Document: api.Document{Domains: []api.Domain{old}}}); err == nil {
				t.Error("an outdated export opened the domain again")
			}
		})
	}
}

func TestOutdatedFileKeepsTheChoiceOfRelay(t *testing.T) {
	s := newDeclaredSite(t)
	chosen := farDomain(api.Relay, providerHop)
	chosen.AnyClient = true
	s.storeDomain(chosen)

	s.mustApply(func(d *api.Document) { d.Domains = append(d.Domains, farDomain(api.Relay, providerHop)) })
	if s.asksForKind() {
		t.Error("the note is back")
	}
}

func TestSettingsFileCanDropAnOutgoingDomainWithQueuedMail(t *testing.T) {
	s := newDeclaredSite(t)
	outgoing := api.Domain{Name: "elsewhere.test", Kind: api.Outgoing, NextHop: "mx:"}
	s.mustApply(func(d *api.Document) { d.Domains = append(d.Domains, outgoing) })
	s.queueOutgoingMail()
	s.mustApply(func(*api.Document) {})
}

func TestAliasDomainOfSomeoneElsesDomainWarns(t *testing.T) {
	s := newDeclaredSite(t)
	s.storeDomain(farDomain(api.Outgoing, providerHop))
	for target, want := range map[string]bool{"*@far.test": true, "*@unlisted.test": true, "*@open.test": false, "ann@far.test": false} {
		req := api.DirectoryRequest{DryRun: true, Groups: []api.AddressGroup{{Address: "*@site.test", Members: []string{target}}}}
		var change api.Change
		err := s.client.Post(t.Context(), "/v1/directory", nil, req, &change)
		if got := strings.Contains(strings.Join(change.Warnings, ""), "in your name"); got != want || err != nil {
			t.Errorf("%s: got %q, %v", target, change.Warnings, err)
		}
	}
}

func TestSettingsFileStoresItsChoiceAfterTheUpgrade(t *testing.T) {
	b := admintest.NewInFormat(t, 1)
	s := declaredSite{Boundary: b, t: t, client: newClient(t, b)}
	chosen := farDomain(api.Relay, providerHop)
	chosen.AnyClient = true
	s.mustApply(func(d *api.Document) { d.Domains = append(d.Domains, chosen) })

	s.Must(command.KindUseFormat, command.UseFormat{Format: 2})
	s.mustApply(func(d *api.Document) { d.Domains, d.Parameters = append(d.Domains, chosen), nil })
	if s.asksForKind() {
		t.Error("the note remains")
	}
}

func TestDomainKindsInFormat1(t *testing.T) {
	b := admintest.NewInFormat(t, 1)
	s := declaredSite{Boundary: b, t: t, client: newClient(t, b)}
	if err := s.putDomain(farDomain(api.Outgoing, "mx:")); err == nil || !strings.Contains(err.Error(), "finish-upgrade") {
		t.Errorf("outgoing domain: got %v, want advice to finish the upgrade", err)
	}
	if err := s.putDomain(farDomain(api.Relay, "mx:")); err == nil {
		t.Error("no choice was needed")
	}

	chosen := farDomain(api.Relay, gatewayHop)
	chosen.AnyClient = true
	if err := s.putDomain(chosen); err != nil || !slices.ContainsFunc(s.export().Domains, func(d api.Domain) bool {
		return d.Name == chosen.Name && !d.AnyClient
	}) {
		t.Errorf("got %v and %+v, want the domain without the field that 0.9.0 lacks", err, s.export().Domains)
	}

	login := api.DirectoryRequest{NextHops: []api.NextHop{{Address: gatewayHop, Credential: "out"}}}
	if s.change(login) == nil {
		t.Error("a login was added without force")
	}
	login.Force = true
	if err := s.change(login); err != nil {
		t.Errorf("with force: %v", err)
	}
}
