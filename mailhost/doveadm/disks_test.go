package doveadm

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// linkDisk simulates a mount by symlinking to another file system, which
// doesn't require root.
func linkDisk(t *testing.T, dir string) {
	if err := os.Symlink("/dev", dir); err != nil {
		t.Fatal(err)
	}
}

// leaveOldCopy "unmounts" a disk created by linkDisk, leaving a plain directory
// that contains a stale mailbox index.
func leaveOldCopy(t *testing.T, dir string, l Location) {
	_ = os.Remove(dir)
	_ = os.MkdirAll(l.Index, 0o700)
	if err := os.WriteFile(l.Index+"/dovecot.list.index.log", nil, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestOnlyADiskAboveTheHomeIsReportedUnmounted(t *testing.T) {
	for name, c := range map[string]struct {
		home, mail string // relative to the mount point
		isMissed   bool
	}{
		"the homes":           {home: "example.org/ann", mail: "example.org/ann/Maildir", isMissed: true},
		"only the mail":       {home: "../home/ann", mail: "ann/mailboxes/INBOX/dbox-Mails", isMissed: true},
		"one home":            {home: ".", mail: "Maildir"},
		"a mount in the home": {home: "..", mail: "Maildir"},
	} {
		t.Run(name, func(t *testing.T) {
			disk, state := filepath.Join(t.TempDir(), "vmail"), t.TempDir()
			l := Location{Home: filepath.Join(disk, c.home), Mail: filepath.Join(disk, c.mail), Index: filepath.Join(disk, c.mail)}
			restartAndSurvey := func() Survey { return (&Surveyor{StateDir: state}).Survey(SurveyRequest{Locations: []Location{l}}) }

			linkDisk(t, disk)
			if got := restartAndSurvey().Unmounted; len(got) > 0 {
				t.Errorf("got unmounted disks %q while mounted, want none", got)
			}

			leaveOldCopy(t, disk, l)
			got := restartAndSurvey()
			if slices.Contains(got.Unmounted, disk) != c.isMissed {
				t.Errorf("got unmounted disks %q after unmounting", got.Unmounted)
			}
			if isOldCopySeen := got.Fingerprints[0] != 0; isOldCopySeen == c.isMissed {
				t.Errorf("got fingerprint %d, want zero only if the disk is reported missing", got.Fingerprints[0])
			}

			_ = os.Remove(filepath.Join(state, DisksFile))
			if got := restartAndSurvey().Unmounted; len(got) > 0 {
				t.Errorf("got unmounted disks %q after deleting DisksFile, want none", got)
			}
		})
	}
}

func TestOnlyMailboxesWithFilesAreStored(t *testing.T) {
	s := Surveyor{StateDir: t.TempDir()}
	s.Survey(SurveyRequest{Locations: []Location{
		{User: "anna", Mail: t.TempDir()}, {User: "uncopied", Mail: t.TempDir() + "/Maildir"}, {User: "unlocated"},
	}})

	if got := ListStoredUsers(s.StateDir); !slices.Equal(got, []string{"anna"}) {
		t.Errorf("got %q", got)
	}
}
