//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"net/textproto"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/deliver"
	"mailraft/deliver/inventory"
	"mailraft/internal/mail"
)

// These tests run callouts and IMAP checks against a Dovecot that has its
// default login delays, an auth cache, "-" as its recipient delimiter and users
// in two domains. Valid mail must neither bounce nor be duplicated.

// cachedDatabases reads the users from a dictionary, because Dovecot doesn't
// cache a passwd-file.
const cachedDatabases = `
recipient_delimiter = -
auth_cache_size = 1M
passdb {
  driver = passwd-file
  master = yes
  args = DIR/master
}
passdb {
  driver = dict
  args = DIR/dict.conf
}
userdb {
  driver = dict
  args = DIR/dict.conf
}
namespace inbox {
  inbox = yes
  separator = /
}
`

const dictConf = `uri = fs:posix:prefix=DIR/db/
key user {
  key = %u
  format = json
}
passdb_objects = user
userdb_objects = user
`

var cachingUsers = []string{"ann@one.test", "bob@one.test", "cyd@one.test", "dan@two.test", "eve@two.test"}

type cachingDovecot struct{ *dovecot }

func startCachingDovecot(t *testing.T) cachingDovecot {
	d := cachingDovecot{newDovecot(t)}
	d.databases = cachedDatabases
	writeText(t, filepath.Join(d.dir, "dict.conf"), strings.ReplaceAll(dictConf, "DIR", d.dir), 0o644)
	writeText(t, filepath.Join(d.dir, "master"), "mailraft:{PLAIN}"+masterPassword+"\n", 0o644)
	d.setUsers(cachingUsers...)
	d.writePrograms()
	d.start()
	return d
}

// setUsers replaces the contents of the user database, without telling Dovecot.
func (d cachingDovecot) setUsers(users ...string) {
	dir := filepath.Join(d.dir, "db")
	runCommand(d.t, "rm", "-rf", dir)
	runCommand(d.t, "install", "-d", dir)
	for _, user := range users {
		name, _, _ := strings.Cut(user, "@")
		writeText(d.t, filepath.Join(dir, user), fmt.Sprintf(`{"home": %q}`, filepath.Join(d.mailDir(), name)), 0o644)
	}
}

func (d cachingDovecot) doveadm(words ...string) {
	runCommand(d.t, filepath.Join(d.dir, "bin", "doveadm"), words...)
}

// startCachingSite starts a cluster that delivers both domains to d.
func startCachingSite(t *testing.T, domainFlags ...string) (*boundary, cachingDovecot) {
	d := startCachingDovecot(t)
	password := filepath.Join(d.dir, "password")
	writeText(t, password, masterPassword+"\n", 0o600)
	addLogin := func(_ int, text string) string {
		return text + fmt.Sprintf("\n[[deliver.imap]]\nhosts = [\"127.0.0.1\"]\nuser = \"mailraft\"\npassword-file = %q\n", password)
	}
	b := startWithOptions(t, loopback.Options{Params: slowTakeover, EditConfig: addLogin})

	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+d.addr)
	b.cli("database", "copy", "set", "DB2", "a", "--imap", "imap://"+d.imap)
	for _, domain := range []string{"one.test", "two.test"} {
		b.cli(append([]string{"directory", "domain", "add", domain, "--database", "DB2"}, domainFlags...)...)
	}
	return b, d
}

// sendEach sends one message to each recipient in turn, and waits until it has
// been delivered or deferred.
func (b *boundary) sendEach(recipients ...string) {
	b.t.Helper()
	for _, to := range recipients {
		before := b.countAttempts(to)
		b.eventually("mail for "+to+" is accepted", func() error { return b.sendHello("sender@example.test", to) })
		b.eventually("mail for "+to+" has been tried", func() error {
			if b.countAttempts(to) == before {
				return errNotYet
			}
			return nil
		})
	}
}

// countAttempts returns the number of outcomes that the first member has logged
// for a recipient.
func (b *boundary) countAttempts(to string) int {
	log, _ := os.ReadFile(filepath.Join(b.Dir, b.Members[0].Name, "mailraft.log"))
	return strings.Count(string(log), `"to":"`+to)
}

// awaitRejections retries the queue until a recipient has had another attempt,
// and checks that nothing has bounced.
func (b *boundary) awaitRejections(d cachingDovecot, to string) {
	b.t.Helper()
	before := b.countAttempts(to)
	b.eventually("another attempt for "+to, func() error {
		b.awaitRetried(d, nil)
		if b.countAttempts(to) < before+2 { // the first may have been under way
			return errNotYet
		}
		return nil
	})
}

// awaitRetried retries the queue until the users have the given numbers of
// messages, and checks that none has bounced.
func (b *boundary) awaitRetried(d cachingDovecot, want map[string]int) {
	b.t.Helper()
	b.eventually("the mail is stored", func() error {
		if bounces, _ := b.findMail("sender"); len(bounces) > 0 {
			b.t.Fatalf("mail has bounced:\n%s", b.awaitMessage("sender"))
		}
		_, _ = b.CLI(b.ctx, "queue", "retry", "DB2") // fails if no message is deferred
		for user, n := range want {
			if got := d.countStored(user); got != n {
				return fmt.Errorf("%s has %d messages, want %d", user, got, n)
			}
		}
		return nil
	})
}

func TestDovecotLosesTheUsersOfOneDomain(t *testing.T) {
	t.Parallel()
	b, d := startCachingSite(t, "--any-mailbox")
	b.sendEach("dan@two.test", "ann@one.test")

	d.setUsers("ann@one.test")
	d.doveadm("auth", "cache", "flush")
	b.sendEach("eve@two.test")
	b.awaitStatus(`rejecting previously accepted recipients in two.test`)

	// Dan works again, while Eve's rejection is still cached.
	d.setUsers(cachingUsers...)
	d.doveadm("auth", "cache", "flush", "dan@two.test")
	b.sendEach("dan@two.test")
	b.awaitRetried(d, map[string]int{"dan": 2})
	b.awaitRejections(d, "eve@two.test")

	d.doveadm("auth", "cache", "flush")
	b.awaitRetried(d, map[string]int{"ann": 1, "dan": 2, "eve": 1})
}

func TestDovecotLosesItsUsersButAcceptsThoseInItsCache(t *testing.T) {
	t.Parallel()
	b, d := startCachingSite(t, "--any-mailbox")
	b.sendEach("ann@one.test", "bob@one.test")

	d.setUsers()
	d.doveadm("auth", "cache", "flush", "ann@one.test") // as if her entry had expired
	b.sendEach("ann@one.test")
	b.awaitRejections(d, "ann@one.test")

	d.setUsers(cachingUsers...)
	d.doveadm("auth", "cache", "flush")
	b.awaitRetried(d, map[string]int{"ann": 2, "bob": 1})
}

func TestDovecotWithAnotherDelimiter(t *testing.T) {
	t.Parallel()
	b, d := startCachingSite(t, "--verify", "--delimiters=-")
	b.sendEach("ann-shop@one.test", "ann-news@one.test", "bob@one.test")
	b.awaitEmptyQueue()
	b.eventually("an unknown user is rejected", func() error {
		err := b.sendHello("sender@example.test", "nobody-shop@one.test")
		if reply, ok := err.(*textproto.Error); !ok || reply.Code != 550 {
			return fmt.Errorf("%w: %v", errNotYet, err)
		}
		return nil
	})

	b.cli("resubmit", "add", "--recipient", "ann@one.test", "--start", "1h")
	requests := b.awaitRequests()
	if out := b.cli("resubmit", "show", requests[0].ID); !strings.Contains(out, "0 stored, 2 already in the mailbox") {
		t.Errorf("the resubmitted mail wasn't found in the mailbox:\n%s", out)
	}

	// All of Ann's subaddresses share one record, so a new one needs no callout.
	b.eventually("the record is shared", func() error {
		if out := b.cli("directory", "resolve", "ann-nosuchdetail@one.test", "-o", "json"); !strings.Contains(out, "known_since") {
			return fmt.Errorf("%w: %s", errNotYet, out)
		}
		return nil
	})
	d.stop()
	b.eventually("a new subaddress is accepted", func() error { return b.sendHello("sender@example.test", "ann-new@one.test") })
	d.start()
	b.awaitRetried(d, map[string]int{"ann": 3, "bob": 1})
}

// resending stands in for LMTP delivery.
type resending struct{ deliver.Prober }

func (resending) Deliver(_ context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	return make([]deliver.RecipientResult, len(a.Recipients))
}

// Each rejected login makes Dovecot delay the next ones for longer.
func TestDovecotLoginDelaysDoNotCauseDuplicates(t *testing.T) {
	t.Parallel()
	d := startCachingDovecot(t)
	for _, to := range []string{"ann@one.test", "ann-shop@one.test"} {
		deliverTo(t, d.addr, to, sharedMessage(1, 1))
	}
	d.doveadm("mailbox", "create", "-u", "ann@one.test", "Archive/2026") // its parent isn't selectable
	d.doveadm("move", "-u", "ann@one.test", "Archive/2026", "mailbox", "INBOX", "all")
	deliverTo(t, d.addr, "bob@one.test", sharedMessage(1, 1))

	baseAddresses := map[string]string{
		"ann-shop@one.test": "ann@one.test", "bob+a@one.test": "bob@one.test", "bob+b@one.test": "bob@one.test",
		"bob-jr@one.test": "bob@one.test", // the message wasn't delivered to this address
	}
	reader := &inventory.Reader{
		Login: func(string, string) (inventory.Login, error) {
			return inventory.Login{User: "mailraft", Password: masterPassword}, nil
		},
		BaseAddress: func(mailbox string) string { return baseAddresses[mailbox] },
	}
	transport := inventory.Transport{ProbingTransport: resending{}, Reader: reader, Now: func() mail.Time { return mail.At(time.Now()) }}
	for _, to := range []string{
		"bob+a@one.test", "ann-shop@one.test", "a@gone.test", "b@gone.test", "c@gone.test",
		"o'hara@gone.test", "bob+b@one.test", "ann@one.test", "bob-jr@one.test",
	} {
		a := &deliver.Attempt{
			ID:          sharedID(1),
			Accepted:    sharedTime,
			Destination: deliver.Destination{Database: "DB2", IMAP: "imap://" + d.imap},
			Recipients:  []deliver.Recipient{{Address: to, InDoubt: true}}}
		want := strings.HasPrefix(to, "ann") || strings.HasPrefix(to, "bob+")
		if found := transport.Deliver(t.Context(), a)[0].Duplicate; found != want {
			t.Errorf("%s: found %t, want %t; last failure: %v", to, found, want, reader.Failure(a.Destination.IMAP))
		}
	}
}
