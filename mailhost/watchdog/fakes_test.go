package watchdog

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/postfix"

	"github.com/hashicorp/go-hclog"
)

// replaceProgram installs a shell script under the given name at the front of
// PATH. It returns a watchdog whose StateDir is available to the script as
// $dir.
func replaceProgram(t *testing.T, name, script string) *Watchdog {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\ndir="+dir+"\n"+script), 0o755))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	return &Watchdog{Interval: time.Minute, StateDir: dir, FirewallFile: filepath.Join(dir, "file"), Logger: hclog.NewNullLogger()}
}

func writeState(t *testing.T, w *Watchdog, name, text string) {
	must(t, os.WriteFile(filepath.Join(w.StateDir, name), []byte(text), 0o644))
}

// fakeDoveadm lists many users, but only the one named in the file "enabled"
// exists. Like PAM, its passdb doesn't support lookups.
const fakeDoveadm = `[ ! -e $dir/dead ] || { echo 'Error: no database' >&2; exit 75; }
case "$*" in
'user *') seq 60 ;;
auth*) echo >>$dir/passdb; echo "Error: Configured passdbs don't support credentials lookups" >&2; exit 75 ;;
*) read -r enabled <$dir/enabled; [ "$5" = "$enabled" ] || exit 67 ;;
esac`

// awaitVerdict runs the user probe until it has a conclusive result.
func awaitVerdict(t *testing.T, p *userProbe) (service api.UserService) {
	eventually(t, "the search ends", func() bool {
		service, _ = p.run(t.Context())
		return service != api.UsersUntried
	})
	return service
}

func TestDisabledAndDeletedAccountsAreNotFailures(t *testing.T) {
	w := replaceProgram(t, "doveadm", fakeDoveadm)
	p := newUserProbe(w)

	for _, name := range []string{"17", "42"} {
		writeState(t, w, "enabled", name+"\n")
		if got := awaitVerdict(t, p); got != api.UsersServed || len(p.state.Known) != 1 {
			t.Errorf("only user %s enabled: got %q with known users %v, want UsersServed with one", name, got, p.state.Known)
		}
	}

	writeState(t, w, "enabled", "none\n")
	if got := awaitVerdict(t, p); got != api.UsersFailed {
		t.Errorf("no users enabled: got %q, want UsersFailed", got)
	}
}

// After mail has moved to another disk, the old one is often left full or read-only.
func TestDiskCheckFollowsMovedMail(t *testing.T) {
	w := replaceProgram(t, "doveadm", `case "$*" in
'user *') printf 'anna\nben\ncarl\n' ;;
auth*) ;;
*) read -r disk <$dir/disk; printf 'home\t%s\nmail\tmaildir:~/Maildir\n' "$dir/$disk/$5" ;;
esac`)
	writeState(t, w, "disk", "old-disk\n")
	p := newUserProbe(w)
	p.state.StateDir = w.StateDir
	awaitVerdict(t, p)

	writeState(t, w, "disk", "new-disk\n")
	p.refreshedAt = p.refreshedAt.Add(-refreshInterval)
	awaitVerdict(t, p)
	if dirs := strings.Join(w.mailDirs, " "); strings.Count(dirs, "new-disk") != maxKnown {
		t.Errorf("got mail directories %s, want all on the new disk", dirs)
	}
}

func TestProbeStopsQueryingAPassdbWithoutLookups(t *testing.T) {
	w := replaceProgram(t, "doveadm", fakeDoveadm)
	writeState(t, w, "enabled", "1\n")
	p := newUserProbe(w)
	p.state.HasPassdb = true // the site has used SQL before

	for range 20 {
		if got := awaitVerdict(t, p); got != api.UsersServed {
			t.Fatalf("got %q, want UsersServed", got)
		}
	}
	if lookups, _ := os.ReadFile(filepath.Join(w.StateDir, "passdb")); len(lookups) != 2*maxKnown {
		t.Errorf("got %d passdb lookups, want 2*maxKnown", len(lookups))
	}
}

func TestDeadDatabaseAtBootFailsOnlyIfUsersAreKnown(t *testing.T) {
	w := replaceProgram(t, "doveadm", fakeDoveadm)
	writeState(t, w, "enabled", "1\n")

	writeState(t, w, "dead", "")
	if got, _ := newUserProbe(w).run(t.Context()); got != api.UsersUntried {
		t.Errorf("first start: got %q, want UsersUntried", got)
	}

	must(t, os.Remove(filepath.Join(w.StateDir, "dead")))
	awaitVerdict(t, newUserProbe(w))

	writeState(t, w, "dead", "")
	if got, err := newUserProbe(w).run(t.Context()); got != api.UsersFailed || !strings.Contains(err.Error(), "no database") {
		t.Errorf("later start: got %q, %v; want UsersFailed with the database error", got, err)
	}
}

func TestDeadDatabaseBehindACacheIsAFinding(t *testing.T) {
	w := replaceProgram(t, "doveadm", `[ "$*" != 'user *' ] || [ ! -e $dir/dead ] || { echo 'Error: no database' >&2; exit 75; }; echo anna`)
	p := newUserProbe(w)
	awaitVerdict(t, p)
	expect(t, "the database works", w.checkUserList(t.Context(), runInfo{}), "", "")

	writeState(t, w, "dead", "")
	w.recordUsers(p.run(t.Context()))
	expect(t, "only the cache answers", w.checkUserList(t.Context(), runInfo{}), api.FindingUserList, "no database")

	w.recordUsers(api.UsersFailed, errNoResponse)
	expect(t, "the cache is empty", w.checkUserList(t.Context(), runInfo{}), "", "")
}

func TestDoveadmCrashDoesNotCauseAFailover(t *testing.T) {
	w := replaceProgram(t, "doveadm", `[ ! -e $dir/crashes ] || kill -KILL $$; echo anna`)
	p := newUserProbe(w)
	awaitVerdict(t, p)

	writeState(t, w, "crashes", "")
	if got, err := p.run(t.Context()); got != api.UsersUntried {
		t.Errorf("got %q, %v; want UsersUntried", got, err)
	}
	expect(t, "doveadm crashes", w.checkUserList(t.Context(), runInfo{}), api.FindingUserList, "killed")
}

func TestFirewallIsReloaded(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for firewallGracePeriod")
	}

	w := replaceProgram(t, "nft", `if [ "$1" = -f ]; then cp "$2" $dir/loaded; else cat $dir/loaded; fi`)
	c := &firewallCheck{Watchdog: w}

	writeState(t, w, "loaded", "reject")
	expect(t, "the rule is loaded", c.run(t.Context(), runInfo{}), "", "")

	writeState(t, w, "loaded", "chain input {}")
	expect(t, "the file is missing", c.run(t.Context(), runInfo{}), api.FindingFirewallMissing, "nft -f")

	writeState(t, w, "file", "reject")
	expect(t, "the table was flushed", c.run(t.Context(), runInfo{}), api.FindingFirewallRestored, w.FirewallFile)

	c.restoredAt = c.restoredAt.Add(-time.Hour)
	expect(t, "some time later", c.run(t.Context(), runInfo{}), "", "")
}

func TestSMTPProbeReadsWholeReplies(t *testing.T) {
	for replies, want := range map[string]string{
		"220-wait\r\n220 mx\r\n|250-mx\r\n250 DSN\r\n|221 bye\r\n":    "",
		"421 4.3.2 no ports\r\n":                                      "no ports",
		"220-wait\r\n":                                                "the connection was closed",
		"220 mx\r\n|250-STARTTLS\r\n250 DSN\r\n|454 4.7.0 no key\r\n": "STARTTLS: server replied",
	} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		go playReplies(l, strings.Split(replies, "|"))

		o := probeListener(t.Context(), postfix.Listener{Host: "127.0.0.1", Port: l.Addr().(*net.TCPAddr).Port}, "")
		if (o.err == nil) != (want == "") || o.err != nil && !strings.Contains(describeError(o.err), want) {
			t.Errorf("%q: got %v, want %q", replies, o.err, want)
		}
		if isDeferral := errors.As(o.err, new(deferralError)); isDeferral != strings.Contains(replies, "454") {
			t.Errorf("%q: got isDeferral = %t", replies, isDeferral)
		}
	}
}

func TestSMTPProbeReportsOnlyLocalErrorsInATransaction(t *testing.T) {
	for reply, isFault := range map[string]bool{
		"250 2.1.0 Ok":                          false,
		"550 5.1.1 User unknown":                false,
		"450 4.7.1 Helo command rejected":       false,
		"451 4.3.0 Temporary lookup failure":    true,
		"452 4.3.1 Insufficient system storage": true,
	} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		go playReplies(l, []string{"220 mx\r\n", "250 mx\r\n", "250 Ok\r\n", reply + "\r\n", "221 bye\r\n"})

		o := probe{dialect: smtpDialect, host: "127.0.0.1", port: l.Addr().(*net.TCPAddr).Port, recipient: "a@b"}.run(t.Context())
		if errors.As(o.err, new(deferralError)) != isFault || (o.err != nil) != isFault {
			t.Errorf("%q: unexpected result %v", reply, o.err)
		}
	}
}

// playReplies serves one connection, sending the first reply as the greeting
// and the next one after each command.
func playReplies(l net.Listener, replies []string) {
	defer l.Close()
	conn, err := l.Accept()
	if err != nil {
		return
	}
	defer conn.Close()

	commands := bufio.NewScanner(conn)
	for i, reply := range replies {
		if i == 0 || commands.Scan() {
			fmt.Fprint(conn, reply)
		}
	}
}

func TestSlowLookupFailsOnlyIfTheDatabaseIsUnreachable(t *testing.T) {
	const refusal = "mysql(127.0.0.1): Connect failed to database (mail): Can't connect to server"
	for logged, want := range map[string]api.UserService{
		"Dec 31 07:11:40 Warning: auth: auth workers: Auth request was queued for 18 seconds":         api.UsersUntried,
		"Dec 31 07:11:40 Error: auth: auth-worker: Aborted PASSV request for Error: auth: " + refusal: api.UsersUntried,
		"Dec 31 07:11:40 Error: auth-worker(3814): " + refusal:                                        api.UsersFailed,
		"Dec 31 07:14:37.495759 Error: auth-worker(3061): " + refusal:                                 api.UsersFailed,
	} {
		w := replaceProgram(t, "doveadm", `[ "$1" != log ] || cat $dir/errors`)
		writeState(t, w, "errors", logged+"\n")
		p := newUserProbe(w)
		p.state = userState{Known: []knownUser{{Name: "anna"}}, StateDir: w.StateDir}
		w.guard.running.Store("-f tab user -- anna", true) // an earlier lookup is still hanging

		w.recordUsers(p.run(t.Context()))
		report := w.buildReport()
		if report.Users != want {
			t.Errorf("log %q: got Users %q", logged, report.Users)
		}
		if report.Has(api.FindingLookupSlow) != (want == api.UsersUntried) {
			t.Errorf("log %q: got findings %v", logged, report.Findings)
		}
	}
}
