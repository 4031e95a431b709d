package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"mailraft/internal/files"
	"mailraft/internal/phrase"
	"mailraft/internal/program"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

// This file helps commands work alongside the systemd service. Administrators
// run commands as root, but the service has its own user, so anything that
// writes to the data directory must do so as the directory's owner.

// configFlag returns the --config flag. Each command needs its own instance,
// because package cli modifies the flag's default when $MAILRAFT_CONFIG is set.
func configFlag() *cli.StringFlag {
	return &cli.StringFlag{
		Name:      "config",
		Value:     config.DefaultPath,
		Category:  flagsMember,
		TakesFile: true,
		EnvVars:   []string{"MAILRAFT_CONFIG"},
		Usage:     "member configuration `FILE`; can also be set with $MAILRAFT_CONFIG",
	}
}

// configPath returns the value of --config, or the default path if the command
// doesn't have that flag.
func (s *session) configPath() string { return cmp.Or(s.String("config"), config.DefaultPath) }

// withMemberConfig returns an action for an offline command that takes no
// arguments and works directly on the local member's files. The action loads
// the configuration and calls run as the data directory's owner.
func withMemberConfig(run func(*session, config.Config) error) cli.ActionFunc {
	return sessionAction(noArguments, func(s *session) error {
		cfg, err := config.Load(s.configPath())
		if err != nil {
			return configurationError(err)
		}
		if err := dropPrivileges(cfg.Dir); err != nil {
			return err
		}
		return run(s, cfg)
	})
}

// dropPrivileges permanently switches from root to dir's owner, since the
// service couldn't use files created by root. It does nothing if we aren't
// root, dir doesn't exist, or root owns it.
func dropPrivileges(dir string) error {
	owner, err := ownerCredential(dir)
	if err != nil || owner == nil {
		return err
	}
	groups := make([]int, len(owner.Groups))
	for i, g := range owner.Groups {
		groups[i] = int(g)
	}
	err = errors.Join(os.Setenv("SUDO_USER", currentUser()), // keep attributing changes to the invoking user
		syscall.Setgroups(groups), syscall.Setgid(int(owner.Gid)), syscall.Setuid(int(owner.Uid)))
	if err != nil {
		return fmt.Errorf("switch to the owner of %s: %w", dir, err)
	}
	return nil
}

// ownerCredential returns the user and groups to switch to before writing to
// dir. It returns nil if we aren't root, dir doesn't exist, or root owns it.
func ownerCredential(dir string) (*syscall.Credential, error) {
	info, err := os.Stat(dir)
	if os.Geteuid() != 0 || errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	owner := info.Sys().(*syscall.Stat_t)
	if owner.Uid == 0 {
		return nil, nil
	}

	c := &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}
	u, err := user.LookupId(fmt.Sprint(owner.Uid))
	if err != nil {
		return c, nil // in a container, the UID may not have a passwd entry
	}
	groups, _ := u.GroupIds() // may be needed to read a TLS private key
	for _, text := range groups {
		if id, err := strconv.ParseUint(text, 10, 32); err == nil {
			c.Groups = append(c.Groups, uint32(id))
		}
	}
	return c, nil
}

// hasService reports whether there's a systemd unit that runs the member with
// the selected configuration file.
func (s *session) hasService() bool {
	return s.configPath() == config.DefaultPath && program.HasUnit(config.ServiceName)
}

// startCommand returns the shell command that starts the member with the
// selected configuration file.
func (s *session) startCommand() string {
	if s.hasService() {
		return "systemctl enable --now " + config.ServiceName
	}
	return phrase.ShellCommand("mailraft serve --config", s.configPath())
}

// isServiceRunning reports whether the systemd service is running or starting.
func isServiceRunning() bool {
	state := serviceState()
	return state == "active" || state == "activating"
}

// serviceState returns the systemd service's state, or "" if it's unknown. A
// service that keeps crashing at startup is "activating".
func serviceState() string {
	state, _ := exec.Command("systemctl", "is-active", config.ServiceName).Output() // the exit status is nonzero unless it's active
	return strings.TrimSpace(string(state))
}

// prepareDataDir creates dir if necessary and makes the service user its owner,
// since a newly mounted disk belongs to root. It does nothing unless we're root
// and the member runs under systemd. It also leaves dir alone if it already
// belongs to a member, which CheckNoIdentity reports as an error.
func (s *session) prepareDataDir(dir string) error {
	setsUpService := os.Geteuid() == 0 && s.hasService()
	if !setsUpService || datadir.CheckNoIdentity(dir) != nil {
		return nil
	}

	name, err := program.Run(s.ctx, "" /* input */, "systemctl", "show", "--property=User", "--value", config.ServiceName)
	if err != nil {
		return fmt.Errorf("look up service user: %w", err)
	}
	u, err := user.Lookup(strings.TrimSpace(name))
	if err != nil {
		return fmt.Errorf("look up service user: %w", err)
	}

	uid, err1 := strconv.Atoi(u.Uid)
	gid, err2 := strconv.Atoi(u.Gid)
	if err := errors.Join(err1, err2, makeParents(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return fmt.Errorf("create data directory: %w", err)
	}
	if err := files.ChownDir(dir, uid, gid); err != nil {
		return fmt.Errorf(`%w; check where %s leads, then run "chown %s: %[2]s"`, err, dir, u.Username)
	}

	writable, err := program.Run(s.ctx, "" /* input */, "systemctl", "show", "--property=ReadWritePaths", "--value", config.ServiceName)
	if err == nil && !isWritable(dir, writable) {
		s.printWarnings(fmt.Sprintf(`the service may not be allowed to write to %s; if it fails to start, run "systemctl edit %s" `+
			`and add the lines "[Service]" and "ReadWritePaths=%[1]s"`, dir, config.ServiceName))
	}
	return nil
}

// makeParents creates dir's missing parent directories. They belong to root, so
// they must be public whatever the umask is, or the service couldn't reach dir.
func makeParents(dir string) error {
	parent := path.Dir(path.Clean(dir))
	if _, err := os.Stat(parent); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeParents(parent); err != nil {
		return err
	}
	return files.MakePublicDir(parent)
}

// isWritable reports whether a unit with the given ReadWritePaths setting can
// write to dir. It assumes that a unit without that setting isn't sandboxed.
func isWritable(dir, readWritePaths string) bool {
	paths := strings.Fields(readWritePaths)
	return len(paths) == 0 || slices.ContainsFunc(paths, func(p string) bool {
		return strings.HasPrefix(dir+"/", path.Clean(strings.TrimLeft(p, "-+"))+"/")
	})
}

// listeningProcess captures the process name and PID in the output of ss(8),
// such as users:(("master",pid=812,fd=13)).
var listeningProcess = regexp.MustCompile(`\("([^"]+)",pid=(\d+)`)

// detectListener returns the name of the systemd service or, failing that, the
// program that is listening on addr's TCP port. It returns "" if it can't tell.
func detectListener(addr string) (name string, isService bool) {
	_, port, _ := net.SplitHostPort(addr)
	out, _ := exec.Command("ss", "-Hltnp", "sport = :"+port).Output() // best effort; only used in an error message
	m := listeningProcess.FindSubmatch(out)
	if m == nil {
		return "", false
	}
	processName, pid := string(m[1]), string(m[2])
	// A service's cgroup is named after its unit, as in
	// "0::/system.slice/exim4.service".
	cgroup, _ := os.ReadFile("/proc/" + pid + "/cgroup")
	unit, isService := strings.CutSuffix(path.Base(strings.TrimSpace(string(cgroup))), ".service")
	if !isService {
		return processName, false
	}
	name, _, _ = strings.Cut(unit, "@") // Debian runs Postfix as postfix@-.service
	return name, true
}

// runProgram runs an external program and discards its output.
func (s *session) runProgram(argv ...string) error {
	_, err := program.Run(s.ctx, "" /* input */, argv...)
	return err
}
