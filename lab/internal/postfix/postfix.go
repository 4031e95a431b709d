// Package postfix runs a private Postfix instance on a loopback port. The
// instance has its own configuration, queue and log, so it doesn't affect the
// system's Postfix. Benchmarks use it as a baseline, and end-to-end tests use
// it as a next hop.
package postfix

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"mailraft/internal/fixedport"
)

// ErrUnavailable is returned by Start if Postfix isn't installed or the caller
// isn't root.
var ErrUnavailable = errors.New("no usable Postfix installation")

const daemonDir = "/usr/lib/postfix/sbin"

// Options configures a Postfix instance.
type Options struct {
	Dir      string   // holds all the instance's files; Start makes it accessible to the postfix user
	Main     string   // lines to append to main.cf
	Services string   // lines to append to master.cf
	Wrap     []string // optional wrapper command, for example to throttle Postfix
}

// Postfix is a running Postfix instance.
type Postfix struct {
	Addr string // address of the SMTP listener
	PID  int    // process ID of master(8)
	Dir  string

	cmd    *exec.Cmd
	exited chan struct{}
}

// Start starts a Postfix instance and waits until it accepts connections. ctx
// only limits that wait, so the caller must call Stop when done.
func Start(ctx context.Context, o Options) (*Postfix, error) {
	if os.Geteuid() != 0 {
		return nil, fmt.Errorf("%w: must be started as root", ErrUnavailable)
	}
	if _, err := os.Stat(filepath.Join(daemonDir, "master")); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	addr, err := fixedport.Addr()
	if err != nil {
		return nil, err
	}
	if err := writeConfig(o, addr); err != nil {
		return nil, fmt.Errorf("configure Postfix in %s: %w", o.Dir, err)
	}
	output, err := os.Create(filepath.Join(o.Dir, "output"))
	if err != nil {
		return nil, err
	}
	defer output.Close()
	argv := append(slices.Clone(o.Wrap), filepath.Join(daemonDir, "master"), "-c", filepath.Join(o.Dir, "etc"), "-d")
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env = append(os.Environ(), "MAIL_CONFIG="+filepath.Join(o.Dir, "etc"))
	cmd.Stdout, cmd.Stderr = output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start Postfix: %w", err)
	}
	p := &Postfix{Addr: addr, PID: cmd.Process.Pid, Dir: o.Dir, cmd: cmd, exited: make(chan struct{})}
	go func() { _ = cmd.Wait(); close(p.exited) }()
	return p, p.awaitStart(ctx)
}

func (p *Postfix) awaitStart(ctx context.Context) error {
	for {
		c, err := net.DialTimeout("tcp", p.Addr, time.Second)
		if err == nil {
			c.Close()
			return nil
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-p.exited:
			text, _ := os.ReadFile(filepath.Join(p.Dir, "output"))
			return fmt.Errorf("Postfix exited during startup: %s%s", text, p.Log())
		case <-ctx.Done():
			p.Stop()
			return fmt.Errorf("wait for Postfix: %w", err)
		}
	}
}

// Stop shuts Postfix down and waits for it to exit.
func (p *Postfix) Stop() {
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	<-p.exited
}

// Log returns the current contents of the mail log, or "" if it can't be read.
func (p *Postfix) Log() string {
	text, _ := os.ReadFile(filepath.Join(p.Dir, "log", "mail.log"))
	return string(text)
}

// Version returns the installed Postfix version, or "" if Postfix isn't installed.
func Version() string {
	out, _ := exec.Command("/usr/sbin/postconf", "-dh", "mail_version").Output()
	return strings.TrimSpace(string(out))
}

const mainTemplate = `compatibility_level = 3.6
config_directory = %[1]s/etc
queue_directory = %[1]s/spool
data_directory = %[1]s/data
daemon_directory = ` + daemonDir + `
command_directory = /usr/sbin
maillog_file_prefixes = %[1]s
maillog_file = %[1]s/log/mail.log
inet_interfaces = 127.0.0.1
inet_protocols = ipv4
myhostname = postfix.example.test
smtpd_peername_lookup = no
disable_dns_lookups = yes
alias_maps =
alias_database =
`

const masterTemplate = `%s inet n - n - - smtpd
pickup unix n - n 60 1 pickup
cleanup unix n - n - 0 cleanup
qmgr unix n - n 300 1 qmgr
rewrite unix - - n - - trivial-rewrite
bounce unix - - n - 0 bounce
defer unix - - n - 0 bounce
trace unix - - n - 0 bounce
proxymap unix - - n - - proxymap
anvil unix - - n - 1 anvil
local unix - n n - - local
error unix - - n - - error
retry unix - - n - - error
postlog unix-dgram n - n - 1 postlogd
`

func writeConfig(o Options, addr string) error {
	uid, err := userID(user.Lookup("postfix"))
	if err != nil {
		return err
	}
	// The daemons drop privileges, so they need access to Dir and its parents.
	for p := o.Dir; len(p) > len(os.TempDir()); p = filepath.Dir(p) {
		_ = os.Chmod(p, 0o755)
	}
	for d := range strings.FieldsSeq("etc log data spool spool/pid " +
		"spool/active spool/bounce spool/corrupt spool/defer spool/deferred spool/flush spool/hold spool/incoming " +
		"spool/maildrop spool/private spool/public spool/saved spool/trace") {
		p := filepath.Join(o.Dir, d)
		if err := os.MkdirAll(p, 0o755); err != nil {
			return err
		}
		if d == "data" || strings.Count(d, "/") == 1 && d != "spool/pid" {
			if err := errors.Join(os.Chown(p, uid, 0), os.Chmod(p, 0o700)); err != nil {
				return err
			}
		}
	}
	main := dropOverridden(fmt.Sprintf(mainTemplate, o.Dir) + o.Main)
	master := fmt.Sprintf(masterTemplate, addr) + o.Services
	mainPath := filepath.Join(o.Dir, "etc", "main.cf")
	return errors.Join(os.WriteFile(mainPath, []byte(main), 0o644),
		os.Chtimes(mainPath, time.Time{}, time.Now().Add(-time.Minute)), // Postfix waits several seconds if main.cf was just modified
		os.WriteFile(filepath.Join(o.Dir, "etc", "master.cf"), []byte(master), 0o644))
}

// dropOverridden removes all but the last setting of each parameter from a
// main.cf. Otherwise every daemon logs warnings about the duplicates at
// startup. If those fill postlogd's socket before it starts reading, postlogd
// blocks forever trying to log its own warnings.
func dropOverridden(main string) string {
	settings := settingPattern.FindAllStringSubmatch(main, -1)
	var kept strings.Builder
	for i, setting := range settings {
		if !slices.ContainsFunc(settings[i+1:], func(later []string) bool { return later[1] == setting[1] }) {
			kept.WriteString(setting[0] + "\n")
		}
	}
	return kept.String()
}

// settingPattern matches a main.cf setting, including continuation lines (see
// postconf(5)), and captures the parameter name.
var settingPattern = regexp.MustCompile(`(?m)^([^\s=#]+).*(?:\n+[ \t#].*)*`)

func userID(u *user.User, err error) (int, error) {
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(u.Uid)
}
