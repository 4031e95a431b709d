package mailbox

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/userfiles"
)

// newClient returns a client whose commands all return out and err.
func newClient(out string, err error) Client {
	return Client{User: "ann", Server: func(context.Context, doveadm.Command) ([]byte, error) { return []byte(out), err }}
}

var errBroken = errors.New("a folder is broken")

func TestCountersAreReadWithAndWithoutQuotes(t *testing.T) {
	const out = `[{"mailbox":"INBOX","uidnext":"7","guid":"a1"},{"mailbox":"A","uidnext":8,"highestmodseq":17179869184}]`
	want := []Folder{{Name: "INBOX", UIDNext: 7, GUID: "a1"}, {Name: "A", UIDNext: 8, HighestModSeq: 4 << 32}}
	if got, err := newClient(out, nil).Status(t.Context(), "*"); !slices.Equal(got, want) || err != nil {
		t.Errorf("got %+v and %v", got, err)
	}
}

// Returning an empty list instead would make the mailbox look empty.
func TestUnreadableOutputIsAnError(t *testing.T) {
	for _, out := range []string{"", `[{"mailbox":"INBOX"`, `[{"mailbox":"INBOX","uidnext":"many"}]`} {
		if got, err := newClient(out, nil).Status(t.Context(), "*"); err == nil {
			t.Errorf("%q: got %+v", out, got)
		}
	}
}

func TestStatusReturnsPartialResultsOnError(t *testing.T) {
	got, err := newClient(`[{"mailbox":"INBOX"}]`, errBroken).Status(t.Context(), "*")
	if !slices.Equal(got, []Folder{{Name: "INBOX"}}) || !errors.Is(err, errBroken) {
		t.Errorf("got %+v and %v", got, err)
	}
}

// In a partial result, the missing rows would look like deleted messages.
func TestFailedFetchReturnsNoRows(t *testing.T) {
	got, err := Fetch[struct{ UID Number }](t.Context(), newClient(`[{"uid":"1"}]`, errBroken), "uid", InFolders("*"), LongListing)
	if got != nil || !errors.Is(err, errBroken) {
		t.Errorf("got %+v and %v", got, err)
	}
}

// doveadm fails if any folder is unreadable, but still prints the others' mail.
func TestStampIsFoundDespiteAnUnreadableFolder(t *testing.T) {
	const program = `#!/bin/sh
case "$*" in
*hdr.x-mailraft-id*) echo '[{"uid":"7","hdr.x-mailraft-id":"'$ID'; activation=1"}]' ;;
*'uid 7'*) echo "hdr: $HEADER" ;;
esac
exit 75`
	dir, id := t.TempDir(), mail.NewID(1, 1, 1)
	if err := os.WriteFile(filepath.Join(dir, "doveadm"), []byte(program), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	t.Setenv("ID", id.String())

	c := Client{User: "ann", Server: doveadm.Server{}.Execute}
	for header, want := range map[string]bool{
		"X-Mailraft-Id: " + id.String() + "; activation=1": true,
		"Subject: only another folder's UID 7 has a file":  false,
	} {
		t.Setenv("HEADER", header)
		if got, err := c.HasStamp(t.Context(), InFolders("*"), id); got != want || err == nil {
			t.Errorf("%s: got %t and %v", header, got, err)
		}
	}
}

func TestQuotaIsTheLowestStorageLimit(t *testing.T) {
	for out, want := range map[string]Number{
		`[{"type":"STORAGE","limit":"300"},{"type":"STORAGE","limit":"200"},{"type":"MESSAGE","limit":"9"}]`: 200 << 10,
		`[{"type":"STORAGE","limit":"-"}]`: Unlimited,
		`[]`:                               Unlimited,
	} {
		if got, err := newClient(out, nil).ReadQuota(t.Context()); got != want || err != nil {
			t.Errorf("%s: got %d and %v", out, got, err)
		}
	}
}

func TestOthersMayExpunge(t *testing.T) {
	// Entries are ID/GLOBAL/RIGHTS, in doveadm's order.
	for acl, want := range map[string]bool{
		"owner//expunge read":                               false,
		"user=ann//expunge":                                 false,
		"user=bob//lookup read write-deleted":               false,
		"user=bob//expunge":                                 true,
		"group=staff//expunge":                              true,
		"group-override=staff//expunge":                     true,
		"anyone//expunge":                                   true,
		"authenticated//expunge":                            true,
		"user=bob/global/expunge":                           true,
		"user=bob//expunge -expunge":                        false,
		"anyone//expunge,user=bob//-expunge":                true,
		"anyone//-expunge,user=bob//expunge":                false,
		"anyone//-expunge,user=bob//expunge -admin":         true,
		"anyone//expunge,authenticated//read":               false,
		"user=bob//expunge,anyone/global/":                  false,
		"user=bob//expunge,user=bob/global/-expunge":        false,
		"user=bob//expunge,user=bob/global/-admin":          true,
		"user=bob//expunge,user=mailraft/global/read":       true,
		"user=bob//-expunge,user=bob/global/expunge":        true,
		"anyone/global/-expunge,group=staff/global/expunge": false,
	} {
		var rows []string
		for entry := range strings.SplitSeq(acl, ",") {
			parts := strings.Split(entry, "/")
			rows = append(rows, fmt.Sprintf(`{"id":%q,"global":%q,"rights":%q}`, parts[0], parts[1], parts[2]))
		}

		client := newClient("["+strings.Join(rows, ",")+"]", nil)
		client.User = "ann"
		if got, err := client.OthersMayExpunge(t.Context(), "INBOX"); got != want || err != nil {
			t.Errorf("%s: got %t and %v", acl, got, err)
		}
	}
}

func TestACLOmitsGlobalEntries(t *testing.T) {
	const out = `[{"id":"user=bob","global":"","rights":"read"},{"id":"owner","global":"global"}]`
	if got, err := newClient(out, nil).ReadACL(t.Context(), "INBOX"); len(got) != 1 || got["user=bob"] != "read" || err != nil {
		t.Errorf("got %v and %v", got, err)
	}
}

func TestMissingMarkerIsNil(t *testing.T) {
	if got, err := newClient("", nil).ReadMarker(t.Context()); got != nil || err != nil {
		t.Errorf("got %v and %v", got, err)
	}
}

// The hook prints a zero marker if the file is corrupt, since that still proves
// that the mailbox was used.
func TestCorruptMarkerIsNotMissing(t *testing.T) {
	if got, err := newClient(userfiles.Marker{}.String()+"\n", nil).ReadMarker(t.Context()); got == nil || err != nil {
		t.Errorf("got %v and %v", got, err)
	}
}

func TestIncompleteSyncHasNoStateAndNoError(t *testing.T) {
	c := newClient("a state\n", &doveadm.Outcome{Failure: "incomplete", ExitCode: doveadm.ExitIncomplete})
	if state, err := c.Sync(t.Context(), SyncOptions{ReturnsState: true}); state != "" || err != nil {
		t.Errorf("got %q and %v", state, err)
	}
}
