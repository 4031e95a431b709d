package main

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/mailhost/install"
	"mailraft/mailhost/postfix"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

// This file has the steps that "boundary init" and "boundary join" share: complete the configuration file, check the
// ports, create the member's data as the right user, and start the service. The user can repeat an interrupted command.

const setupDescription = "The command detects this host's name and address and saves them in the configuration file. On a systemd host, run it as root: it also starts the service, which listens on the cluster port and (except on a witness) the SMTP port. If the command is interrupted, run it again."

func setupFlags() []cli.Flag {
	return []cli.Flag{
		configFlag(),
		stringFlag("address", "IP `ADDRESS` for cluster traffic, with an optional port; required in scripts if the host has several"),
		stringFlag("hostname",
			"fully qualified host `NAME` for SMTP, such as mx1.example.org; required in scripts if the system hostname has no domain"),
		stringFlag("smtp-listen", "`HOST:PORT` to listen on for SMTP, if another mail server uses port 25"),
	}
}

// setup makes this host the first or another member of a boundary.
type setup struct {
	*session
	install.MemberOptions
	cfg      config.Config
	service  bool // systemd runs the member, and this process can start it
	isMember bool // an interrupted command has created the member already
	// token reads the token of "boundary join" when it is first needed. It is nil for "boundary init".
	token func() (string, error)
}

func newSetup(s *session) *setup {
	o := install.MemberOptions{Address: s.String("address"), Hostname: s.String("hostname"), SMTPListen: s.String("smtp-listen")}
	return &setup{session: s, MemberOptions: o}
}

// prepare completes the configuration file. Before that, it checks everything that could
// prevent the start of the service.
func (s *setup) prepare() error {
	draft, err := config.LoadDraft(s.configPath())
	if errors.Is(err, os.ErrNotExist) {
		err = fmt.Errorf("%w\nInstall the package, or create a file containing dir = \"/PATH/FOR/DATA\" and pass it with --config", err)
	}
	if err != nil {
		return configurationError(err)
	}
	s.service = os.Geteuid() == 0 && s.hasService()

	if err := s.describeHost(draft); err != nil {
		return err
	}
	if s.cfg, err = draft.Complete(); err != nil {
		return configurationError(err)
	}

	if s.service {
		if err := s.checkHost(); err != nil {
			return err
		}
	}

	return draft.Save()
}

// isWitness reports whether the token is for a witness, which needs neither a port nor a host name for mail.
// Errors of the token are reported when it is used.
func (s *setup) isWitness() bool {
	if s.token == nil {
		return false
	}
	text, _ := s.token()
	return boundary.IsWitnessToken(text)
}

// checkHost returns an error if the data directory has the data of another member, or if another
// program uses a port.
func (s *setup) checkHost() error {
	isRunning := isServiceRunning()
	if err := datadir.CheckUnused(s.cfg.Dir); err != nil {
		// An interrupted command has left a member that is running already, or that was never started.
		id, readErr := datadir.ReadIdentity(s.cfg.Dir)
		wasNeverStarted := readErr == nil && id.Starts == 0
		s.isMember = isRunning || wasNeverStarted
		if !s.isMember {
			return fmt.Errorf("%w\nTo start it: %s", err, s.startCommand())
		}
	}
	if isRunning {
		return nil
	}
	return s.checkPorts()
}

func (s *setup) checkPorts() error {
	for _, addr := range s.cfg.SMTP.Addresses() {
		switch err := checkPort(addr); {
		case err == nil || s.isWitness():
		case errors.Is(err, syscall.EADDRINUSE):
			return s.explainMailServer(addr)
		default:
			return err
		}
	}
	return checkPort(s.cfg.Cluster.Listen)
}

func checkPort(addr string) error {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	return l.Close()
}

// explainMailServer returns an error with the two ways to continue if another mail server, such as
// Postfix or Exim, uses a port of the configuration.
func (s *setup) explainMailServer(addr string) error {
	host, _, _ := net.SplitHostPort(s.cfg.Cluster.Listen)
	free := net.JoinHostPort(host, "25") // the other server may use only the loopback interface
	if checkPort(free) != nil {
		free = net.JoinHostPort(host, "2525")
	}
	name, isUnit := findListener(addr)
	stop := "stop it"
	if name == "postfix" { // a stopped Postfix would keep the mail of cron and of Dovecot's rules for ever
		stop = postfix.FreePortsCommand
	} else if isUnit {
		stop = mail.ShellCommand("systemctl disable --now", name) + ", and provide another sendmail command for cron and Dovecot"
	}
	return fmt.Errorf(`%s is already listening on %s. No changes made. Do one of the following, then run the command again:
- To receive mail with mailraft instead: %s
- To keep both: add --smtp-listen %s`, cmp.Or(name, "another program"), addr, stop, free)
}

// createMember runs create as the owner of the data directory, so that the service can use the new files. If root runs
// the command and another user owns the directory, a child process runs "mailraft boundary" with args and input instead.
// This process must stay root, because it starts the service afterwards.
func (s *setup) createMember(args []string, input string, create func() error) error {
	if s.isMember {
		return nil
	}

	if err := s.prepareDataDir(s.cfg.Dir); err != nil {
		return err
	}
	owner, err := findOwner(s.cfg.Dir)
	if err != nil {
		return err
	}
	if owner == nil {
		return create()
	}

	exe, err := os.Executable()
	if err != nil {
		return err
	}
	args = slices.Concat([]string{"boundary"}, args, []string{"--config", s.configPath()})
	cmd := exec.CommandContext(s.ctx, exe, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: owner}
	cmd.Stdin = strings.NewReader(input)
	cmd.Stderr = s.App.ErrWriter
	if !s.service {
		cmd.Stdout = s.out
	}

	err = cmd.Run()
	if failed, ok := errors.AsType[*exec.ExitError](err); ok && failed.Exited() {
		return exit{code: failed.ExitCode()} // the child has printed the reason
	}
	return err
}

var errInterrupted = errors.New("interrupted; run the command again")

// startTime is how long the service may need until it answers.
const startTime = time.Minute

// startService starts the service now and after each boot, connects to it, and waits until the member is a voter.
func (s *setup) startService() (st api.Status, err error) {
	err = s.runProgram("systemctl", "enable", "--quiet", config.ServiceName)
	if err == nil {
		err = s.runProgram("systemctl", "start", "--no-block", config.ServiceName)
	}
	if s.ctx.Err() != nil {
		return st, errInterrupted
	}
	if err != nil {
		return st, fmt.Errorf("start service: %w", err)
	}

	s.client = api.NewClient(s.cfg.Socket)
	for end := time.Now().Add(startTime); time.Now().Before(end); {
		if st, err = s.getStatus(); err == nil {
			quorum, voter := findCheck(st, api.CheckQuorum), findCheck(st, api.CheckVoter)
			if quorum.OK && voter.OK {
				return st, nil
			}
			err = errors.New(cmp.Or(quorum.Reason, voter.Reason))
		}
		if !await.Sleep(s.ctx, 200*time.Millisecond) {
			return st, errInterrupted
		}
	}
	return st, fmt.Errorf("the service started but is not ready: %w\nsee: journalctl -u %s", err, config.ServiceName)
}

// findCheck returns a check of the status. If the status lacks the check, the result is not OK.
func findCheck(st api.Status, name api.CheckName) api.Check {
	for _, c := range st.Checks {
		if c.Name == name {
			return c
		}
	}
	return api.Check{}
}

// printMembership prints which ports are open now.
func (s *setup) printMembership(st api.Status) {
	isOwnWitness := func(m api.MemberInfo) bool { return m.Name == s.cfg.Name && m.Witness }
	if slices.ContainsFunc(st.Members, isOwnWitness) {
		s.printf("%s is the witness of cluster %s, and its service is running.\n"+
			"Listening on %s for cluster traffic. No SMTP port is open.\n\n", s.cfg.Name, st.Boundary.Name, s.cfg.Cluster.Advertise)
		return
	}
	smtp := s.cfg.SMTP.MX()
	if host, port, _ := net.SplitHostPort(smtp); host == "" {
		smtp = "port " + port
	}
	s.printf("%s is a member of cluster %s, and its service is running.\nListening on %s for SMTP and %s for cluster traffic.\n\n",
		s.cfg.Name, st.Boundary.Name, smtp, s.cfg.Cluster.Advertise)
}

// printNextStep prints the next step in a new boundary.
func (s *setup) printNextStep(st api.Status, peer string) {
	if check := findCheck(st, api.CheckVoters); !check.OK {
		s.printf(
			"The cluster is not accepting mail yet: %s. Run this on the next host:\n\n  %s\n",
			check.Reason, mail.ShellCommand("mailraft boundary join", peer))
	} else if len(st.Databases) == 0 {
		s.printf("The cluster is ready. Next, add your mailbox server:\n\n  mailraft database add DB1 --copy a=lmtp://MAILBOX-SERVER:24\n")
	}
}
