//go:build e2e

package e2e

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"mailraft/internal/fixedport"
)

var dovecot24Tree = flag.String("dovecot24", "", "`directory` with a Debian 13 whose Dovecot 2.4 replaces the Dovecot of this host")

// All users of a shippedDovecot share one password, including the master user,
// who can log in as any of them.
const (
	dovecotMaster   = "mailraft"
	dovecotPassword = "secret"
)

// shippedDovecot is a private Dovecot instance configured for failover by
// "mailraft dovecot setup".
type shippedDovecot struct {
	hostEnv []string // extra environment for "host serve"

	t       *testing.T
	ctx     context.Context
	dir     string
	lmtp    string
	imap    string
	pop3    string
	doveadm string
	cmd     *exec.Cmd
	host    *exec.Cmd // "mailraft host serve"; nil until set up as part of a pair
}

// dovecotSite holds the configuration choices an administrator would make.
type dovecotSite struct {
	relay       string // receives vacation replies and redirects
	format      string // defaults to maildir
	hasOwnIndex bool   // indexes are on a separate disk
	userdb      string // defaults to the "users" file
	settings    string // extra lines for dovecot.conf
}

// freePortPair returns a free address for doveadm, and reserves the following
// port for the SSH link.
func freePortPair(t *testing.T) string {
	t.Helper()
	addr, err := fixedport.AddrOfRange(2)
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

// byVersion picks the settings for the Dovecot version under test.
func byVersion(for23, for24 string) string {
	if *dovecot24Tree != "" {
		return for24
	}
	return for23
}

// startShippedDovecot starts a Dovecot with no users and runs the setup.
func startShippedDovecot(ctx context.Context, t *testing.T, site dovecotSite) *shippedDovecot {
	t.Helper()
	d := startUnprepared(ctx, t, site)

	users := filepath.Join(d.dir, "users")
	writeText(t, users, "first::65534:65534::/nonexistent::\n", 0o644) // the setup needs a list of users
	d.mustSetUp()
	writeText(t, users, "", 0o644)
	return d
}

// startUnprepared starts a Dovecot with no users, without running the setup.
func startUnprepared(ctx context.Context, t *testing.T, site dovecotSite) *shippedDovecot {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("mailbox replication requires root")
	}
	dir, err := os.MkdirTemp("", "dovecot-") // short, because it will contain Unix sockets
	if err != nil {
		t.Fatal(err)
	}
	d := &shippedDovecot{t: t, ctx: ctx, dir: dir, lmtp: freePort(t), imap: freePort(t), pop3: freePort(t), doveadm: freePortPair(t)}
	t.Cleanup(d.cleanUp)
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	text := byVersion(siteSettings+siteSettings23, siteSettings24+siteSettings)
	text += cmp.Or(site.userdb, byVersion(userdb23, userdb24)) + site.settings
	index := ""
	if site.hasOwnIndex {
		index = byVersion(":INDEX=DIR/mail/.index/%u", "mail_index_path = DIR/mail/.index/%{user}")
	}
	text = strings.ReplaceAll(text, "OWNINDEX", index)
	fill := strings.NewReplacer("DIR", dir, "IMAP", portOfAddress(d.imap), "POP3", portOfAddress(d.pop3),
		"RELAY", cmp.Or(site.relay, "127.0.0.1:1"), "FORMAT", cmp.Or(site.format, "maildir"))
	writeText(t, d.config(), fill.Replace(text), 0o644)
	writeText(t, filepath.Join(dir, "users"), "", 0o644)
	writeText(t, filepath.Join(dir, "password.conf"), "doveadm_password = "+pairSecret+"\n", 0o600)
	writeText(t, filepath.Join(dir, "masters"), dovecotMaster+":{PLAIN}"+dovecotPassword+"\n", 0o644)
	d.launch()
	d.awaitPort(d.imap)
	return d
}

// setUp configures the server as part of a pair and returns the command's output.
func (d *shippedDovecot) setUp() (string, error) { return d.setUpWithConfirm("public") }

func (d *shippedDovecot) setUpWithConfirm(consent string) (string, error) {
	out, err := d.command(exe, "dovecot", "setup", "--dovecot-config", d.config(), "--confirm", consent,
		"--lmtp-port", portOfAddress(d.lmtp), "--doveadm-port", portOfAddress(d.doveadm)).CombinedOutput()
	if err == nil && d.host == nil {
		d.serveHost()
	}
	return string(out), err
}

// mustSetUp runs the setup and waits for Dovecot to listen on the pair's ports.
func (d *shippedDovecot) mustSetUp() {
	d.t.Helper()
	if out, err := d.setUp(); err != nil {
		d.t.Fatalf("dovecot setup: %v\n%s", err, out)
	}
	d.awaitPort(d.lmtp)
	d.awaitPort(d.doveadm)
}

func (d *shippedDovecot) config() string { return filepath.Join(d.dir, "dovecot.conf") }

func (d *shippedDovecot) home(user string) string { return filepath.Join(d.dir, "mail", user) }

// addSettings appends lines to the administrator's settings and restarts Dovecot.
func (d *shippedDovecot) addSettings(lines string) {
	d.t.Helper()
	text, err := os.ReadFile(d.config())
	if err != nil {
		d.t.Fatal(err)
	}
	writeText(d.t, d.config(), strings.Replace(string(text), "!include_try mailraft/", lines+"!include_try mailraft/", 1), 0o644)
	d.kill()
	d.restart()
}

// indexDir returns a user's index directory on sites that keep indexes on a
// separate disk.
func (d *shippedDovecot) indexDir(user string) string {
	return filepath.Join(d.dir, "mail", ".index", user)
}

// loseFile simulates data loss by deleting the user's message files with the
// given subject, except in Expunged. It returns the number deleted.
func (d *shippedDovecot) loseFile(user, subject string) (count int) {
	_ = filepath.WalkDir(filepath.Join(d.home(user), "Maildir"), func(path string, e fs.DirEntry, _ error) error {
		text, _ := os.ReadFile(path)
		isMail := e != nil && !strings.HasPrefix(e.Name(), "dovecot") && !strings.Contains(path, ".Expunged")
		if isMail && regexp.MustCompile(`(?m)^Subject: `+subject+`\r?$`).Match(text) && os.Remove(path) == nil {
			count++
		}
		return nil
	})
	return count
}

// addUsers creates users with the given Sieve scripts, which may be empty. It
// doesn't create their mailboxes.
func (d *shippedDovecot) addUsers(rules map[string]string) {
	d.t.Helper()
	file := filepath.Join(d.dir, "users")
	list, err := os.ReadFile(file)
	if err != nil {
		d.t.Fatal(err)
	}
	last := ""
	for user, rule := range rules {
		home := d.home(user)
		if err := os.MkdirAll(filepath.Join(home, "sieve"), 0o755); err != nil {
			d.t.Fatal(err)
		}
		if rule != "" {
			writeText(d.t, filepath.Join(home, "sieve", "rules.sieve"), rule+"\n", 0o644)
			if err := os.Symlink("sieve/rules.sieve", filepath.Join(home, ".dovecot.sieve")); err != nil {
				d.t.Fatal(err)
			}
		}
		list = fmt.Appendf(list, "%s:{PLAIN}%s:65534:65534::%s::\n", user, dovecotPassword, home)
		last = user
	}
	runCommand(d.t, "chown", "-hR", "65534:65534", filepath.Join(d.dir, "mail"))
	writeText(d.t, file+".new", string(list), 0o644)
	if err := os.Rename(file+".new", file); err != nil {
		d.t.Fatal(err)
	}
	d.await("Dovecot knows "+last, func() error { return d.command("doveadm", "-c", d.config(), "user", last).Run() })
}

// command returns a command that runs on this Dovecot's host. For Dovecot 2.4,
// that's a separate file system tree that shares the temporary directory. Its
// mounts last only as long as the command.
func (d *shippedDovecot) command(words ...string) *exec.Cmd {
	if *dovecot24Tree != "" {
		const enter = `for dir in /dev /proc "$1"; do mkdir -p "$0$dir"; mount --rbind "$dir" "$0$dir"; done; shift; exec chroot "$0" "$@"`
		words = append([]string{"unshare", "--mount", "sh", "-ec", enter, *dovecot24Tree, os.TempDir()}, words...)
	}
	cmd := exec.CommandContext(d.ctx, words[0], words[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

// run runs a command on this Dovecot's host and returns its output.
func (d *shippedDovecot) run(words ...string) string {
	d.t.Helper()
	out, err := d.command(words...).CombinedOutput()
	if err != nil {
		d.t.Fatalf("%s: %v\n%s", strings.Join(words, " "), err, out)
	}
	return string(out)
}

func (d *shippedDovecot) launch() {
	d.t.Helper()

	// If Dovecot is killed during startup, it can leave this lock behind. The next
	// instance then opens its ports, but doesn't respond for ten seconds.
	_ = os.Remove(filepath.Join(d.dir, "run", "instances.lock"))

	d.cmd = d.command("dovecot", "-F", "-c", d.config())
	d.cmd.Stderr = os.Stderr
	if err := d.cmd.Start(); err != nil {
		d.t.Fatal(err)
	}
	if d.host != nil {
		d.serveHost()
	}
}

// serveHost starts the host service in Dovecot's process group, so that they
// die together as they would if the host crashed.
func (d *shippedDovecot) serveHost() {
	d.t.Helper()
	d.host = d.command(exe, "host", "serve", "--dovecot-config", d.config())
	d.host.Env = append(os.Environ(), d.hostEnv...)
	d.host.SysProcAttr.Pgid = d.cmd.Process.Pid
	if err := d.host.Start(); err != nil {
		d.t.Fatal(err)
	}

	addr := netip.MustParseAddrPort(d.doveadm)
	d.awaitPort(netip.AddrPortFrom(addr.Addr(), addr.Port()+1).String())
}

// kill kills Dovecot, the host service and their children.
func (d *shippedDovecot) kill() {
	_ = d.cmd.Cancel() // fails if it has already exited
	_ = d.cmd.Wait()
	if d.host != nil {
		_ = d.host.Wait()
	}
}

// restart starts Dovecot again after kill. Dovecot ignores lock files owned by
// dead processes, but if a process died before writing its PID, Dovecot waits
// until the file is two minutes old. restart removes those files to avoid the
// wait.
func (d *shippedDovecot) restart() {
	d.t.Helper()
	runCommand(d.t, "find", filepath.Join(d.dir, "mail"), "-ignore_readdir_race", "-name", "dovecot-uidlist.lock", "-empty", "-delete")
	d.awaitClosedPort(d.lmtp)
	d.launch()
	d.awaitPort(d.lmtp)
}

// awaitClosedPort waits up to ten seconds for a killed Dovecot's children to
// exit. Until they do, the port accepts and resets connections, which could be
// mistaken for the next Dovecot having started.
func (d *shippedDovecot) awaitClosedPort(addr string) {
	for range 100 {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			return
		}
		c.Close()
		time.Sleep(100 * time.Millisecond)
	}
}

func (d *shippedDovecot) awaitPort(addr string) {
	d.t.Helper()
	d.await("Dovecot listens on "+addr, func() error {
		c, err := net.Dial("tcp", addr)
		if err == nil {
			c.Close()
		}
		return err
	})
}

// await retries f until it returns nil, and fails the test if it times out first.
func (d *shippedDovecot) await(what string, f func() error) {
	d.t.Helper()
	for err := f(); err != nil; err = f() {
		select {
		case <-d.ctx.Done():
			d.t.Fatalf("%s: %v", what, err)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// cleanUp stops Dovecot and removes its files. If the test failed, it keeps the
// files and prints Dovecot's latest errors.
func (d *shippedDovecot) cleanUp() {
	if d.cmd != nil && d.cmd.ProcessState == nil {
		d.kill()
	}
	if d.t.Failed() {
		log, _ := os.ReadFile(filepath.Join(d.dir, "errors.log"))
		d.t.Logf("Dovecot errors in %s:\n%s", d.dir, bytes.TrimSpace(log[max(0, len(log)-4000):]))
		return
	}
	os.RemoveAll(d.dir)
}

// syncService is a running "mailraft dovecot sync".
type syncService struct {
	cmd *exec.Cmd
	log string
}

// startService runs the replication service until the test ends. A round starts
// every second unless command overrides the interval.
func (d *shippedDovecot) startService(command []string) *syncService {
	d.t.Helper()
	s := &syncService{log: filepath.Join(d.t.TempDir(), "log")}
	log, err := os.Create(s.log)
	if err != nil {
		d.t.Fatal(err)
	}
	defer log.Close()
	if !slices.Contains(command, "--interval") {
		command = slices.Concat(command, []string{"--interval", "1s"})
	}
	s.cmd = d.command(command...)
	s.cmd.Stdout, s.cmd.Stderr = log, log
	if err := s.cmd.Start(); err != nil {
		d.t.Fatal(err)
	}
	d.t.Cleanup(func() {
		s.kill()
		if text := s.readLog(); d.t.Failed() {
			d.t.Logf("service warnings:\n%s", strings.Join(lastOf(warningLine.FindAllString(text, -1), 12), "\n"))
		}
	})
	return s
}

func lastOf(lines []string, count int) []string { return lines[max(0, len(lines)-count):] }

// kill kills the service and the commands it started on this host.
func (s *syncService) kill() {
	if s.cmd.ProcessState == nil {
		_ = s.cmd.Cancel()
		_ = s.cmd.Wait()
	}
}

var warningLine = regexp.MustCompile(`.*\[WARN\].*(\n .*)*`)

func (s *syncService) readLog() string {
	text, _ := os.ReadFile(s.log)
	return string(text)
}

func portOfAddress(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return port
}

// siteSettings is an ordinary site's configuration. Only the master user is
// specific to mailraft.
const siteSettings = `
listen = 127.0.0.1
base_dir = DIR/run
state_dir = DIR/run
log_path = DIR/errors.log
info_log_path = DIR/info.log
protocols = imap pop3
ssl = no
default_internal_user = nobody
default_internal_group = nogroup
default_login_user = nobody
mail_fsync = never
pop3_no_flag_updates = yes
auth_master_user_separator = *
postmaster_address = postmaster@example.org
submission_host = RELAY
!include_try DIR/password.conf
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
service pop3-login {
  chroot =
  inet_listener pop3 {
    port = POP3
  }
}
`

const siteSettings23 = `
mail_location = FORMAT:~/MaildirOWNINDEX
passdb {
  driver = passwd-file
  master = yes
  args = DIR/masters
}
passdb {
  driver = passwd-file
  args = DIR/users
}
`

const userdb23 = `
userdb {
  driver = passwd-file
  args = DIR/users
}
`

const userdb24 = `
userdb passwd-file {
  passwd_file_path = DIR/users
}
`

const siteSettings24 = `dovecot_config_version = 2.4.0
dovecot_storage_version = 2.4.0
mail_driver = FORMAT
mail_path = ~/Maildir
OWNINDEX
passdb masters {
  driver = passwd-file
  master = yes
  passwd_file_path = DIR/masters
}
passdb passwd-file {
  passwd_file_path = DIR/users
}
sieve_script personal {
  path = ~/sieve
  active_path = ~/.dovecot.sieve
}
`
