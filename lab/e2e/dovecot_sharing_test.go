//go:build e2e

package e2e

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/deliver/inventory"
	"mailraft/internal/mail"
)

// A message sent to both Ann and a colleague has the same stamp in both
// mailboxes. These tests expose the colleague's copy to Ann in every way that
// Dovecot supports. It must never be mistaken for her own.

// foreignFolders lists the folders in which Ann can see other users' mail,
// keyed by the number of the message in each.
var foreignFolders = map[int]struct{ owner, folder, seenAs string }{
	1: {owner: "bob", folder: "INBOX", seenAs: "Shared/bob"},
	2: {owner: "bob", folder: "OWNTeam", seenAs: "Shared/bob/Team"},
	3: {owner: "bob", folder: "Public/News", seenAs: "Public/News"},
}

// sharingSite describes how a site names its folders.
type sharingSite struct {
	prefix   string // of the namespace with INBOX
	isHidden bool   // the other namespaces appear in LIST, but not in NAMESPACE
	format   string
}

var sharingSites = map[string]sharingSite{
	"usual":             {},
	"prefix and mdbox":  {prefix: "INBOX/", format: "mdbox"},
	"hidden namespaces": {isHidden: true},
}

func TestDovecotDoesNotMistakeASharedMessageForADuplicate(t *testing.T) {
	t.Parallel()
	for name, site := range sharingSites {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := site.start(t), site.start(t)
			for _, d := range []syncPeer{a, b} {
				d.addUsers(map[string]string{"bob": ""})
			}
			site.share(a)
			a.deliverStamped("ann", 4, 1)
			a.mustSync(b)
			site.shareOn(b)

			// The IMAP check.
			if found := a.listByIMAP(); !slices.Equal(found, []mail.ID{sharedID(4)}) {
				t.Errorf("IMAP found %v in the mailbox, want only %v", found, sharedID(4))
			}

			// The Sieve check. Server b has taken over, and three of Ann's messages are
			// missing there.
			for n := 1; n <= 4; n++ {
				b.deliverStamped("ann", n, 2)
			}
			want := []string{"1 INBOX", "2 INBOX", "3 INBOX", "4 INBOX"}
			site.expectOwn(b, "ann", want...)

			// The replication service, after server a has returned.
			for range 2 {
				b.mustSync(a)
			}
			for _, d := range []syncPeer{a, b} {
				site.expectOwn(d, "ann", want...)
				site.expectOwn(d, "bob", "1 INBOX", "2 "+site.prefix+"Team")
			}
		})
	}
}

// A personal namespace added after setup isn't replicated, so the mailbox must
// not be reported as in sync.
func TestDovecotSyncReportsAMailboxWithAnExtraNamespace(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	location := byVersion("location = maildir:~/old", "mail_driver = maildir\n mail_path = ~/old")
	a.addSettings("namespace old {\n prefix = Old.\n " + location + "\n}\n")
	a.save("Old.2020", 1, firstDelivery, "\ntext\n")

	if out, err := a.sync(b, ""); err == nil || !strings.Contains(out, "folder Old.2020 is outside") {
		t.Errorf("the output doesn't mention the folder: %v\n%s", err, out)
	}
}

func (s sharingSite) start(t *testing.T) syncPeer {
	settings := strings.ReplaceAll(byVersion(sharing23, sharing24), "PREFIX", s.prefix)
	if s.format != "" {
		settings = strings.NewReplacer("maildir:%%h", s.format+":%%h", "maildir # of the owner", s.format).Replace(settings)
	}

	d := startSyncPeer(t, dovecotSite{settings: settings, format: s.format})
	writeText(t, filepath.Join(d.dir, "acl"), "Public/* anyone lrwstipk\nPublic anyone lrk\n* user=mailraft lr\n", 0o644)
	d.mustSetUp() // adds its rules to that file

	if s.isHidden { // setup would reject this
		d.addSettings("namespace shared {\n hidden = yes\n}\nnamespace public {\n hidden = yes\n}\nnamespace virtual {\n hidden = yes\n}\n")
	}

	view := filepath.Join(d.dir, "mail", "virtual", "All")
	runCommand(t, "install", "-d", "-o", "65534", filepath.Dir(view), view)
	writeText(t, filepath.Join(view, "dovecot-virtual"), "*\nShared/bob/*\nShared/bob\nPublic/*\n  all\n", 0o644)
	return d
}

// share stores a message in each of the foreignFolders.
func (s sharingSite) share(d syncPeer) {
	for n, f := range foreignFolders {
		folder := strings.Replace(f.folder, "OWN", s.prefix, 1)
		if folder != "INBOX" {
			d.doveadm("", "mailbox", "create", "-u", f.owner, folder)
		}
		d.doveadm(sharedMessage(n, 1), "save", "-u", f.owner, "-m", folder)
	}
	s.shareOn(d)
}

// shareOn lets Ann see the foreignFolders on a server, directly and through a
// virtual folder.
func (s sharingSite) shareOn(d syncPeer) {
	d.t.Helper()
	if d.command("doveadm", "-c", d.config(), "mailbox", "create", "-u", "bob", "Public/News").Run() == nil { // it isn't replicated
		d.doveadm(sharedMessage(3, 1), "save", "-u", "bob", "-m", "Public/News")
	}
	for _, folder := range []string{"INBOX", s.prefix + "Team"} {
		d.doveadm("", "acl", "set", "-u", "bob", folder, "user=ann", "all")
	}

	for n, f := range foreignFolders {
		for _, folder := range []string{f.seenAs, "Virtual/All"} {
			if d.doveadm("", "search", "-u", "ann", "mailbox", folder, "subject", fmt.Sprint(n)) == "" {
				d.t.Fatalf("Ann does not see message %d in %s", n, folder)
			}
		}
	}
}

// expectOwn checks the subjects and folders of a user's own messages.
func (s sharingSite) expectOwn(d syncPeer, user string, want ...string) {
	d.t.Helper()
	var got []string
	for _, folder := range []string{"INBOX", s.prefix + "Team", s.prefix + "Expunged"} {
		rows := d.doveadm("", "-f", "flow", "fetch", "-u", user, "hdr.subject", "mailbox", folder)
		for subject := range strings.FieldsSeq(strings.ReplaceAll(rows, "hdr.subject=", "")) {
			got = append(got, subject+" "+folder)
		}
	}

	if slices.Sort(got); !slices.Equal(got, want) {
		d.t.Errorf("%s has %q, want %q", user, got, want)
	}
}

var sharedTime = mail.At(time.Now())

func sharedID(n int) mail.ID { return mail.NewID(sharedTime, uint64(n), 0) }

// sharedMessage returns a delivery of message n, with n as its subject. It's
// marked as repeated unless activation is 1.
func sharedMessage(n int, activation uint64) string {
	stamp := mail.Stamp{ID: sharedID(n), Activation: activation, Repeated: activation > 1}
	return fmt.Sprintf("%sSubject: %d\r\n\r\ntext\r\n", stamp.Field(), n)
}

func (d syncPeer) deliverStamped(user string, n int, activation uint64) {
	d.t.Helper()
	deliverTo(d.t, d.lmtp, user, sharedMessage(n, activation))
}

// listByIMAP returns the queue IDs that a member finds in Ann's mailbox.
func (d syncPeer) listByIMAP() []mail.ID {
	d.t.Helper()
	login := func(string, string) (inventory.Login, error) {
		return inventory.Login{User: dovecotMaster, Password: dovecotPassword}, nil
	}
	found, err := inventory.Read(d.ctx, login, "imap://"+d.shippedDovecot.imap, "ann", sharedTime)
	if err != nil {
		d.t.Fatal(err)
	}
	return slices.Collect(maps.Keys(found.FolderByID))
}

const sharing23 = `
mail_plugins = acl virtual
plugin {
  acl = vfile:DIR/acl
  acl_shared_dict = file:DIR/mail/shares
}
namespace inbox {
  prefix = PREFIX
  separator = /
}
namespace shared {
  type = shared
  prefix = Shared/%%u/
  separator = /
  location = maildir:%%h/Maildir
  list = children
  subscriptions = no
}
namespace public {
  type = public
  prefix = Public/
  separator = /
  location = maildir:DIR/mail/public
}
namespace virtual {
  prefix = Virtual/
  separator = /
  location = virtual:DIR/mail/virtual:INDEX=~/virtual
}
`

const sharing24 = `
mail_plugins = acl virtual
acl_driver = vfile
acl_sharing_map {
  dict file {
    path = DIR/mail/shares
  }
}
acl user=mailraft {
  rights = lr
}
namespace inbox {
  prefix = PREFIX
  separator = /
}
namespace shared {
  type = shared
  prefix = Shared/$user/
  separator = /
  mail_driver = maildir # of the owner
  mail_path = %{owner_home}/Maildir
  list = children
  subscriptions = no
}
namespace public {
  type = public
  prefix = Public/
  separator = /
  mail_driver = maildir
  mail_path = DIR/mail/public
  acl anyone {
    rights = lrwstipk
  }
}
namespace virtual {
  prefix = Virtual/
  separator = /
  mail_driver = virtual
  mail_path = DIR/mail/virtual
  mail_index_path = ~/virtual
}
`
