package maildir

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
)

func TestProbeLeavesNoFile(t *testing.T) {
	dir := t.TempDir()
	if err := (&Transport{Host: "mx"}).Probe(t.Context(), directory.Addr("maildir:"+dir)); err != nil {
		t.Fatal(err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Errorf("files %v, %v", left, err)
	}
}

func TestProbeFailsWithoutDirectory(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{file, filepath.Join(dir, "missing")} {
		if err := (&Transport{Host: "mx"}).Probe(t.Context(), directory.Addr("maildir:"+path)); err == nil {
			t.Errorf("the probe of %s succeeded, want an error", path)
		}
	}
}

func TestProbesRarelySyncUnlessOneHasFailed(t *testing.T) {
	var syncs []bool
	tr := &Transport{Host: "mx", testProbe: func(mustSync bool) error {
		syncs = append(syncs, mustSync)
		if n := len(syncs); n == 6 || n == 7 {
			return errors.New("no space left on device")
		}
		return nil
	}}
	for range 9 {
		_ = tr.Probe(t.Context(), "maildir:/mnt/mail")
	}
	if want := []bool{true, false, false, false, true, false, true, true, false}; !slices.Equal(syncs, want) {
		t.Errorf("syncs %v, want %v", syncs, want)
	}
}

func TestProbeOfHangingFileSystem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		result := make(chan error)
		var started atomic.Int32
		tr := &Transport{Host: "mx", testProbe: func(bool) error { started.Add(1); return <-result }}
		probe := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return tr.Probe(ctx, "maildir:/mnt/mail")
		}
		for range 5 {
			if err := probe(); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("got error %v while the file system was hung", err)
			}
		}
		if n := started.Load(); n != 1 {
			t.Errorf("got %d hung probes, want 1", n)
		}
		time.AfterFunc(time.Millisecond, func() { result <- nil })
		if err := probe(); err != nil {
			t.Errorf("got error %v after the file system recovered", err)
		}
		time.AfterFunc(time.Millisecond, func() { result <- os.ErrPermission })
		if err := probe(); !errors.Is(err, os.ErrPermission) {
			t.Errorf("a new probe returned %v", err)
		}
	})
}
