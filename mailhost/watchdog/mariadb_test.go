package watchdog

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
)

// fakeMariaDB stands in for both systemctl and the mariadb client. TestRecipes
// in lab/hosts uses the real programs.
const fakeMariaDB = `[ "$1" != show ] || exec cat $dir/state
echo >>$dir/logins
[ ! -e $dir/denied -a "$HOME" = /root ] || { echo "ERROR 1698 (28000): Access denied for user 'root'@'localhost'" >&2; exit 1; }
cat $dir/table`

// Replication status rows for setReplication, which defines the columns.
const (
	working    = "peer Yes Yes 0 0 -"
	connecting = "peer Connecting Yes 2003 0 -"
)

func newReplicationCheck(t *testing.T, isPeerUp *bool) *replicationCheck {
	w := replaceProgram(t, "mariadb", fakeMariaDB)
	must(t, os.Symlink("mariadb", filepath.Join(w.StateDir, "systemctl")))
	writeState(t, w, "state", "active\n")
	w.Locate = func(context.Context) (Site, error) { return Site{IsPeerUp: *isPeerUp}, nil }
	return &replicationCheck{Watchdog: w}
}

func setReplication(t *testing.T, c *replicationCheck, rows string) {
	const heading = "Master_Host Slave_IO_Running Slave_SQL_Running Last_IO_Errno Last_SQL_Errno Last_SQL_Error\n"
	writeState(t, c.Watchdog, "table", strings.ReplaceAll(heading+rows+"\n", " ", "\t"))
}

func TestFailedReplicationIsReportedImmediately(t *testing.T) {
	for rows, want := range map[string]string{
		"peer Yes No 0 1060 password":          "stopped by error 1060",
		"peer No Yes 1236 0 -":                 "stopped by error 1236",
		working + "\nother Yes No 0 1146 text": "stopped by error 1146",
	} {
		c := newReplicationCheck(t, new(bool))
		setReplication(t, c, rows)
		if found := c.run(t.Context(), runInfo{}); len(found) != 1 || found[0].Detail != want {
			t.Errorf("%q: got %v, want %q", rows, found, want)
		}
	}
}

func TestIdleReplicationIsReportedOnceThePeerIsUpForFiveMinutes(t *testing.T) {
	for _, row := range []string{connecting, "peer No No 0 0 -"} {
		var isPeerUp bool
		c := newReplicationCheck(t, &isPeerUp)
		runAfter := func(d time.Duration) []api.Finding {
			c.run(t.Context(), runInfo{})
			if !c.downSince.IsZero() {
				c.downSince = c.downSince.Add(-d)
			}
			return c.run(t.Context(), runInfo{})
		}

		setReplication(t, c, row)
		expect(t, "the other server is down", runAfter(time.Hour), "", "")
		isPeerUp = true
		expect(t, "the other server is just back up", runAfter(time.Minute), "", "")
		expect(t, "the other server is still up", runAfter(4*time.Minute), api.FindingUserReplication, "unable to connect to peer")

		c = &replicationCheck{Watchdog: c.Watchdog}
		writeState(t, c.Watchdog, "state", "activating\n")
		expect(t, "this server boots", c.run(t.Context(), runInfo{}), api.FindingUserReplication, "before the last restart")
		expect(t, "MariaDB does not start", c.run(t.Context(), runInfo{previousRuns: 1}), "", "")
		writeState(t, c.Watchdog, "state", "active\n")
		expect(t, "this server has booted", runAfter(0), api.FindingUserReplication, "unable to connect to peer")

		setReplication(t, c, working)
		expect(t, "replication works", runAfter(time.Hour), "", "")
		setReplication(t, c, row)
		expect(t, "the next outage is short", runAfter(time.Minute), "", "")
	}
}

func TestFailedReplicationIsRememberedAfterABoot(t *testing.T) {
	c := newReplicationCheck(t, new(bool))
	setReplication(t, c, "peer Yes No 0 1060 -")
	c.run(t.Context(), runInfo{})

	c = &replicationCheck{Watchdog: c.Watchdog}
	setReplication(t, c, connecting)
	expect(t, "the member does not know the other server yet", c.run(t.Context(), runInfo{}), api.FindingUserReplication, "")
}

func TestMariaDBUsesRootsHomeWhenRunFromAService(t *testing.T) {
	c := newReplicationCheck(t, new(bool))
	setReplication(t, c, "peer Yes No 0 1060 -")
	t.Setenv("HOME", "")
	expect(t, "the password is in /root/.my.cnf", c.run(t.Context(), runInfo{}), api.FindingUserReplication, "1060")
}

func TestMariaDBThatShowsNoReplicationIsLeftAlone(t *testing.T) {
	c := newReplicationCheck(t, new(bool))
	writeState(t, c.Watchdog, "table", "")
	expect(t, "no replication is configured", c.run(t.Context(), runInfo{}), "", "")

	writeState(t, c.Watchdog, "state", "inactive\n")
	expect(t, "MariaDB is stopped or not installed", c.run(t.Context(), runInfo{}), "", "")

	writeState(t, c.Watchdog, "state", "active\n")
	writeState(t, c.Watchdog, "denied", "")
	for range 3 {
		expect(t, "MariaDB denies root's login", c.run(t.Context(), runInfo{}), "", "")
	}

	if logins, _ := os.ReadFile(filepath.Join(c.StateDir, "logins")); len(logins) != 2 {
		t.Errorf("got %d logins, want 2: one successful and one denied", len(logins))
	}
}
