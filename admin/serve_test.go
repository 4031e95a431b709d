package admin

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

func moment(text string) api.Moment {
	m, err := api.ParseMoment(text)
	if err != nil {
		panic(err)
	}
	return m
}

func at(t mail.Time) api.Moment { return moment(t.String()) }

func newServer(b *admintest.Boundary) *Server {
	return New(Config{
		Self: b.Member.ID, State: b, Proposer: b, Contents: b, Host: b, Boundary: b, CA: b,
		CatchUp:    func(context.Context) error { return nil },
		Tracking:   func(context.Context, api.Filter) (api.Tracked, error) { return api.Tracked{}, nil },
		Recipients: passingServers{},
		Logger:     hclog.NewNullLogger(),
	})
}

// passingServers fakes mailbox servers that pass every check and have never
// been queried about a recipient.
type passingServers struct{}

func (passingServers) Check(context.Context, directory.Addr, string) error    { return nil }
func (passingServers) IsUnknown(context.Context, directory.Addr, string) bool { return false }
func (passingServers) LastReply(mail.Address) (string, mail.Time)             { return "", 0 }

func newClient(t *testing.T, b *admintest.Boundary) *api.Client {
	t.Helper()
	return clientOf(t, newServer(b))
}

// clientOf serves the API on a Unix socket and returns a client for it.
func clientOf(t *testing.T, s *Server) *api.Client {
	t.Helper()
	path := filepath.Join(t.TempDir(), "s")
	l, err := Listen(path, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: checkErrors(t, s)}
	done := make(chan struct{})
	go func() { defer close(done); _ = srv.Serve(l) }()
	t.Cleanup(func() { srv.Close(); <-done })
	c := api.NewClient(path)
	t.Cleanup(c.Close)
	return c
}

// checkErrors wraps the API handler, and fails the test if a route returns an
// error that docs/reference/openapi.json doesn't list for it.
func checkErrors(t *testing.T, s *Server) http.Handler {
	api := s.API()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		recorder := &statusRecorder{ResponseWriter: w}
		api.ServeHTTP(recorder, r)
		i := slices.IndexFunc(routes, func(x route) bool { return x.pattern == r.Pattern })
		if i >= 0 && recorder.status >= 400 && !slices.Contains(errorsOf(&routes[i]), recorder.status) {
			t.Errorf("%s returns the undocumented status %d", r.Pattern, recorder.status)
		}
	})
}

type statusRecorder struct {
	http.ResponseWriter
	status int
}

func (r *statusRecorder) WriteHeader(status int) {
	r.status = status
	r.ResponseWriter.WriteHeader(status)
}

// A client may request a newly created object from a member that hasn't caught up yet.
func TestMissingObjectIsLookedUpAgainAfterCatchUp(t *testing.T) {
	b := admintest.New(t)
	s := newServer(b)
	s.CatchUp = func(context.Context) error {
		b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: "lmtp://127.0.0.1:25"}}})
		return nil
	}
	var d api.Database
	if err := clientOf(t, s).Get(t.Context(), "/v1/databases/DB2", nil, &d); err != nil {
		t.Errorf("fetching a database before this member has applied it: %v", err)
	}
}

func TestMissingObjectIsUncertainWithoutQuorum(t *testing.T) {
	s := newServer(admintest.New(t))
	s.CatchUp = func(context.Context) error { return context.DeadlineExceeded }
	err := clientOf(t, s).Get(t.Context(), "/v1/messages/"+(mail.ID{}).String(), nil, nil)
	if p := (*api.Problem)(nil); !errors.As(err, &p) || p.Status != http.StatusServiceUnavailable {
		t.Errorf("message missing from stale state: got %v, want status 503", err)
	}
}

func TestParametersThatPreventMailAreReported(t *testing.T) {
	b := admintest.New(t)
	b.Must(command.KindMemberSet, command.MemberSet{Member: admintest.M3, Settings: &tables.MemberSettings{SMTP: "127.0.0.1:2525", Site: "south"}})
	c := newClient(t, b)
	for preference, want := range map[string]string{"remote-only": "", "local-only": "m3 will stop accepting mail"} {
		order := api.ParameterRequest{Set: map[string]string{"shadow-message-preference": preference}}
		if got := strings.Join(post[api.Change](t, c, "/v1/parameters", nil, order).Warnings, "; "); !strings.HasPrefix(got, want) || (got == "") != (want == "") {
			t.Errorf("%s: warnings %q, want %q", preference, got, want)
		}
	}
}
