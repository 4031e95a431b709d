package main

import (
	"context"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/admin/api"
)

// interrupter simulates Ctrl-C as soon as a command prints anything.
type interrupter context.CancelFunc

func (interrupt interrupter) Write(p []byte) (int, error) {
	interrupt()
	return len(p), nil
}

func TestInterruptedWatchSaysHowToCancelTheRequest(t *testing.T) {
	b, stop, err := newBoundary()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = stop() }()
	socket := filepath.Join(t.TempDir(), "s")
	done, err := b.listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	defer done()

	ctx, cancel := context.WithCancel(t.Context())
	var errs strings.Builder
	args := []string{"mailraft", "resubmit", "add", "--database", "DB1", "--watch", "--socket", socket}
	if code := run(ctx, args, nil, interrupter(cancel), &errs); code != exitFailed {
		t.Errorf("exit code %d, want %d", code, exitFailed)
	}
	if want := "request 1 is still open; to cancel it: mailraft resubmit cancel 1"; !strings.Contains(errs.String(), want) {
		t.Errorf("got %q, want %q", errs.String(), want)
	}
}

func TestProgressCountsDeliveriesSkippedByShadowRequests(t *testing.T) {
	var request api.OneRequest
	request.Skipped = []api.SkipCount{{Reason: api.SkipRemoved, Count: 1}}
	request.Shadows = make([]api.Request, 1)
	request.Shadows[0].Skipped = []api.SkipCount{{Reason: api.SkipMoved, Count: 2}, {Reason: api.SkipAlreadySent, Count: 4}}

	if got := progressText(&request); !strings.Contains(got, ", 3 skipped") {
		t.Errorf("got %q, want 3 skipped", got)
	}
}
