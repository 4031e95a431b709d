package admin

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail/ops"
)

func TestControlCharactersAreRefused(t *testing.T) {
	for _, control := range []string{"\u009b", "\u0085", "\u202e", "\u2066", "\u200f"} {
		b, c := newListedDomain(t)
		bad := "a" + control + "b@x.test"
		id := b.Accept(1, "shop@client.test", 1000, "anna@example.test")
		named := tableImport("recipients", threeUsers)
		named.Source += control

		for _, tt := range []struct {
			path string
			req  any
		}{
			{"/v1/directory", api.DirectoryRequest{Mailboxes: []api.Mailbox{{Address: bad}}}},
			{"/v1/directory", api.DirectoryRequest{Mailboxes: []api.Mailbox{{Address: "a@x.test", Aliases: []string{bad}}}}},
			{"/v1/directory", api.DirectoryRequest{Groups: []api.AddressGroup{{Address: bad, Members: []string{"a@x.test"}}}}},
			{"/v1/directory", api.DirectoryRequest{Groups: []api.AddressGroup{{Address: "g@x.test", Members: []string{bad}}}}},
			{"/v1/import", tableImport("csv", "address\n"+bad)},
			{"/v1/import", named},
			{"/v1/import", api.ImportRequest{Document: api.Document{Databases: []api.DocumentDatabase{{Name: "DB1", TestMailbox: &bad}}}}},
			{"/v1/requests", api.CreateResubmitRequest{Recipients: []string{"a@x.test"}, ResubmitTo: "a" + control + "b@example.test"}},
			{"/v1/messages/redirect?id=" + id.String(), api.MessageRequest{To: "a" + control + "b@example.test"}},
		} {
			path, query, _ := strings.Cut(tt.path, "?")
			q, _ := url.ParseQuery(query)
			err := c.Post(t.Context(), path, q, tt.req, new(api.Change))
			if p, ok := errors.AsType[*api.Problem](err); !ok || !strings.Contains(fmt.Sprint(p.Text, p.Objects), "control character") {
				t.Errorf("%s %+v: got %v, want a refusal", tt.path, tt.req, err)
			}
		}
	}
}

func TestSettingsFileWithAControlCharacterIsRejected(t *testing.T) {
	err := newDeclaredSite(t).apply(func(doc *api.Document) {
		doc.Mailboxes = append(doc.Mailboxes, api.DocumentMailbox{Address: "\u202e" + doc.Mailboxes[0].Address})
	})
	if err == nil || !strings.Contains(err.Error(), `\u202e`) {
		t.Errorf("got %v, want a refusal that shows the character", err)
	}
}

func TestStoredControlCharactersCanBeKeptAndRemoved(t *testing.T) {
	b, c := newListedDomain(t)
	m := api.Mailbox{Address: "a\u202e@x.test", Database: "DB1", Aliases: []string{"b\u009b@x.test", "c\u009b@x.test"}}
	b.Must(command.KindDirectory, command.Directory{Mailboxes: []api.Mailbox{m}})

	export := get[api.ExportedDocument](t, c, "/v1/directory")
	post[api.Change](t, c, "/v1/import", nil, api.ImportRequest{Document: export.Document})

	m.Aliases = m.Aliases[1:]
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Mailboxes: []api.Mailbox{m}})
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Remove: []api.ObjectName{{Kind: ops.Mailbox, Name: m.Address}}})
	expectMailboxes(t, b, m.Address)
}
