//go:build e2e

package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"mailraft/cmd/mailraft/loopback"
)

// A member logs to a full pipe that nobody reads.
func TestMailFlowsWhileTheLogIsNotRead(t *testing.T) {
	t.Parallel()
	b := startWithOptions(t, loopback.Options{})
	m := b.Members[0]
	m.Stop()
	log := filepath.Join(m.Dir, "mailraft.log")
	if err := errors.Join(os.Remove(log), syscall.Mkfifo(log, 0o600)); err != nil {
		t.Fatal(err)
	}
	pipe, err := syscall.Open(log, syscall.O_RDWR|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { syscall.Close(pipe) })
	for err == nil {
		_, err = syscall.Write(pipe, make([]byte, 4096))
	}
	if err := errors.Join(m.Start(), os.Remove(log)); err != nil { // the cleanup must not read the pipe
		t.Fatal(err)
	}
	b.awaitReady()

	s := b.newSender(10, 2, 0)
	s.Targets = []string{m.SMTP}
	s.Run(b.ctx)
	b.audit(s.Ledger)
	m.Stop()
}
