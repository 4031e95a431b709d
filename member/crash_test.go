//go:build e2e

package member

import (
	"errors"
	"os"
	"path/filepath"
	"runtime/debug"
	"testing"

	"mailraft/fsm/command"
)

// Messages that were in flight during a crash are delivered after the restart.
// The exception is one that was already being delivered on its own because of
// an earlier internal error, which is set aside.
func TestMessageThatCrashesAgainIsSetAside(t *testing.T) {
	t.Cleanup(func() { _ = debug.SetCrashOutput(nil, debug.CrashOptions{}) })
	h := newTestBoundary(t, 1)
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	first := h.submit(0, []byte("Subject: test\r\n\r\ncrashes members\r\n")).ID
	second := h.submit(0, []byte("Subject: test\r\n\r\nwas in flight, too\r\n")).ID
	h.stop(0)

	dir := h.configs[0].Dir // leave the files as a crash would
	records := append(append(first[:], 2), append(second[:], 1)...)
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "crash"), []byte("panic: test"), 0o600), os.WriteFile(filepath.Join(dir, "in-flight"), records, 0o600)); err != nil {
		t.Fatal(err)
	}
	h.start(0)
	h.until("it leads", func() bool { return h.members[0].node.Lease().Valid() })
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
	h.until("the other message arrives", func() bool { return h.arrived("was in flight, too") })
	if m, _ := h.row(0, first); m.Suspension == nil || h.arrived("crashes members") {
		t.Errorf("the message was not set aside: %+v", m)
	}
}
