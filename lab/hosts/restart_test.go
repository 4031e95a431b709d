//go:build e2e

package hosts

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"mailraft/lab/internal/page"
)

// allTurns is long enough for each of three members to get a turn to restart.
const allTurns = 100 * time.Second

// TestRollingRestart follows "Restart all members" in
// docs/queue/upgrades.md while mail arrives. The first member is slow to
// rejoin, so the other two must wait for it, and then restart one at a time.
func TestRollingRestart(t *testing.T) {
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}
	a := &administrator{t: t}
	t.Cleanup(a.printLogs)
	server := startMailboxServer(t)
	a.createBoundary(packages + "/this")
	a.runBlock("host1", page.Read(t, "queue/install").Section("Add a database, a domain and a mailbox")[0])
	stop := server.send(t)

	// As the page warns, a plain restart succeeds even if the member can't rejoin.
	a.typeCommand("host1", "ip route add unreachable 192.0.2.12 && ip route add unreachable 192.0.2.13")
	a.typeCommand("host1", "systemctl restart mailraft")

	restart := page.Read(t, "queue/upgrades").Section("Restart all members")[0]
	others := allHosts[1:]
	results := make(chan error, len(others))
	for _, host := range others {
		go func() {
			_, err := tryDebianHosts("", "run", host, "--", "timeout", "400", "bash", "-c", restart)
			results <- err
		}()
	}
	select {
	case err := <-results:
		t.Fatalf("the command returned before host1 had rejoined, with error %v", err)
	case <-time.After(allTurns):
	}

	a.typeCommand("host1", "ip route del unreachable 192.0.2.12 && ip route del unreachable 192.0.2.13")
	for range others {
		if err := <-results; err != nil {
			t.Fatal(err)
		}
	}

	stopped2, ready2 := a.lastRestart("host2")
	stopped3, ready3 := a.lastRestart("host3")
	if stopped2 < ready3 && stopped3 < ready2 {
		t.Errorf("the restarts overlapped: host2 was down from %s to %s, and host3 from %s to %s", stopped2, ready2, stopped3, ready3)
	}
	a.awaitHealthy()
	stop()
}

// lastRestart returns when host's member last began to stop and when it was
// ready again, on the monotonic clock that all hosts share. It fails the test if
// the member has never stopped.
func (a *administrator) lastRestart(host string) (stopped, ready time.Duration) {
	a.t.Helper()
	read := func(property string) time.Duration {
		out := a.typeCommand(host, "systemctl show --value --property="+property+" mailraft")
		micros, err := strconv.ParseInt(strings.TrimSpace(out), 10, 64)
		if err != nil || micros == 0 {
			a.t.Fatalf("%s on %s is %q, want the time of a restart", property, host, out)
		}
		return time.Duration(micros) * time.Microsecond
	}
	return read("ActiveExitTimestampMonotonic"), read("ActiveEnterTimestampMonotonic")
}
