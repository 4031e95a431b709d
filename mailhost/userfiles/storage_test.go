package userfiles

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

var now = time.Unix(1_800_000_000, 0)

// Name suffixes for an expired archive and an unexpired one.
const expired, recent = ".mailraft-1799000000", ".mailraft-1799900000"

// tree is a temporary directory.
type tree struct {
	t    *testing.T
	root string
}

// newTree creates a tree containing the named files. "A -> B" creates a
// symlink, and a trailing slash creates a directory.
func newTree(t *testing.T, names ...string) tree {
	tr := tree{t: t, root: t.TempDir()}
	for _, name := range names {
		name, target, isLink := strings.Cut(name, " -> ")
		tr.must(os.MkdirAll(filepath.Dir(tr.path(name)), 0o700))
		switch {
		case isLink:
			tr.must(os.Symlink(tr.path(target), tr.path(name)))
		case !strings.HasSuffix(name, "/"):
			tr.must(os.WriteFile(tr.path(name), []byte("text"), 0o600))
		}
	}
	return tr
}

func (tr tree) path(name string) string { return tr.root + "/" + name }

func (tr tree) must(err error) {
	tr.t.Helper()
	if err != nil {
		tr.t.Fatal(err)
	}
}

func (tr tree) storage(home string, paths ...string) Storage {
	s := Storage{Home: tr.path(home)}
	for _, path := range paths {
		s.Paths = append(s.Paths, tr.path(path))
	}
	return s
}

// expect checks that the tree contains exactly the given files and symlinks.
func (tr tree) expect(want ...string) {
	tr.t.Helper()
	var got []string
	tr.must(filepath.WalkDir(tr.root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			got = append(got, strings.TrimPrefix(path, tr.root+"/"))
		}
		return err
	}))

	slices.Sort(got)
	if want = slices.Sorted(slices.Values(want)); !slices.Equal(got, want) {
		tr.t.Errorf("got files\n%q, want\n%q", got, want)
	}
}

func TestFolderListIsFoundInEachFormat(t *testing.T) {
	for inbox, want := range map[string]string{
		"/srv/mailboxes/ann/Maildir":                          "/srv/mailboxes/ann/Maildir",
		"/srv/mailboxes/INBOXES/Maildir":                      "/srv/mailboxes/INBOXES/Maildir",
		"/index/ann/.INBOX":                                   "/index/ann",
		"/index/ann/INBOX":                                    "/index/ann",
		"/index/ann/mailboxes/INBOX":                          "/index/ann",
		"/srv/mailboxes/ann/mdbox/mailboxes/INBOX/dbox-Mails": "/srv/mailboxes/ann/mdbox",
	} {
		if got := MailboxRoot(inbox); got != want {
			t.Errorf("%s: got %s, want %s", inbox, got, want)
		}
	}
}

func TestDirectoriesExcludeRootAndRelativePaths(t *testing.T) {
	if got := (Storage{Paths: []string{"", "/", "/INBOX", "Maildir", "/srv/.."}}).Directories(); got != nil {
		t.Errorf("got %q", got)
	}
}

func TestArchiveRenamesEachDirectoryOnce(t *testing.T) {
	for _, user := range []string{"ann", "-rf", "a b\n*", "[a-z]", "änne"} {
		tr := newTree(t, user+"/Maildir/cur/1", user+"/Maildir/control/uidlist", "index/"+user+"/.INBOX/index",
			user+"/main.sieve", "b/Maildir/2")
		archives, err := tr.storage(user, user+"/Maildir", "index/"+user+"/.INBOX", user+"/Maildir/control").Archive(now)
		tr.must(err)

		const suffix = ".mailraft-1800000000"
		if len(archives) != 2 || !slices.Contains(archives, tr.path(user+"/Maildir"+suffix)) {
			t.Errorf("got archives %q, want two, including the Maildir's", archives)
		}
		tr.expect(user+"/Maildir"+suffix+"/cur/1", user+"/Maildir"+suffix+"/control/uidlist", "index/"+user+suffix+"/.INBOX/index",
			user+"/main.sieve", "b/Maildir/2")
	}
}

func TestArchiveOfAHomeKeepsTheQuarantineInPlace(t *testing.T) {
	tr := newTree(t, "ann/cur/1", "ann/mailraft-removed/cur/2")
	_, err := tr.storage("ann", "ann").Archive(now)
	tr.must(err)
	tr.expect("ann.mailraft-1800000000/cur/1", "ann/mailraft-removed/cur/2")
}

func TestQuarantineSurvivesInAHomeInsideTheMaildir(t *testing.T) {
	const interrupted = "ann" + expired + "/home/mailraft-removed/cur/3"
	tr := newTree(t, "ann/cur/1", "ann/home/mailraft-removed/cur/2", interrupted)
	_, err := tr.storage("ann/home", "ann").Archive(now)
	tr.must(err)
	tr.expect("ann.mailraft-1800000000/cur/1", "ann/home/mailraft-removed/cur/2", interrupted)
}

// A Maildir that's a link to another disk must be reseeded on that disk.
func TestArchiveKeepsALinkedMaildirOnItsDisk(t *testing.T) {
	tr := newTree(t, "disk/ann/cur/1", "ann/Maildir -> disk/ann", "ann/index -> disk/ann")
	const mode = fs.ModeDir | fs.ModeSetgid | 0o770
	tr.must(os.Chmod(tr.path("disk/ann"), mode))
	storage := tr.storage("ann", "ann/Maildir", "ann/index")

	_, err := storage.Archive(now)
	tr.must(err)
	tr.expect("disk/ann.mailraft-1800000000/cur/1", "ann/Maildir", "ann/index")
	if info, err := os.Stat(tr.path("ann/Maildir")); err != nil || info.Mode() != mode {
		t.Errorf("link target: got %v, %v; want the original mode", info, err)
	}

	tr.must(storage.Prune(now.Add(archiveRetention)))
	tr.expect("ann/Maildir", "ann/index")
}

func TestArchiveOverwritesNoArchiveOfTheSameSecond(t *testing.T) {
	files := []string{"ann/Maildir/cur/1", "ann/Maildir.mailraft-1800000000/cur/2"}
	tr := newTree(t, files...)
	if _, err := tr.storage("ann", "ann/Maildir").Archive(now); err == nil {
		t.Error("Archive succeeded, want an error")
	}
	tr.expect(files...)
}

func TestPruneDeletesOnlyExpiredArchivesWithExactlyOurName(t *testing.T) {
	kept := []string{
		"ann/Maildir/cur/live", "ann/Maildir" + recent + "/1", "ann/Maildir" + expired + "-keep/1", "ann/Maildir" + expired + ".bak/1",
		"ann/Maildir.mailraft-keep/1", "ann/Maildir.mailraft-/1", "ann/Maildir.mailraft-20260101/1", "ann/Maildir.mailraft-0799000000/1",
		"ann/Maildir.mailraft-former-1799000000/1", "ann/Maildir" + expired + "\n/1", "ann/Other" + expired + "/1",
		"ann/xMaildir" + expired + "/1", "ann/Maildir.mailraft-1799000001", "ann/Maildir.mailraft-1799000002/mailraft-removed/1",
	}
	tr := newTree(t, append(kept, "ann/Maildir"+expired+"/cur/1")...)
	tr.must(tr.storage("ann", "ann/Maildir").Prune(now))
	tr.expect(kept...)
}

func TestPruneDoesNotTreatNamesAsGlobs(t *testing.T) {
	tr := newTree(t, "a*"+expired+"/1", "ann"+expired+"/1")
	tr.must(tr.storage("a*", "a*").Prune(now))
	tr.expect("ann" + expired + "/1")
}

func TestPruneFollowsNoLink(t *testing.T) {
	tr := newTree(t, "ann/Maildir/cur/live", "bob/cur/1", "ann/Maildir"+expired+" -> ann/Maildir",
		"ann/Maildir.mailraft-1799000001/cur -> bob")
	tr.must(tr.storage("ann", "ann/Maildir").Prune(now))
	tr.expect("ann/Maildir/cur/live", "bob/cur/1")
}

func TestInspectDistinguishesMailFromControlFiles(t *testing.T) {
	for _, c := range []struct {
		files []string
		want  Content
	}{
		{[]string{"ann/main.sieve"}, IsMissing},
		{[]string{"ann/Maildir/dovecot-uidlist", "ann/Maildir/subscriptions", "ann/Maildir/.A/maildirfolder"}, HasNoMail},
		{[]string{"ann/Maildir/.A/cur/1"}, HasMail},
		{[]string{"ann/Maildir/", "ann/mailraft-removed/cur/1"}, HasMail},
		{[]string{"disk/cur/1", "ann/Maildir -> disk"}, HasMail},
	} {
		got, err := newTree(t, c.files...).storage("ann", "ann/Maildir").Inspect()
		if got != c.want || err != nil {
			t.Errorf("%q: got %s and %v, want %s", c.files, got, err, c.want)
		}
	}
}

func TestInspectIgnoresMarkersIfHomeIsTheMailDirectory(t *testing.T) {
	tr := newTree(t, "ann/dovecot-uidlist", "ann/"+MarkerFile, "ann/"+preparedFile)
	if got, err := tr.storage("ann", "ann").Inspect(); got != HasNoMail || err != nil {
		t.Errorf("got %s and %v, want %s", got, err, HasNoMail)
	}
}

const stamp, former = 1_799_999_000, ".mailraft-former-1799999000"

func TestRetireRenamesTheMailAndTheScripts(t *testing.T) {
	tr := newTree(t, "ann/Maildir/cur/1", "ann/mailraft-removed/cur/2", "ann/sieve/a b.sieve", "ann/.dovecot.sieve -> ann/sieve/a b.sieve",
		"ann/.dovecot.svbin", "ann/notes.txt", "ann/"+MarkerFile, "bob/own.sieve", "ann/link -> bob")
	archive, err := tr.storage("ann", "ann/Maildir").Retire(stamp)
	tr.must(err)

	if want := tr.path("ann/Maildir" + former); archive != want {
		t.Errorf("got archive %s, want %s", archive, want)
	}
	tr.expect("ann/Maildir"+former+"/cur/1", "ann/mailraft-removed"+former+"/cur/2", "ann/sieve/a b.sieve"+former,
		"ann/.dovecot.sieve"+former, "ann/.dovecot.svbin"+former, "ann/notes.txt", "bob/own.sieve", "ann/link")
}

func TestRemovalLeavesTheTargetOfALink(t *testing.T) {
	tr := newTree(t, "bob/Maildir/cur/1", "ann/Maildir -> bob/Maildir")
	_, err := tr.storage("ann", "ann/Maildir").Retire(stamp)
	tr.must(errors.Join(err, tr.storage("ann", "ann/Maildir").Erase(stamp, now)))
	tr.expect("bob/Maildir/cur/1")
}

func TestRepeatedRetireLeavesTheMailOfTheNextOwner(t *testing.T) {
	files := []string{"ann/Maildir" + former + "/cur/old", "ann/Maildir/cur/new"}
	tr := newTree(t, files...)
	_, err := tr.storage("ann", "ann/Maildir").Retire(stamp)
	tr.must(err)
	tr.expect(files...)
}

func TestEraseDeletesOnlyWhatWasRetiredWithItsStamp(t *testing.T) {
	kept := []string{
		"ann/Maildir/cur/live", "ann/main.sieve", "ann/Maildir" + former + "-keep/1",
		fmt.Sprint("ann/Maildir.mailraft-former-", stamp+1, "/1"), "ann/notes.txt" + former, "ann/Maildir" + recent + "/1", "bob/cur/1",
	}
	tr := newTree(t, append(kept, "ann/Maildir"+former+"/cur/1", "ann/mailraft-removed"+former+" -> bob", "ann/sieve/a.sieve"+former)...)
	tr.must(tr.storage("ann", "ann/Maildir").Erase(stamp, now))
	tr.expect(kept...)
}

func TestEraseDoesNotWaitForAPipeInThePlaceOfTheHome(t *testing.T) {
	tr := newTree(t)
	tr.must(syscall.Mkfifo(tr.path("ann"), 0o600))
	if err := tr.storage("ann", "ann/Maildir").Erase(stamp, now); !errors.Is(err, syscall.ENOTDIR) {
		t.Errorf("got %v, want ENOTDIR", err)
	}
}

func TestResetInboxDeletesOnlyTheIndexAndTheListOfUIDs(t *testing.T) {
	kept := []string{"ann/cur/1", "ann/dovecot-keywords", "ann/dovecot.list.index", "ann/.A/dovecot.index", "bob/dovecot.index"}
	tr := newTree(t, append(kept, "ann/dovecot-uidlist", "ann/dovecot.index.log", "ann/dovecot.index -> bob/dovecot.index")...)
	tr.must(ResetInbox(tr.path("ann"), tr.path("ann")))
	tr.expect(kept...)
}
