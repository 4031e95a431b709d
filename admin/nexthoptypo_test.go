package admin

import (
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
)

// mistypedRoute lacks the login of the next hop in newDeclaredSettings.
const mistypedRoute = "smtp://out:587"

func checkTypoIsReported(t *testing.T, err error) {
	t.Helper()
	for _, want := range []string{"smtp://out:25 (", "credential=out", "mailraft directory next-hop add " + mistypedRoute} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error that contains %q", err, want)
		}
	}
}

func TestMistypedRouteNeedsItsOwnEntry(t *testing.T) {
	for name, edit := range map[string]func(*api.Document){
		"default route": func(d *api.Document) { d.Domains[3].NextHop = mistypedRoute },
		"default route whose entry is deleted": func(d *api.Document) {
			d.Domains[3].NextHop, d.NextHops = mistypedRoute, nil
		},
		"new domain": func(d *api.Document) {
			d.Domains = append(d.Domains, api.Domain{Name: "far.test", Kind: directory.Relay, NextHop: mistypedRoute})
		},
		"sender route": func(d *api.Document) {
			d.Domains[3].SenderRoutes = []directory.SenderRoute{{Sender: "news@site.test", NextHop: mistypedRoute}}
		},
		"fallback":  func(d *api.Document) { d.NextHops[0].Fallback = mistypedRoute },
		"parameter": func(d *api.Document) { d.Parameters["notification-next-hop"] = mistypedRoute },
	} {
		t.Run(name, func(t *testing.T) {
			s := newDeclaredSite(t)
			doc := newDeclaredSettings()
			edit(&doc)
			_, err := planImport(s.newPlan(), api.ImportRequest{Document: doc})
			checkTypoIsReported(t, err)
			if _, err := planImport(s.newPlan(), api.ImportRequest{Document: doc, Force: true}); err != nil {
				t.Errorf("import with force: %v", err)
			}

			checkTypoIsReported(t, s.apply(edit))
			s.mustApply(func(d *api.Document) {
				edit(d)
				d.NextHops = append(d.NextHops, api.NextHop{Address: mistypedRoute})
			})
		})
	}
}

func TestCommandsRefuseAMistypedRoute(t *testing.T) {
	for path, req := range map[string]any{
		"/v1/directory":  api.DirectoryRequest{Domains: []api.Domain{{Name: "*", Kind: directory.Relay, NextHop: mistypedRoute}}},
		"/v1/parameters": api.ParameterRequest{Set: map[string]string{"notification-next-hop": mistypedRoute}},
		"/v1/databases":  api.DatabaseRequest{Op: "add", Name: "Far", Copies: []api.Copy{{Name: "a", Addr: mistypedRoute}}},
	} {
		t.Run(path, func(t *testing.T) {
			s := newDeclaredSite(t)
			checkTypoIsReported(t, s.client.Post(t.Context(), path, nil, req, new(api.Change)))

			s.Must(command.KindNextHop, command.NextHops{Put: []api.NextHop{{Address: mistypedRoute}}})
			if err := s.client.Post(t.Context(), path, nil, req, new(api.Change)); err != nil {
				t.Errorf("with an entry: %v", err)
			}
		})
	}
}

func TestRouteMaySpellItsNextHopDifferently(t *testing.T) {
	newDeclaredSite(t).mustApply(func(d *api.Document) { d.Domains[3].NextHop = "smtp://OUT" })
}

func TestExistingRouteWithoutAnEntryBlocksNothing(t *testing.T) {
	s := newDeclaredSite(t)
	far := api.Domain{Name: "far.test", Kind: directory.Relay, NextHop: mistypedRoute}
	s.Must(command.KindDirectory, command.Directory{Domains: []api.Domain{far}})

	s.mustApply(func(d *api.Document) {
		d.NextHops[0].Rate = "30/1m"
		d.Domains = append(d.Domains, far, api.Domain{Name: "farther.test", Kind: directory.Relay, NextHop: mistypedRoute})
	})

	// It's no reason to let another route lose its login, though.
	checkTypoIsReported(t, s.apply(func(d *api.Document) { d.Domains[3].NextHop = mistypedRoute }))
}

func TestRouteKeepsImplicitTLSWithoutAnEntry(t *testing.T) {
	c := newClient(t, admintest.New(t))
	route := func(address string) error {
		req := api.DirectoryRequest{Domains: []api.Domain{{Name: "*", Kind: directory.Relay, NextHop: directory.Addr(address)}}}
		return c.Post(t.Context(), "/v1/directory", nil, req, new(api.Change))
	}

	if err := route("smtps://out"); err != nil {
		t.Fatal(err)
	}
	if err := route("smtp://out"); err == nil || !strings.Contains(err.Error(), "smtps://out:465 (tls=verified") {
		t.Errorf("got %v, want an error that names the TLS policy", err)
	}
}
