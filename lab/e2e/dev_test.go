//go:build e2e

package e2e

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"mailraft/cmd/mailraft/loopback"
)

// TestKilledMemberOfDev kills a "mailraft dev" member and restarts it with the
// suggested command. The member must keep running after its log pipe is closed.
func TestKilledMemberOfDev(t *testing.T) {
	t.Parallel()
	dev := exec.Command(exe, "dev", "--dir", t.TempDir(), "--smtp-port", "0", "-o", "json")
	out, _ := dev.StdoutPipe() // only fails if called after Start
	notices, _ := dev.StderrPipe()
	startWithCleanup(t, dev)
	var d loopback.Description
	if err := json.NewDecoder(out).Decode(&d); err != nil {
		reason, _ := io.ReadAll(notices)
		t.Fatalf("%v: %s", err, reason)
	}
	awaitStatus := func(want string) {
		t.Helper()
		retry(t, func() error {
			text, _ := exec.Command(exe, "status", "--socket", d.Members[0].Socket).CombinedOutput() // the output has the result
			if !strings.Contains(string(text), want) || strings.Contains(string(text), "no fast failover") {
				return fmt.Errorf("want %q and no mention of a failover:\n%s", want, text)
			}
			return nil
		})
	}

	if err := syscall.Kill(d.Members[1].PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	awaitStatus("mailraft serve --config FILE")

	var advice []string
	for lines := bufio.NewScanner(notices); advice == nil && lines.Scan(); {
		if strings.HasPrefix(lines.Text(), "  mailraft serve") {
			advice = strings.Fields(lines.Text())
		}
	}
	member := exec.Command(exe, advice[1:]...)
	log, _ := member.StderrPipe()
	startWithCleanup(t, member)
	log.Close()
	awaitStatus("Mail is flowing.")
}

func startWithCleanup(t *testing.T, cmd *exec.Cmd) {
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM) // it may have exited already
		_ = cmd.Wait()
	})
}
