package admin

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/admin/api/addressfile"
	"mailraft/internal/directory"
)

// newListedDomain returns a cluster that only accepts mail for the addresses
// that are listed in x.test.
func newListedDomain(t *testing.T) (*admintest.Boundary, *api.Client) {
	b := admintest.New(t)
	c := newClient(t, b)
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Domains: []api.Domain{{Name: "x.test", Kind: api.Accepted, Database: "DB1"}}})
	return b, c
}

// tableImport returns a request to import a Postfix table. format is also the
// name of the source.
func tableImport(format, text string) api.ImportRequest {
	return api.ImportRequest{Source: format, Document: addressfile.Parse([]byte(text), addressfile.Options{Format: format}).Document}
}

func importTable(t *testing.T, c *api.Client, format, text string) api.Change {
	t.Helper()
	return post[api.Change](t, c, "/v1/import", nil, tableImport(format, text))
}

func expectMailboxes(t *testing.T, b *admintest.Boundary, address string, want ...string) {
	t.Helper()
	v := b.View()
	defer v.Close()

	var got []string
	resolved, _ := directory.Resolve(v.Tables, []string{address}, false /* mayRelay */, resolveBatchSize)
	for _, r := range resolved {
		if r.Kind == directory.ToMailbox {
			got = append(got, r.Address)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("mail for %s reaches %q, want %q", address, got, want)
	}
}

func numberedLines(format string, n int) (text string) {
	for i := range n {
		text += fmt.Sprintf(format+"\n", i)
	}
	return text
}

const threeUsers = "anna@x.test OK\nbob@x.test OK\ncy@x.test OK\n"

func TestImportedMailboxKeepsACopyOfForwardedMail(t *testing.T) {
	b, c := newListedDomain(t)
	group := api.AddressGroup{Address: "anna@x.test", Members: []string{"anna@x.test", "bob@x.test"}}
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Groups: []api.AddressGroup{group}})
	importTable(t, c, "recipients", threeUsers)
	expectMailboxes(t, b, "anna@x.test", "anna@x.test", "bob@x.test")
}

func TestImportedForwardStartsAndEnds(t *testing.T) {
	others := numberedLines("alias%d@x.test bob@x.test", 30)
	tables := map[string]string{"virtual": "anna@x.test bob@x.test\n" + others, "recipients": threeUsers}

	for _, order := range [][]string{{"virtual", "recipients"}, {"recipients", "virtual"}} {
		t.Run(order[0]+" first", func(t *testing.T) {
			b, c := newListedDomain(t)
			importTable(t, c, order[0], tables[order[0]])
			change := importTable(t, c, order[1], tables[order[1]])
			if !strings.Contains(fmt.Sprint(change.Warnings), "mail for anna@x.test goes to the group") {
				t.Errorf("got warnings %q", change.Warnings)
			}
			expectMailboxes(t, b, "anna@x.test", "bob@x.test")

			// Queued and resubmitted mail from before the forward is still hers.
			v := b.View()
			if _, ok := directory.MailboxDatabase(v.Tables, "anna@x.test"); !ok || directory.IsAlias(v.Tables, "anna@x.test") {
				t.Error("the forward hides the mailbox from mail that was accepted for it")
			}
			v.Close()

			importTable(t, c, "virtual", others)
			expectMailboxes(t, b, "anna@x.test", "anna@x.test")
		})
	}
}

func TestAliasesInTheRecipientList(t *testing.T) {
	b, c := newListedDomain(t)
	users := numberedLines("u%d@x.test OK", 150)
	importTable(t, c, "virtual", numberedLines("alias%d@x.test u0@x.test", 5)+"all@x.test alias0@x.test\n")
	importTable(t, c, "recipients", users+numberedLines("alias%d@x.test OK", 5)+"all@x.test OK\n")

	truncated := tableImport("virtual", "alias0@x.test u0@x.test\n")
	truncated.DryRun = true
	expectForceRequired(t, b, c, truncated, "removes 5 of the 6")

	importTable(t, c, "recipients", users)
	expectMailboxes(t, b, "all@x.test", "u0@x.test")
}

func TestHidingAManualMailboxRequiresForce(t *testing.T) {
	b, c := newListedDomain(t)
	mailboxes := []api.Mailbox{{Address: "anna@x.test"}, {Address: "bob@x.test"}, {Address: "cy@x.test"}}
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Mailboxes: mailboxes})

	list := tableImport("virtual", "anna@x.test bob@x.test\n")
	list.DryRun = true
	expectForceRequired(t, b, c, list, "gets no copy")

	req := api.DirectoryRequest{Groups: []api.AddressGroup{{Address: "anna@x.test", Members: []string{"bob@x.test"}}}}
	err := c.Post(t.Context(), "/v1/directory", nil, req, new(api.Change))
	if problem, ok := errors.AsType[*api.Problem](err); !ok || !problem.Forceable {
		t.Fatalf("got %v, want an error that requires force", err)
	}
	req.Force = true
	post[api.Change](t, c, "/v1/directory", nil, req)
	expectMailboxes(t, b, "anna@x.test", "bob@x.test")
}
