package admin

import (
	"context"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// mailboxServer is a fake server that knows only the listed addresses.
type mailboxServer []string

func (mailboxServer) Check(context.Context, directory.Addr, string) error { return nil }

func (mailboxServer) LastReply(mail.Address) (string, mail.Time) { return "", 0 }

func (m mailboxServer) IsUnknown(_ context.Context, _ directory.Addr, address string) bool {
	return !slices.Contains(m, address)
}

func TestVerificationWarnsIfPostmasterMailWouldBounce(t *testing.T) {
	const postmaster = "postmaster@example.test"
	accepted := api.Domain{Name: "example.test", Kind: api.Accepted, Database: "DB1", Verify: true}
	relay := api.Domain{Name: "relay.test", Kind: api.Relay, NextHop: "smtp://next:25", Verify: true}
	byDomain := api.DirectoryRequest{Domains: []api.Domain{accepted}}
	byImport := api.ImportRequest{Document: api.Document{Databases: []api.DocumentDatabase{{Name: "DB1", Verify: new(true)}}}}
	alias := api.Mailbox{Address: "anna@example.test", Database: "DB1", Aliases: []string{postmaster}}
	group := api.AddressGroup{Address: postmaster, Members: []string{"anna@example.test"}}
	for _, tt := range []struct {
		name, path string
		order      any
		server     mailboxServer
		listed     command.Directory
		want       bool
	}{
		{name: "domain", path: "/v1/directory", order: byDomain, want: true},
		{name: "database", path: "/v1/databases", order: api.DatabaseRequest{Op: ops.Set, Name: "DB1", Verify: new(true)}, want: true},
		{name: "import", path: "/v1/import", order: byImport, want: true},
		{name: "the server has it", path: "/v1/directory", order: byDomain, server: mailboxServer{postmaster}},
		{name: "alias", path: "/v1/directory", order: byDomain, listed: command.Directory{Mailboxes: []api.Mailbox{alias}}},
		{name: "group", path: "/v1/directory", order: byDomain, listed: command.Directory{Groups: []api.AddressGroup{group}}},
		{name: "a relay domain refuses it at RCPT", path: "/v1/directory", order: api.DirectoryRequest{Domains: []api.Domain{relay}}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := admintest.New(t)
			b.Must(command.KindDirectory, tt.listed)
			s := newServer(b)
			s.Recipients = tt.server
			var change api.Change
			if err := clientOf(t, s).Post(t.Context(), tt.path, nil, tt.order, &change); err != nil {
				t.Fatal(err)
			}
			if got := strings.Contains(strings.Join(change.Warnings, "\n"), "postmaster@"); got != tt.want {
				t.Errorf("warnings: %q", change.Warnings)
			}
		})
	}
}

func TestRemovingGroupMemberRequiresForceInAnyOrder(t *testing.T) {
	const ann = "ann@example.test"
	mailbox, forwarding := api.ObjectName{Kind: ops.Mailbox, Name: ann}, api.ObjectName{Kind: ops.Group, Name: ann}
	for _, tt := range []struct {
		remove     []api.ObjectName
		needsForce bool
	}{
		{remove: []api.ObjectName{mailbox, forwarding}, needsForce: true},
		{remove: []api.ObjectName{forwarding, mailbox}, needsForce: true},
		{remove: []api.ObjectName{forwarding}},
	} {
		b := admintest.New(t)
		b.Must(command.KindDirectory, command.Directory{
			Domains:   []api.Domain{{Name: "example.test", Kind: api.Accepted, Database: "DB1"}},
			Mailboxes: []api.Mailbox{{Address: ann, Database: "DB1"}},
			Groups: []api.AddressGroup{
				{Address: ann, Members: []string{ann, "ann@away.test"}},
				{Address: "all@example.test", Members: []string{ann}},
			},
		})

		err := clientOf(t, newServer(b)).Post(t.Context(), "/v1/directory", nil, api.DirectoryRequest{Remove: tt.remove}, new(any))
		if (err != nil) != tt.needsForce || err != nil && !strings.Contains(err.Error(), "all@example.test") {
			t.Errorf("removing %v: got %v, want rejection: %t", tt.remove, err, tt.needsForce)
		}
	}
}
