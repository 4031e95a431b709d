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
	"strconv"
	"strings"
	"syscall"

	"mailraft/internal/mail"
	"mailraft/internal/program"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

// Administrators run commands as root, but systemd runs the member as a user of its own. This file lets commands work with
// that service: they ask systemd about it, and write to the data directory only as its owner.

// configFlag returns a new flag, because a command changes the default value of its flag if
// $MAILRAFT_CONFIG is set.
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

// configPath returns the value of --config, or the usual file for a command without that flag.
func (s *session) configPath() string { return cmp.Or(s.String("config"), config.DefaultPath) }

// withMemberConfig returns the action of a command without arguments that works on the files of the member on this
// host, and needs no running member. The action reads the configuration, and calls run as the owner of the data directory.
func withMemberConfig(run func(*session, config.Config) error) cli.ActionFunc {
	return expect(noArguments, func(s *session) error {
		cfg, err := config.Load(s.configPath())
		if err != nil {
			return configurationError(err)
		}
		if err := useRightsOfOwner(cfg.Dir); err != nil {
			return err
		}
		return run(s, cfg)
	})
}

// useRightsOfOwner gives up the rights of root and continues as the owner of a directory,
// because the service could not use files that belong to root.
func useRightsOfOwner(dir string) error {
	owner, err := findOwner(dir)
	if err != nil || owner == nil {
		return err
	}
	groups := make([]int, len(owner.Groups))
	for i, g := range owner.Groups {
		groups[i] = int(g)
	}
	err = errors.Join(os.Setenv("SUDO_USER", currentUser()), // for the record of changes
		syscall.Setgroups(groups), syscall.Setgid(int(owner.Gid)), syscall.Setuid(int(owner.Uid)))
	if err != nil {
		return fmt.Errorf("switch to the owner of %s: %w", dir, err)
	}
	return nil
}

// findOwner returns the rights of the owner of a directory. It returns nil if this process
// already has them, or if the directory does not exist.
func findOwner(dir string) (*syscall.Credential, error) {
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
		return c, nil // in a container, the user may have no name
	}
	groups, _ := u.GroupIds() // one of them may be allowed to read the key of a certificate
	for _, text := range groups {
		if id, err := strconv.ParseUint(text, 10, 32); err == nil {
			c.Groups = append(c.Groups, uint32(id))
		}
	}
	return c, nil
}

// hasService reports whether systemd runs the member with the configuration of --config.
func (s *session) hasService() bool {
	return s.configPath() == config.DefaultPath && program.HasUnit(config.ServiceName)
}

// startCommand returns the command that starts the member with the configuration of --config.
func (s *session) startCommand() string {
	if s.hasService() {
		return "systemctl enable --now " + config.ServiceName
	}
	return mail.ShellCommand("mailraft serve --config", s.configPath())
}

// isServiceRunning reports whether systemd has started the service, or tries to.
func isServiceRunning() bool {
	state, _ := exec.Command("systemctl", "is-active", config.ServiceName).Output() // fails in other states
	return strings.HasPrefix(string(state), "activ")                                // active or activating
}

// prepareDataDir creates the data directory of the service if it is missing, and gives it to the
// user of the service if it contains no member yet, because a new disk belongs to root.
func (s *session) prepareDataDir(dir string) error {
	setsUpService := os.Geteuid() == 0 && s.hasService()
	if !setsUpService || datadir.CheckUnused(dir) != nil {
		return nil
	}

	name, err := program.Run(s.ctx, "", "systemctl", "show", "--property=User", "--value", config.ServiceName)
	if err != nil {
		return fmt.Errorf("look up service user: %w", err)
	}
	u, err := user.Lookup(strings.TrimSpace(name))
	if err != nil {
		return fmt.Errorf("look up service user: %w", err)
	}

	uid, err1 := strconv.Atoi(u.Uid)
	gid, err2 := strconv.Atoi(u.Gid)
	if err := errors.Join(err1, err2, os.MkdirAll(dir, 0o700), os.Chown(dir, uid, gid)); err != nil {
		return fmt.Errorf("create data directory: %w", err)
	}
	return nil
}

// listeningProcess matches the name and the PID of a process in the output of ss(8).
var listeningProcess = regexp.MustCompile(`\("([^"]+)",pid=(\d+)`)

// findListener returns the name of the service or the program that listens on a TCP port, or "".
func findListener(addr string) (name string, isService bool) {
	_, port, _ := net.SplitHostPort(addr)
	out, _ := exec.Command("ss", "-Hltnp", "sport = :"+port).Output() // the name is only a help
	m := listeningProcess.FindSubmatch(out)
	if m == nil {
		return "", false
	}
	program, pid := string(m[1]), string(m[2])
	group, _ := os.ReadFile("/proc/" + pid + "/cgroup")
	unit, isService := strings.CutSuffix(path.Base(strings.TrimSpace(string(group))), ".service")
	if !isService {
		return program, false
	}
	name, _, _ = strings.Cut(unit, "@") // Debian runs Postfix as postfix@-.service
	return name, true
}

// runProgram runs another program whose output is not needed.
func (s *session) runProgram(words ...string) error {
	_, err := program.Run(s.ctx, "", words...)
	return err
}
