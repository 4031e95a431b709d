package maildir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// makeMaildir creates a Maildir containing one old message. owner may be empty.
func makeMaildir(dir, owner string) error {
	var err error
	for _, sub := range []string{"tmp", "new", "cur", ".Sent/cur"} {
		err = errors.Join(err, os.MkdirAll(filepath.Join(dir, sub), 0o700))
	}
	if owner != "" {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, ownerFile), []byte(owner+"\n"), 0o600))
	}
	return errors.Join(err, os.WriteFile(filepath.Join(dir, "new", filepath.Base(filepath.Dir(dir))+".old"), []byte("old\n"), 0o600))
}

func TestExistingMaildirs(t *testing.T) {
	type maildirs map[string]string // owner by folder
	for name, c := range map[string]struct {
		existing maildirs
		messages int // in alice@example.test's folder after a delivery
	}{
		"none":                 {maildirs{}, 1},
		"without an owner":     {maildirs{"example.test/alice": ""}, 2},
		"owned":                {maildirs{"example.test/alice": alice}, 2},
		"of another address":   {maildirs{"alice": "alice@other.test"}, 1},
		"of anybody":           {maildirs{"alice": ""}, 1},
		"of anybody, and ours": {maildirs{"alice": "", "example.test/alice": ""}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t.TempDir())
			for folder, owner := range c.existing {
				if err := makeMaildir(filepath.Join(s.dir, folder), owner); err != nil {
					t.Fatal(err)
				}
			}
			r := deliverMessage(t, s, message(alice, hello))
			if want := filepath.Join(s.dir, "example.test", "alice"); r.Dir != want {
				t.Fatalf("delivered to %s, want %s", r.Dir, want)
			}
			wantMessages(t, r.Dir, c.messages)
			if _, exists := c.existing["alice"]; exists {
				wantMessages(t, filepath.Join(s.dir, "alice"), 1)
			}
		})
	}
}

func TestFolderOfAnotherAddressGetsNoMail(t *testing.T) {
	s := newStore(t.TempDir())
	dir := filepath.Join(s.dir, "example.test", "alice")
	if err := makeMaildir(dir, "alice@other.test"); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Deliver(message(alice, hello)); err == nil {
		t.Error("the message was delivered")
	}
	wantMessages(t, dir, 1)
}

func TestMailboxesWithSameLocalPartHaveTheSameFoldersInEachCopy(t *testing.T) {
	first, second := newStore(t.TempDir()), newStore(t.TempDir())
	for _, to := range []string{"dave@example.test", "dave@other.test"} {
		deliverMessage(t, first, message(to, hello))
	}
	for _, to := range []string{"dave@other.test", "dave@example.test"} {
		deliverMessage(t, second, message(to, hello))
	}
	for _, s := range []*Store{first, second} {
		for _, folder := range []string{"example.test/dave", "other.test/dave"} {
			wantMessages(t, filepath.Join(s.dir, folder), 1)
		}
	}
}

// A single-domain site can leave its Maildirs in place by symlinking the
// domain's directory to the copy's directory.
func TestDomainIsLinkToCopy(t *testing.T) {
	s := newStore(t.TempDir())
	if err := errors.Join(os.Symlink(".", filepath.Join(s.dir, "example.test")), makeMaildir(filepath.Join(s.dir, "alice"), "")); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		deliverMessage(t, s, message(alice, hello))
	}
	wantMessages(t, filepath.Join(s.dir, "alice"), 3)
	wantMessages(t, deliverMessage(t, s, message("alice@other.test", hello)).Dir, 1)
}

func TestMissingSubdirectoriesAreRecreated(t *testing.T) {
	for _, missing := range []string{"tmp", "new", "cur"} {
		t.Run(missing, func(t *testing.T) {
			s, d := newStore(t.TempDir()), newVolatileDisk(t)
			s.disk = d
			dir := filepath.Join(s.dir, "example.test", "alice")
			if err := errors.Join(makeMaildir(dir, alice), os.RemoveAll(filepath.Join(dir, missing)), d.syncAll(s.dir)); err != nil {
				t.Fatal(err)
			}

			// The retry must not mistake the unsynced directory for a durable one.
			d.fail = "alice"
			if _, err := s.Deliver(message(alice, hello)); !errors.Is(err, errSync) {
				t.Fatalf("got %v, want the disk error", err)
			}
			d.fail = ""
			deliverMessage(t, s, message(alice, hello))

			d.wantDurable(s.dir, filepath.Join(dir, missing))
		})
	}
}
