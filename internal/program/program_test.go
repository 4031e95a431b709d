package program

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestCanceledProgramWithHangingChild(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for waitDelay")
	}
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error)
	go func() {
		_, err := Run(ctx, "" /* input */, "sh", "-c", `cat "$0" & wait`, fifo)
		done <- err
	}()

	// Opening the FIFO waits for cat, which then runs until we close it.
	w, err := os.OpenFile(fifo, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()

	cancel()
	if err := <-done; err == nil {
		t.Error("the canceled program succeeded")
	}
}
