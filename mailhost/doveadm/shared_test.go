package doveadm

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestFingerprintCoversOtherUsersChanges(t *testing.T) {
	for name, c := range map[string]struct {
		acl, changed string // a folder with an ACL, and the directory that another user modifies
		mayShare     bool
		isNoticed    bool
	}{
		"a new message":      {acl: ".Team", changed: ".Team/new", mayShare: true, isNoticed: true},
		"a flag":             {acl: ".Team", changed: ".Team/cur", mayShare: true, isNoticed: true},
		"a new subfolder":    {acl: ".Team", changed: ".Team.Sub/cur", mayShare: true, isNoticed: true},
		"the inbox's ACL":    {acl: ".", changed: ".Team/cur", mayShare: true, isNoticed: true},
		"nested directories": {acl: "Work/Team", changed: "Work/Team/cur", mayShare: true, isNoticed: true},
		"only Expunged":      {acl: ".Expunged", changed: ".Team/cur", mayShare: true},
		"no sharing":         {acl: ".Team", changed: ".Team/cur"},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			must := func(err error) {
				if err != nil {
					t.Fatal(err)
				}
			}
			for _, dir := range []string{".Team/cur", ".Team/new", "Work/Team/cur", ".Expunged/cur"} {
				must(os.MkdirAll(filepath.Join(root, dir), 0o700))
			}
			s := Surveyor{StateDir: t.TempDir()}
			survey := func() Fingerprint {
				return s.Survey(SurveyRequest{Locations: []Location{{Mail: root, Index: root}}, MayShare: c.mayShare}).Fingerprints[0]
			}

			must(os.WriteFile(root+"/dovecot.list.index.log", nil, 0o600))
			survey() // finds that the mailbox is private
			must(os.WriteFile(filepath.Join(root, c.acl, "dovecot-acl"), nil, 0o600))
			must(os.WriteFile(root+"/dovecot.list.index.log", []byte("changed"), 0o600))
			before := survey()
			if again := survey(); again != before {
				t.Errorf("the fingerprint went from %x to %x without a change", before, again)
			}

			must(os.MkdirAll(filepath.Join(root, c.changed), 0o700))
			must(os.Chtimes(filepath.Join(root, c.changed), time.Time{}, time.Unix(1, 0)))
			if after := survey(); (after != before) != c.isNoticed || after.IndexPart() != before.IndexPart() || after.IsDelivering() {
				t.Errorf("unexpected fingerprints: %x before the change, %x after", before, after)
			}
		})
	}
}

// Equal fingerprints keep a mailbox from being archived when only one of its
// names has been removed.
func TestLinkToASharedMaildirHasTheSameFingerprint(t *testing.T) {
	root, link := t.TempDir(), filepath.Join(t.TempDir(), "Maildir")
	if err := errors.Join(
		os.Mkdir(root+"/cur", 0o700), os.Symlink(root, link),
		os.WriteFile(root+"/dovecot-acl", nil, 0o600), os.WriteFile(root+"/dovecot.list.index.log", nil, 0o600),
	); err != nil {
		t.Fatal(err)
	}

	s := Surveyor{StateDir: t.TempDir()}
	got := s.Survey(SurveyRequest{Locations: []Location{{Mail: root, Index: root}, {Mail: link, Index: link}}, MayShare: true}).Fingerprints
	if got[0] == 0 || got[0] != got[1] {
		t.Errorf("got fingerprints %x, want two equal, nonzero values", got)
	}
}
