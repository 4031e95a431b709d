//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/api"

	"github.com/emersion/go-imap/v2"
)

// New deliveries take the UIDs that the merge planned to use for the old
// server's mail. Ann also copies every fifth delivery within her inbox.
func TestDovecotSyncDoesNotDuplicateMailThatArrivesDuringAMerge(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{format: format})
			a.mustSync(b)
			want := b.appendMany(1000, 200)
			a.imap("SELECT INBOX")
			a.doveadm("", "mailbox", "update", "-u", "ann", "--min-next-uid", "1000000", "INBOX") // as a failover does

			merged := make(chan string, 1)
			go func() {
				out, _ := a.sync(b, "") // the deliveries may keep it from verifying its push
				merged <- out
			}()
			var copied []string
			for n := 0; len(merged) == 0; n++ {
				subject := fmt.Sprintf("new%d.", n)
				a.deliverByLMTP("ann", subject)
				want = append(want, subject+" INBOX")
				if n%5 == 4 && a.copyWithinInbox(subject) {
					want, copied = append(want, subject+" INBOX"), append(copied, subject)
				}
			}
			t.Logf("%d duplicates were removed", strings.Count(<-merged, "removing duplicate message"))

			a.mustSync(b)
			leftovers := 0
			for _, subject := range copied {
				if format == "maildir" && a.hasCopyWithNewGUID(subject) {
					want = append(want, subject+" INBOX")
					leftovers++
				}
			}
			t.Logf("%d of %d copies also appear with a new GUID", leftovers, len(copied))
			if leftovers > max(1, len(copied)/2) {
				t.Error("that's too many to be the result of an occasional race")
			}
			a.expectVisible(want...)
			b.expectVisible(want...)
		})
	}
}

// hasCopyWithNewGUID reports whether a message that Ann copied once is in her inbox
// a third time, with another GUID. That's a known limit in mailhost/replication/DESIGN.md.
func (d syncPeer) hasCopyWithNewGUID(subject string) bool {
	table := d.doveadm("", "-f", "tab", "fetch", "-u", "ann", "guid", "mailbox", "INBOX", "subject", subject)
	guids := slices.Sorted(slices.Values(strings.Fields(strings.TrimPrefix(table, "guid"))))
	return len(guids) == 3 && len(slices.Compact(guids)) == 2
}

// copyWithinInbox copies one of Ann's messages. It returns false if the
// message's UID has just changed.
func (d syncPeer) copyWithinInbox(subject string) bool {
	c, err := d.logIn("ann")
	if err != nil {
		d.t.Fatal(err)
	}
	defer c.Close()

	_, selectErr := c.Select("INBOX", nil).Wait()
	found, err := c.UIDSearch(&imap.SearchCriteria{Text: []string{subject}}, nil).Wait()
	if selectErr != nil || err != nil || len(found.AllUIDs()) == 0 {
		return false
	}
	copied, err := c.Copy(imap.UIDSetNum(found.AllUIDs()[0]), "INBOX").Wait()
	return err == nil && len(copied.DestUIDs) > 0
}

// Carl's old mail predates the installation, and he hasn't logged in since.
func TestDovecotMergesAnUnreplicatedMailboxAfterItsBadFileIsRepaired(t *testing.T) {
	t.Parallel()
	s := startSwitchSite(t, dovecotSite{})
	inbox := s.a.home(carlAddress) + "/Maildir/cur"
	runCommand(t, "mkdir", "-p", inbox, inbox+"/../new", inbox+"/../tmp")
	for _, name := range []string{"1", "2", "3"} {
		writeText(t, inbox+"/"+name+".old:2,", "Subject: "+name+"\n\ntext\n", 0o600)
	}
	s.a.addUsers(map[string]string{carlAddress: ""})
	runCommand(t, "chown", "0", inbox+"/2.old:2,")
	s.b.addUsers(map[string]string{carlAddress: ""})
	s.awaitFailure("b", carlAddress, "on the active server, the mailbox owner cannot read")

	s.cli("database", "activate", "DB2", "--copy", "b", "--force")
	s.send("new", carlAddress)
	s.awaitFailure("a", carlAddress, "on the passive server, the mailbox owner cannot read")

	if err := os.Chown(inbox+"/2.old:2,", 65534, 65534); err != nil {
		t.Fatal(err)
	}
	s.awaitNoFailure("a")
	s.expectSubjects(s.b, carlAddress, "1", "2", "3", "new")
}

// The replication service runs on server a.
func TestDovecotReportsAUserWhoExistsOnOnlyOneServer(t *testing.T) {
	t.Parallel()
	s := startSwitchSite(t, dovecotSite{})
	s.switchTo("b")
	expectRefusal := func(user string) {
		t.Helper()
		if _, err := s.CLIOn(s.ctx, s.Members[0], "database", "activate", "DB2", "--copy", "a"); !strings.Contains(fmt.Sprint(err), user) {
			t.Fatalf("want an error that mentions %s, got %v", user, err)
		}
	}

	// Bob's mailbox is replicated and doesn't change.
	s.disable(s.a, bobAddress)
	expectRefusal(bobAddress)
	s.a.addUsers(map[string]string{bobAddress: ""})
	s.awaitNoFailure("a")

	s.b.addUsers(map[string]string{carlAddress: ""})
	expectRefusal(carlAddress)
	s.send("first", carlAddress)
	s.awaitFailure("a", carlAddress, "user is unknown on the passive server")

	s.cli("database", "activate", "DB2", "--copy", "a", "--force")
	s.awaitFailure("b", carlAddress, "user is unknown on the active server")
	s.a.addUsers(map[string]string{carlAddress: ""})
	s.awaitNoFailure("b")
	s.expectSubjects(s.a, carlAddress, "first")
}

const carlAddress = "carl@example.org"

// awaitFailure waits until a copy's report has an error containing text for the
// user's mailbox.
func (s *exceptionSite) awaitFailure(name, user, text string) {
	s.t.Helper()
	isExpected := func(f api.FailedMailbox) bool { return f.Mailbox == user && strings.Contains(f.Error, text) }
	s.eventually("the report says: "+text, func() error {
		if r := s.readCopy("DB2", name).Replication; r == nil || !slices.ContainsFunc(r.Failed, isExpected) {
			return fmt.Errorf("%w: %+v", errNotYet, r)
		}
		return nil
	})
}

// awaitNoFailure waits until no mailbox is failing. It also waits for the
// exceptions to clear, because a long-running job doesn't count as a failure.
func (s *exceptionSite) awaitNoFailure(name string) {
	s.t.Helper()
	s.eventually("no mailbox fails", func() error {
		if r := s.readCopy("DB2", name).Replication; r == nil || !hasOnlyTheAlias(r) {
			return fmt.Errorf("%w: %+v", errNotYet, r)
		}
		return nil
	})
}
