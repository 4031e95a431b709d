package admin

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/admin/api/addressfile"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// newListedDomain returns a cluster that only accepts mail for the addresses
// that are listed in x.test.
func newListedDomain(t *testing.T) (*admintest.Boundary, *api.Client) {
	return addListedDomain(t, admintest.New(t))
}

func addListedDomain(t *testing.T, b *admintest.Boundary) (*admintest.Boundary, *api.Client) {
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

func TestForwardingDoesNotGrantTheSenderAddress(t *testing.T) {
	b, c := newListedDomain(t)
	importTable(t, c, "virtual", "anna@x.test bob@x.test\n")
	importTable(t, c, "recipients", threeUsers)

	v := b.View()
	defer v.Close()
	anna, _ := mail.ParseAddress("anna@x.test")
	bob, _ := mail.ParseAddress("bob@x.test")
	if directory.IsOwnAddress(v, bob, anna) {
		t.Errorf("%s may send as %s, who only forwards mail to him", bob, anna)
	}
}

func TestImportCannotDivertAnotherListsMailbox(t *testing.T) {
	stockAliases := addressfile.Parse([]byte("postmaster: root\n"), addressfile.Options{Format: "aliases", Domain: "x.test"})
	for _, req := range []api.ImportRequest{
		{Source: "aliases", Document: stockAliases.Document},
		tableImport("csv", "address,members\npostmaster@x.test,u1@x.test\n"),
	} {
		t.Run(req.Source, func(t *testing.T) {
			b, c := newListedDomain(t)
			importTable(t, c, "recipients", numberedLines("u%d@x.test OK", 20)+"postmaster@x.test OK\n")

			change := post[api.Change](t, c, "/v1/import", nil, req)
			if !strings.Contains(fmt.Sprint(change.Warnings), "skipping the forwarding of postmaster@x.test") {
				t.Errorf("got warnings %q", change.Warnings)
			}
			expectMailboxes(t, b, "postmaster@x.test", "postmaster@x.test")
		})
	}
}

// This is the order that the migration guide prescribes.
func TestAliasesThenARecipientListThatNamesThem(t *testing.T) {
	b, c := newListedDomain(t)
	aliases := numberedLines("alias%d@x.test u0@x.test", 5)
	importTable(t, c, "virtual", aliases)
	importTable(t, c, "recipients", numberedLines("u%d@x.test OK", 20)+numberedLines("alias%d@x.test OK", 5))
	importTable(t, c, "virtual", aliases)
	expectMailboxes(t, b, "alias0@x.test", "u0@x.test")

	v := b.View()
	defer v.Close()
	if !directory.IsAlias(v.Tables, "alias0@x.test") {
		t.Error("the recipient list turned an alias into a mailbox")
	}
}

func TestImportedMailboxKeepsACopyOfForwardedMail(t *testing.T) {
	b, c := newListedDomain(t)
	group := api.AddressGroup{Address: "anna@x.test", Members: []string{"anna@x.test", "bob@x.test"}}
	post[api.Change](t, c, "/v1/directory", nil, api.DirectoryRequest{Groups: []api.AddressGroup{group}})
	importTable(t, c, "recipients", threeUsers)
	expectMailboxes(t, b, "anna@x.test", "anna@x.test", "bob@x.test")
}

func TestEndOfAForwardInFormat1WarnsToReimportTheRecipients(t *testing.T) {
	others := numberedLines("alias%d@x.test bob@x.test", 30)
	keepCopy := api.AddressGroup{Address: "anna@x.test", Members: []string{"anna@x.test", "bob@x.test"}}
	for _, tt := range []struct {
		name, path string
		req        any
		want       []string
	}{
		{"removed", "/v1/import", tableImport("virtual", others), []string{"anna@x.test"}},
		{"keeps a copy", "/v1/directory", api.DirectoryRequest{Groups: []api.AddressGroup{keepCopy}}, keepCopy.Members},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b, c := addListedDomain(t, admintest.NewInFormat(t, 1))
			importTable(t, c, "virtual", "anna@x.test bob@x.test\n"+others)
			importTable(t, c, "recipients", threeUsers)

			const warning = "there is no mailbox for anna@x.test; if a user should receive this mail, import the recipient list again"
			if change := post[api.Change](t, c, tt.path, nil, tt.req); !slices.Contains(change.Warnings, warning) {
				t.Errorf("got warnings %q", change.Warnings)
			}
			importTable(t, c, "recipients", threeUsers)
			expectMailboxes(t, b, "anna@x.test", tt.want...)
		})
	}
}

func TestEndOfAForwardIsSilentIfTheMailboxRemains(t *testing.T) {
	b, c := newListedDomain(t)
	others := numberedLines("alias%d@x.test bob@x.test", 30)
	importTable(t, c, "recipients", threeUsers)
	importTable(t, c, "virtual", "anna@x.test anna@x.test, bob@x.test\n"+others)
	if change := importTable(t, c, "virtual", others); len(change.Warnings) > 0 {
		t.Errorf("got warnings %q", change.Warnings)
	}
	expectMailboxes(t, b, "anna@x.test", "anna@x.test")
}

func TestForwardOfAMailboxIsSkippedAndReportedUntilForced(t *testing.T) {
	b, c := newListedDomain(t)
	importTable(t, c, "recipients", threeUsers)
	isReported := func() bool {
		return strings.Contains(fmt.Sprint(get[api.Status](t, c, "/v1/status").Reasons), "forwarding of anna@x.test")
	}

	aliases := tableImport("virtual", "anna@x.test bob@x.test\ninfo@x.test cy@x.test\n")
	post[api.Change](t, c, "/v1/import", nil, aliases)
	expectMailboxes(t, b, "info@x.test", "cy@x.test")
	expectMailboxes(t, b, "anna@x.test", "anna@x.test")
	if !isReported() {
		t.Error("the status does not report the skipped forward")
	}

	aliases.Force = true
	if change := post[api.Change](t, c, "/v1/import", nil, aliases); !strings.Contains(fmt.Sprint(change.Warnings), "anna@x.test is replaced") {
		t.Errorf("got warnings %q, want one about the mailbox", change.Warnings)
	}
	importTable(t, c, "recipients", threeUsers)
	expectMailboxes(t, b, "anna@x.test", "bob@x.test")
	if isReported() {
		t.Error("the status still reports the forward")
	}
}

// Forcing the import would replace all of these mailboxes, not just the first.
func TestStatusCountsTheSkippedForwards(t *testing.T) {
	_, c := newListedDomain(t)
	importTable(t, c, "recipients", threeUsers)
	importTable(t, c, "virtual", "anna@x.test bob@x.test\ncy@x.test bob@x.test\n")

	reasons := fmt.Sprint(get[api.Status](t, c, "/v1/status").Reasons)
	if !strings.Contains(reasons, "except for 2 entries") || !strings.Contains(reasons, "cy@x.test") {
		t.Errorf("got %s, want both entries", reasons)
	}
}

// Removing a mailbox would drop its aliases, so it needs a different remedy.
func TestRefusedForwardOfMailboxWithAliases(t *testing.T) {
	b, c := newListedDomain(t)
	const csv = "address,aliases,members\nanna@x.test,a.berg@x.test,%s\nbob@x.test,,\n"
	importTable(t, c, "csv", fmt.Sprintf(csv, ""))

	aliases := tableImport("virtual", "anna@x.test bob@x.test\n")
	aliases.Force = true
	if change := post[api.Change](t, c, "/v1/import", nil, aliases); !strings.Contains(fmt.Sprint(change.Warnings), "members column") {
		t.Errorf("got warnings %q, want one that names the remedy", change.Warnings)
	}
	expectMailboxes(t, b, "a.berg@x.test", "anna@x.test")

	forward := tableImport("csv", fmt.Sprintf(csv, "bob@x.test"))
	forward.Force = true // it moves most of this small directory
	post[api.Change](t, c, "/v1/import", nil, forward)
	expectMailboxes(t, b, "anna@x.test", "bob@x.test")
	expectMailboxes(t, b, "a.berg@x.test", "bob@x.test")
}
