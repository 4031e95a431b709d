package admin

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// overtaken is a cluster on which another request gets in just before the first
// proposal.
type overtaken struct {
	*admintest.Boundary
	other func()
}

func (o overtaken) Propose(ctx context.Context, k command.Kind, body any) (command.Result, error) {
	o.other()
	return o.Boundary.Propose(ctx, k, body)
}

// newOvertakenClient returns a client for a member that runs other between
// planning its first change and committing it.
func newOvertakenClient(t *testing.T, b *admintest.Boundary, other func()) *api.Client {
	s := newServer(b)
	s.Proposer = overtaken{Boundary: b, other: sync.OnceFunc(other)}
	return clientOf(t, s)
}

func TestOutdatedChangesAreRejected(t *testing.T) {
	for path, set := range map[string]func(value, version string) (string, any){
		"/v1/domains/x.test": func(value, version string) (string, any) {
			x := api.Domain{Name: "x.test", Kind: api.Relay, NextHop: directory.Addr("smtp://" + value + ".test:25")}
			return "/v1/directory", api.DirectoryRequest{Domains: []api.Domain{x}, IfVersion: version}
		},
		"/v1/mailboxes/ann@example.test": func(value, version string) (string, any) {
			x := api.Mailbox{Address: "ann@example.test", Aliases: []string{value + "@example.test"}}
			return "/v1/directory", api.DirectoryRequest{Mailboxes: []api.Mailbox{x}, IfVersion: version}
		},
		"/v1/groups/all@example.test": func(value, version string) (string, any) {
			x := api.AddressGroup{Address: "all@example.test", Members: []string{value + "@example.test"}}
			return "/v1/directory", api.DirectoryRequest{Groups: []api.AddressGroup{x}, IfVersion: version}
		},
		"/v1/next-hops/mx:": func(value, version string) (string, any) {
			x := api.NextHop{Address: "mx:", HELOName: value + ".test"}
			return "/v1/directory", api.DirectoryRequest{NextHops: []api.NextHop{x}, IfVersion: version}
		},
		"/v1/databases/DB1": func(value, version string) (string, any) {
			x := api.Copy{Name: "a", Addr: "lmtp://a:24", Site: value}
			return "/v1/databases", api.DatabaseRequest{Op: ops.CopySet, Name: "DB1", Copies: []api.Copy{x}, IfVersion: version}
		},
	} {
		b := admintest.New(t)
		direct := newClient(t, b)
		send := func(c *api.Client, value, version string) error {
			route, req := set(value, version)
			return c.Post(t.Context(), route, nil, req, new(api.Change))
		}
		mustSend := func(value, version string) {
			if err := send(direct, value, version); err != nil {
				t.Errorf("%s: %v", path, err)
			}
		}
		mustSend("first", "")
		version := get[api.One[any]](t, direct, path).Version

		// The first attempt is overtaken after planning, and the second before.
		slow := newOvertakenClient(t, b, func() { mustSend("second", version) })
		for range 2 {
			err := send(slow, "third", version)
			if problem, ok := errors.AsType[*api.Problem](err); !ok || !problem.Outdated {
				t.Errorf("%s: got %v, want an outdated request", path, err)
			}
		}
		mustSend("third", get[api.One[any]](t, direct, path).Version)
	}
}

func TestOverlappingAddsOfTheSameObjectSucceed(t *testing.T) {
	b := admintest.New(t)
	ann := api.Mailbox{Address: "ann@example.test", Database: "DB1"}
	c := newOvertakenClient(t, b, func() { b.Must(command.KindDirectory, command.Directory{Mailboxes: []api.Mailbox{ann}}) })
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Mode: ops.Add, Mailboxes: []api.Mailbox{ann}})
}

func TestImportDoesNotUndoAnOverlappingCommand(t *testing.T) {
	b := admintest.New(t)
	direct := newClient(t, b)
	ann := api.Mailbox{Address: "ann@example.test", Database: "DB1", Aliases: []string{"manual@example.test"}}
	c := newOvertakenClient(t, b, func() { b.Must(command.KindDirectory, command.Directory{Mailboxes: []api.Mailbox{ann}}) })

	list := tableImport("csv", "address,aliases\nann@example.test,imported@example.test\n")
	if err := c.Post(t.Context(), "/v1/import", nil, list, new(api.Change)); err == nil {
		t.Error("the import succeeded")
	}
	post[api.Change](t, c, "/v1/import", nil, list)
	got := get[api.One[api.Mailbox]](t, direct, "/v1/mailboxes/ann@example.test").Item.Aliases
	if want := []string{"manual@example.test", "imported@example.test"}; !slices.Equal(got, want) {
		t.Errorf("got aliases %q, want %q", got, want)
	}
}
