package hook

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/userfiles"
)

// newScriptedAccount returns an account with a Maildir of 120 folders. Its
// doveadm first runs script, in the home directory.
func newScriptedAccount(t *testing.T, script string) *account {
	a := newTestRequest(t).newAccount("ann")
	a.Version, a.Expunged, a.FolderPatterns = "2.3", "F0", []string{"*"}
	a.home, a.owner = t.TempDir(), owner{uid: 65534, gid: 65534}
	t.Setenv("PATH", a.home+":"+os.Getenv("PATH"))

	var rows []string
	for i := range 120 {
		rows = append(rows, fmt.Sprintf(`{"mailbox":"F%d","uidnext":"1","guid":"%032x"}`, i, i+1))
	}
	script = fmt.Sprintf("#!/bin/sh\ncd %s\n%s\n", a.home, script) + `case "$*" in *status*) cat folders;; *"mailbox path"*) pwd;; esac`
	err := errors.Join(
		os.Chmod(filepath.Dir(a.home), 0o755),
		os.Chmod(a.home, 0o777),
		os.WriteFile(a.home+"/dovecot-uidlist", nil, 0o644),
		os.WriteFile(a.home+"/folders", []byte("["+strings.Join(rows, ",")+"]"), 0o644),
		os.WriteFile(a.home+"/doveadm", []byte(script), 0o755),
	)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func TestBumpSavesItsProgressAfterEachBatch(t *testing.T) {
	a := newScriptedAccount(t, `case "$*" in *update*F110) cp `+userfiles.MarkerFile+` snapshot;; esac`)
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	if err := a.bumpLocked(ctx, 4); err != nil || !a.readMarker().IsBumpedTo(4) {
		t.Fatalf("the marker is %q: %v", a.readMarker(), err)
	}

	text, err := os.ReadFile(a.home + "/snapshot")
	if m := userfiles.ParseMarker(string(text)); m.State != userfiles.Begun || len(m.BumpedFolders) != 2*batchSize {
		t.Errorf("during the third batch, the marker was %q: %v", m, err)
	}
}

func TestResumedBumpUsesSmallBatches(t *testing.T) {
	a := newScriptedAccount(t, `case "$*" in *update*F7) cp `+userfiles.MarkerFile+` snapshot;; esac`)
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	if err := errors.Join(a.writeMarker(userfiles.Marker{Block: 4, State: userfiles.Begun}), a.bumpLocked(ctx, 4)); err != nil {
		t.Fatal(err)
	}

	text, err := os.ReadFile(a.home + "/snapshot")
	if m := userfiles.ParseMarker(string(text)); len(m.BumpedFolders) != resumedBatchSize {
		t.Errorf("during the second batch, the marker was %q: %v", m, err)
	}
}

func TestBumpContinuesIfItCannotSaveItsProgress(t *testing.T) {
	marker := userfiles.MarkerFile
	a := newScriptedAccount(t, `case "$*" in *update*F1) rm `+marker+`; mkdir `+marker+`;; *update*F119) touch last;; esac`)
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	if a.bumpLocked(ctx, 4) == nil {
		t.Error("the marker was saved")
	}
	if _, err := os.Stat(a.home + "/last"); err != nil {
		t.Errorf("the last folder was not bumped: %v", err)
	}
}

func TestSyncThatTimesOutFailsInsteadOfSyncingAllDisks(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for the grace period")
	}
	a := newScriptedAccount(t, "exec sleep 60")
	ctx, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	if a.makeDurable(ctx, []mailbox.Folder{{Name: "F0"}}) == nil {
		t.Error("the folder counts as durable")
	}
}
