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
	"mailraft/internal/phrase"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

// This file implements the steps shared by "boundary init" and "boundary join":
// completing the configuration file, checking ports, creating the data
// directory as the right user, and starting the service. Both commands keep an
// existing member, so they can be repeated, and resume an interrupted run.

const setupDescription = "The command detects this host's name and address and saves them in the configuration file. On a systemd host, run it as root: it also starts the service, which listens on the cluster port and (except on a witness) the SMTP port. The command is safe to repeat: it keeps an existing member and never restarts it."

func setupFlags() []cli.Flag {
	return []cli.Flag{
		configFlag(),
		stringFlag("address", "IP `ADDRESS` for cluster traffic, with an optional port; required in scripts if the host has several"),
		stringFlag("hostname",
			"fully qualified host `NAME` for SMTP, such as mx1.example.org; required in scripts if the system hostname has no domain"),
		stringFlag("smtp-listen", "`HOST:PORT` to listen on for SMTP, if another mail server uses port 25"),
		outputFlag(outputTable, outputJSON),
	}
}

// memberOptions describes a new member. Empty fields default to the values in
// its configuration file. A missing address or hostname is detected.
type memberOptions struct {
	Address, Hostname, SMTPListen string

	Peer, Token string   // members to join through, separated by commas, and the token; empty for a new cluster
	Parameters  []string // NAME=VALUE parameters for a new cluster
}

// setup holds the state for turning this host into a member of a new or
// existing cluster. Callers run prepareConfig, then ensureMember, and then
// startService if useSystemd is set.
type setup struct {
	*session
	memberOptions
	cfg        config.Config
	id         *datadir.Identity // nil until the member exists
	useSystemd bool              // the member runs under systemd, and we're root
	// memberExists is set if an earlier run created the member, and hasChanged
	// if this one has created or started it, or edited its configuration.
	memberExists, hasChanged bool
	// isForInstaller is set for the "host" commands. They go on to change the
	// cluster, so they need a quorum, and must not revive a member that "host
	// disconnect" left behind.
	isForInstaller bool
	// loadToken returns the join token. The first call may prompt for it, so
	// don't call it until it's needed. It's nil for "boundary init".
	loadToken func() (string, error)
}

func newSetup(s *session) *setup {
	o := memberOptions{Address: s.String("address"), Hostname: s.String("hostname"), SMTPListen: s.String("smtp-listen")}
	return &setup{session: s, memberOptions: o}
}

// setupResult is the JSON output of "boundary init" and "boundary join".
type setupResult struct {
	Changed    bool   `json:"changed"`
	Member     string `json:"member"`
	BoundaryID string `json:"boundary_id"`
	Address    string `json:"address"`
	// The tokens that "boundary init" created for the other hosts, if any.
	MemberToken  string `json:"member_token,omitempty"`
	WitnessToken string `json:"witness_token,omitempty"`
}

func (s *setup) result() setupResult {
	return setupResult{Changed: s.hasChanged, Member: s.id.Name, BoundaryID: s.id.Boundary, Address: s.cfg.Cluster.Advertise}
}

// prepareConfig completes the configuration, stores it in s.cfg and saves it.
// Before saving, it looks for an existing member and calls checkPeers. If we're
// going to start the service, it also checks that the service will be able to
// run.
func (s *setup) prepareConfig(checkPeers func() error) error {
	draft, err := config.LoadDraft(s.configPath())
	if errors.Is(err, os.ErrNotExist) {
		err = fmt.Errorf("%w\nInstall the package, or create a file containing dir = \"/PATH/FOR/DATA\" and pass it with --config", err)
	}
	if err != nil {
		return configurationError(err)
	}
	s.useSystemd = os.Geteuid() == 0 && s.hasService()

	oldAddr := draft.Values.Cluster.Listen
	if err := s.fillHostSettings(draft); err != nil {
		return err
	}
	if s.cfg, err = draft.Complete(); err != nil {
		return configurationError(err)
	}

	if s.id, err = boundary.FindIdentity(s.cfg.Dir); err != nil {
		return err
	}
	s.memberExists = s.id != nil
	s.hasChanged = !s.memberExists || draft.IsEdited()
	if s.memberExists {
		if err := s.id.CheckName(&s.cfg); err != nil {
			return configurationError(err)
		}
	}

	// The "host" commands check for clones themselves, and restart the member.
	isEstablished := s.memberExists && s.id.Starts > 0 && !s.isForInstaller
	if newAddr := draft.Values.Cluster.Listen; isEstablished && newAddr != oldAddr {
		return fmt.Errorf("cannot change cluster.listen to %s: %s belongs to member %s, which has run before. No changes made.\n"+
			"If this host is a clone or should start from scratch, stop the member and move that directory aside. "+
			"To keep the member, edit %s and restart it", newAddr, s.cfg.Dir, s.id.Name, s.configPath())
	}

	if err := checkPeers(); err != nil {
		return err
	}
	// A running member would be using the ports itself.
	if s.useSystemd && !isServiceRunning() {
		s.hasChanged = true
		if err := s.checkHost(); err != nil {
			return err
		}
	}

	if err := draft.Save(); err != nil {
		return err
	}
	if isEstablished && draft.IsEdited() {
		s.printWarnings(s.configPath() + " has been changed; if the member was already running, restart it to apply the new settings")
	}
	return nil
}

// isWitness reports whether the join token is for a witness. A witness doesn't
// need an SMTP port or a fully qualified hostname. We ignore token errors here,
// since join reports them later.
func (s *setup) isWitness() bool {
	if s.memberExists {
		return s.id.Witness
	}
	if s.loadToken == nil {
		return false
	}
	text, _ := s.loadToken()
	return boundary.IsWitnessToken(text)
}

// checkHost returns an error if the stopped service can't or mustn't be started.
func (s *setup) checkHost() error {
	if s.isForInstaller && s.memberExists && s.id.Starts > 0 {
		return fmt.Errorf("%w\nTo start it: %s", datadir.CheckNoIdentity(s.cfg.Dir), s.startCommand())
	}
	return s.checkPorts()
}

// checkPorts returns an error if we can't listen on the cluster port or, except
// on a witness, on one of the SMTP ports.
func (s *setup) checkPorts() error {
	for _, addr := range s.cfg.SMTP.Addresses() {
		switch err := checkPort(addr); {
		case err == nil || s.isWitness():
		case errors.Is(err, syscall.EADDRINUSE):
			return s.portConflictError(addr)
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

// portConflictError reports that another mail server, such as Postfix or Exim,
// is listening on addr. The error explains how to replace that server or run
// alongside it.
func (s *setup) portConflictError(addr string) error {
	host, _, _ := net.SplitHostPort(s.cfg.Cluster.Listen)
	alternativeAddr := net.JoinHostPort(host, "25") // may be free if the other server only listens on loopback
	if checkPort(alternativeAddr) != nil {
		alternativeAddr = net.JoinHostPort(host, "2525")
	}
	name, isUnit := detectListener(addr)
	stopAdvice := "stop it"
	// If Postfix were stopped, mail submitted locally by cron and Sieve would
	// stay in its queue forever. Suggest closing just its network listeners.
	if name == "postfix" {
		stopAdvice = phrase.FreePostfixPorts
	} else if isUnit {
		stopAdvice = phrase.ShellCommand("systemctl disable --now", name) + ", and provide another sendmail command for cron and Dovecot"
	}
	return fmt.Errorf(`%s is already listening on %s. No changes made. Do one of the following, then run the command again:
- To receive mail with mailraft instead: %s
- To keep both: add --smtp-listen %s`, cmp.Or(name, "another program"), addr, stopAdvice, alternativeAddr)
}

// ensureMember creates the member's data as the owner of the data directory, so
// that the service can use it, and sets s.id. It does nothing if the member
// already exists.
//
// Normally it just calls create. If we're root and another user owns the
// directory, it instead runs "mailraft boundary" as that user, passing args and
// writing input to its standard input. The child isn't root, so it calls create
// and leaves the service alone. We can't drop privileges ourselves, because we
// still have to start the service.
func (s *setup) ensureMember(args []string, input string, create func() (*datadir.Identity, error)) error {
	if s.memberExists {
		return nil
	}

	if err := s.prepareDataDir(s.cfg.Dir); err != nil {
		return err
	}
	owner, err := ownerCredential(s.cfg.Dir)
	if err != nil {
		return err
	}
	if owner == nil {
		s.id, err = create()
		return err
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

	err = cmd.Run()
	if failed, ok := errors.AsType[*exec.ExitError](err); ok && failed.Exited() {
		return exit{code: failed.ExitCode()} // the child already printed the error
	}
	if err == nil {
		s.id, err = datadir.ReadIdentity(s.cfg.Dir)
	}
	return err
}

var errInterrupted = errors.New("interrupted; run the command again")

const (
	startTimeout = time.Minute
	// quorumWait is how long an existing member waits for a quorum. If it has
	// been removed or replaced, its peers should have rejected it by then.
	quorumWait = 15 * time.Second
)

// startService enables and starts the systemd unit, and points s.client at the
// member. It then waits until the member itself is a voter (CheckIsVoter) and has
// a quorum. An existing member doesn't need a quorum, since its peers may be down.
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
	for start := time.Now(); time.Since(start) < startTimeout; {
		if st, err = s.getStatus(); err == nil {
			quorum, voter := statusCheck(st, api.CheckQuorum), statusCheck(st, api.CheckIsVoter)
			if voter.OK && (quorum.OK || s.mayLackQuorum(st, time.Since(start))) {
				return st, nil
			}
			err = errors.New(cmp.Or(quorum.Reason, voter.Reason))
			if st.Boundary.ID == "" && st.Member.Leader == 0 {
				err = fmt.Errorf("no other member has connected to %s; check that the firewall allows it", s.cfg.Cluster.Advertise)
			}
		}
		if !await.Sleep(s.ctx, 200*time.Millisecond) {
			return st, errInterrupted
		}
	}
	return st, fmt.Errorf("the service started but is not ready: %w\nsee: journalctl -u %s", err, config.ServiceName)
}

// mayLackQuorum reports whether the command can succeed although the member,
// whose status is st, still has no quorum after waiting for the given time.
func (s *setup) mayLackQuorum(st api.Status, waited time.Duration) bool {
	hasPeers := len(st.Members) > 1 && !st.Member.IsLeftOut
	return s.memberExists && !s.isForInstaller && hasPeers && waited >= quorumWait
}

// statusCheck returns the named check from st. A missing check is reported as not OK.
func statusCheck(st api.Status, name api.CheckName) api.Check {
	for _, c := range st.Checks {
		if c.Name == name {
			return c
		}
	}
	return api.Check{}
}

// printKept tells the user that an existing member was left alone.
func (s *setup) printKept() {
	s.printf("%s is already a member of cluster %s.\n", s.id.Name, s.id.Boundary)
	if !s.hasChanged {
		s.println("nothing to change")
	}
}

// printMembership confirms that the member is running and shows which ports
// it's listening on.
func (s *setup) printMembership(st api.Status) {
	if !s.hasChanged {
		s.println("nothing to change")
	}
	isOwnWitness := func(m api.MemberInfo) bool { return s.cfg.HasName(m.Name) && m.Witness }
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

// printNextStep tells the user how to continue setting up a new cluster. If it
// has too few voters to accept mail (CheckMinVoters), the next step is to join
// another host through the member at address peer. After that, it's to add a
// mailbox database.
func (s *setup) printNextStep(st api.Status, peer string) {
	if check := statusCheck(st, api.CheckMinVoters); !check.OK {
		s.printf(
			"The cluster is not accepting mail yet: %s. Run this on the next host:\n\n  %s\n",
			check.Reason, phrase.ShellCommand("mailraft boundary join", peer))
	} else if len(st.Databases) == 0 {
		s.printf("The cluster is ready. Next, add your mailbox server:\n\n  mailraft database add DB1 --copy a=lmtp://MAILBOX-SERVER:24\n")
	}
}
