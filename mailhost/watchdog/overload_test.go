package watchdog

import (
	"fmt"
	"net"
	"path/filepath"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/dovecot"
)

// restartDovecot restarts Dovecot with a new main configuration file.
func (s *server) restartDovecot(config string) {
	s.stopDovecot()
	s.write("etc/dovecot.conf", config)
	s.stopDovecot = s.start(s.ports[0]+dovecot.MovedPortOffset, "dovecot", "-F", "-c", s.Dovecot.Config)
}

func TestFullAuthServiceDoesNotCauseAFailover(t *testing.T) {
	const limit = 10
	s := startServer(t, time.Now().AddDate(0, 0, 30))
	s.restartDovecot(s.read("etc/dovecot.conf") + fmt.Sprintf("service auth {\nclient_limit = %d\n}\n", limit))
	p := newUserProbe(s.Watchdog)
	if got := awaitVerdict(t, p); got != api.UsersServed {
		t.Fatalf("got %q, want UsersServed", got)
	}

	for range 2 * limit { // like login processes whose clients send nothing
		eventually(t, "the socket's backlog has room", func() bool {
			conn, err := net.Dial("unix", filepath.Join(s.dir, "run/login/login"))
			if err == nil {
				t.Cleanup(func() { conn.Close() })
			}
			return err == nil
		})
	}
	var report api.ServerReport
	eventually(t, "the auth service has accepted enough of them", func() bool {
		s.recordUsers(p.run(t.Context()))
		report = s.buildReport()
		return report.Users != api.UsersServed
	})
	if report.Users != api.UsersUntried {
		t.Errorf("got Users %q (%s), want UsersUntried", report.Users, report.UsersError)
	}
	expect(t, "the auth service is full", report.Findings, api.FindingLookupSlow, "client_limit")
}

func TestFullAuthServiceDoesNotHideARealFailure(t *testing.T) {
	const refusal = "Dec 31 07:11:40 Error: auth-worker(3814): mysql(127.0.0.1): Connect failed to database (mail)"
	for name, tt := range map[string]struct {
		age    time.Duration
		logged string
	}{
		"the peak is over":            {age: time.Minute},
		"the database is unreachable": {logged: refusal},
	} {
		w := replaceProgram(t, "doveadm", `case "$*" in *'service status'*) cat $dir/status ;; log*) cat $dir/errors ;; *) exit 75 ;; esac`)
		writeState(t, w, "status", fmt.Sprintf("name=auth last_drop_warning=%d\n", time.Now().Add(-tt.age).Unix()))
		writeState(t, w, "errors", tt.logged+"\n")
		p := newUserProbe(w)
		p.state = userState{Known: []knownUser{{Name: "anna"}}, StateDir: w.StateDir}

		if got, err := p.run(t.Context()); got != api.UsersFailed {
			t.Errorf("%s: got %q, %v; want UsersFailed", name, got, err)
		}
	}
}
