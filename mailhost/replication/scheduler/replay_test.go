//go:build e2e

package scheduler

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"net"
	"net/textproto"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/fixedport"
	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hosttest"
)

// The model is only useful if it behaves like Dovecot. This file runs the same
// histories against the model and two real Dovecot 2.3 servers, and compares
// each message's folder, UID and flags after every scenario.

var replayCount = flag.Int("replays", 4, "`number` of histories that are replayed with real Dovecots")

func TestRealDovecotsMatchTheModel(t *testing.T) {
	if _, err := exec.LookPath("sievec"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root, and Dovecot with LMTP, IMAP and Sieve")
	}

	hosttest.BuildHook(t)

	for seed, left := *firstHistory, *replayCount; left > 0; seed++ {
		// We can't control the timing on real servers, so the outcome mustn't depend
		// on the time-based deduplication rules.
		want := playOnModel(seed, 0)
		if !slices.Equal(want, playOnModel(seed, 2*time.Second)) {
			continue
		}
		left--

		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			a, b := startRealServer(t), startRealServer(t)
			a.other, b.other = b, a

			h := newHistory(seed, [2]mailServer{a, b})
			if err := h.play(); err != nil {
				t.Errorf("guarantee violated on real Dovecot servers: %v", err)
			}
			if !slices.Equal(h.outcomes, want) {
				t.Errorf("real outcomes:\n%s\nmodel outcomes:\n%s", strings.Join(h.outcomes, "\n"), strings.Join(want, "\n"))
			}
			if t.Failed() {
				t.Log(strings.Join(h.eventLog, "\n"))
			}
		})
	}
}

// playOnModel runs a replayable history against the model and returns the
// outcomes. The clock advances by step between events.
func playOnModel(seed uint64, step time.Duration) []string {
	now := time.Now()
	_, both := newModelServers(func() time.Time { return now })
	h := newHistory(seed, both)
	h.advanceClock = func() { now = now.Add(step) }

	_ = h.play() // TestRandomHistoriesKeepTheGuarantees checks the model itself
	return h.outcomes
}

// realServer is a private Dovecot instance configured by our setup code. It
// implements mailServer.
type realServer struct {
	doveadm.Server
	t                   *testing.T
	other               *realServer
	dir                 string
	imap, lmtp, doveadm string // addresses
}

const realSettings = `
listen = 127.0.0.1
base_dir = DIR/run
state_dir = DIR/run
log_path = DIR/log
protocols = imap
ssl = no
default_internal_user = nobody
default_internal_group = nogroup
default_login_user = nobody
mail_fsync = never
mail_location = maildir:~/Maildir
postmaster_address = postmaster@example.org
doveadm_password = between-the-servers
namespace inbox {
  inbox = yes
}
service anvil {
  chroot =
}
service imap-login {
  chroot =
  inet_listener imap {
    port = IMAP
  }
}
passdb {
  driver = passwd-file
  args = DIR/users
}
userdb {
  driver = passwd-file
  args = DIR/users
}
`

func startRealServer(t *testing.T, extraSettings ...string) *realServer {
	dir, err := os.MkdirTemp("", "dovecot-") // short, because it will contain Unix sockets
	s := &realServer{t: t, dir: dir, Config: filepath.Join(dir, "dovecot.conf")}
	s.must(err)
	t.Cleanup(func() { os.RemoveAll(dir) })

	for _, addr := range []*string{&s.imap, &s.lmtp, &s.doveadm} {
		*addr, err = fixedport.AddrOfRange(2)
		s.must(err)
	}
	settings := strings.NewReplacer("DIR", dir, "IMAP", fmt.Sprint(parsePort(s.imap))).Replace(realSettings + strings.Join(extraSettings, "\n"))
	s.must(os.WriteFile(s.Config, []byte(settings), 0o644))
	s.runShell(`chmod 755 .; install -d -o 65534 mail; echo "` + modelUser + `:{PLAIN}secret:65534:65534::$PWD/mail/home::" >users`)

	setup, err := dovecot.NewSetup(t.Context(), s.Server)
	s.must(err)
	setup.LMTPPort, setup.DoveadmPort = parsePort(s.lmtp), parsePort(s.doveadm)
	plan, err := setup.Plan(t.Context())
	s.must(err)
	s.must(plan.Apply(t.Context()))

	cmd := exec.Command("dovecot", "-F", "-c", s.Config)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	s.must(cmd.Start())
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // fails if it has already exited
		_ = cmd.Wait()
	})

	for range 600 {
		if _, err = s.ListUsers(t.Context()); err == nil || !await.Sleep(t.Context(), 100*time.Millisecond) {
			break
		}
	}
	s.must(err)
	return s
}

func parsePort(addr string) int {
	_, port, _ := net.SplitHostPort(addr)
	number, _ := strconv.Atoi(port) // fixedport has made it
	return number
}

func (s *realServer) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *realServer) runShell(script string) {
	s.t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = s.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		s.t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// Execute doesn't need a tunnel because both servers run on this host.
func (s *realServer) Execute(ctx context.Context, c doveadm.Command) ([]byte, error) {
	if c.UsesTunnel {
		c.Args = append(c.Args, "tcp:"+s.other.doveadm)
	}
	return s.Server.Execute(ctx, c)
}

func (s *realServer) deliver(letter int, stamp mail.Stamp) {
	c, err := textproto.Dial("tcp", s.lmtp)
	s.must(err)
	defer c.Close()

	text := fmt.Sprintf("%sSubject: %d\r\n\r\ntext\r\n.", stamp.Field(), letter)
	_, _, err = c.ReadResponse(220)
	for _, line := range []string{"LHLO test", "MAIL FROM:<>", "RCPT TO:<" + modelUser + ">", "DATA", text} {
		s.must(cmp.Or(err, c.PrintfLine("%s", line)))
		_, _, err = c.ReadResponse(0)
	}
	s.must(err)
}

// runIMAP runs commands in a single session. Every command except CREATE must succeed.
func (s *realServer) runIMAP(commands ...string) {
	c, err := textproto.Dial("tcp", s.imap)
	s.must(err)
	defer c.Close()

	for _, command := range slices.Concat([]string{"LOGIN " + modelUser + " secret"}, commands, []string{"LOGOUT"}) {
		line, err := "", c.PrintfLine("x %s", command)
		for err == nil && !strings.HasPrefix(line, "x ") {
			line, err = c.ReadLine()
		}
		if !strings.HasPrefix(line, "x OK") && !strings.HasPrefix(command, "CREATE") {
			s.t.Fatalf("%s: %s %v", command, line, err)
		}
	}
}

func (s *realServer) logIn() { s.runIMAP() }

func (s *realServer) act(a action) {
	open, create := "SELECT "+a.folder, "CREATE "+a.target
	switch a.kind {
	case writes:
		text := fmt.Sprintf("Subject: %d\r\n\r\ntext\r\n", a.letter)
		s.runIMAP(create, fmt.Sprintf("APPEND %s {%d+}\r\n%s", a.target, len(text), text))
	case marksRead:
		s.runIMAP(open, fmt.Sprintf(`UID STORE %d +FLAGS \Seen`, a.uid))
	case moves:
		s.runIMAP(create, open, fmt.Sprintf("UID MOVE %d %s", a.uid, a.target))
	case deletes:
		s.runIMAP(open, fmt.Sprintf(`UID STORE %d +FLAGS \Deleted`, a.uid), "CLOSE")
	case deletesFolder:
		s.runIMAP("DELETE " + a.folder)
	}
}

// loseFile deletes a message file and makes Dovecot notice immediately, as the
// model does.
func (s *realServer) loseFile(m listedMessage) {
	dir := strings.TrimSuffix("mail/home/Maildir/."+m.Folder, "/.INBOX")
	s.runShell(fmt.Sprintf(`rm "$(grep -rlE '^Subject: %d\s*$' %s/new %[2]s/cur | head -n 1)"; touch %[2]s/cur`, m.Letter, dir))
}

func (s *realServer) loseVolume()      { s.runShell("rm -rf mail/home") }
func (s *realServer) takeSnapshot()    { s.runShell("rm -rf snapshot; cp -a mail snapshot") }
func (s *realServer) restoreSnapshot() { s.runShell("rm -rf mail; cp -a snapshot mail") }
