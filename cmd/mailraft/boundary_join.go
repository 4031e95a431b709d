package main

import (
	"fmt"
	"strings"
	"sync"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/member/boundary"
	"mailraft/member/config"

	"github.com/urfave/cli/v2"
)

const joinDescription = "HOST:PORT is any member's cluster address. The command prompts for the token or reads it from standard input."

// boundaryJoinCommand returns "boundary join", which adds this host to an
// existing cluster. It requires an empty data directory and a token from
// "boundary token".
func boundaryJoinCommand() *cli.Command {
	return newCommand("join HOST:PORT",
		"join this host to an existing cluster\n"+joinDescription+"\n"+setupDescription,
		surviveHangup(sessionAction(oneArgument, joinBoundary)), append(setupFlags(), tokenFlag)...)
}

func joinBoundary(base *session) error {
	s := newSetup(base)
	// Only prompt once. The token may be needed more than once, because
	// prepareConfig checks whether it's for a witness, a member that needs no
	// SMTP port.
	s.Peer, s.loadToken = base.argument, sync.OnceValues(base.readToken)
	st, err := s.join()
	if err != nil || !s.useSystemd {
		return err
	}

	// With systemd, join has started the member, so we can report its status.
	s.printMembership(st)
	s.printNextStep(st, s.Peer)
	return nil
}

// join completes the configuration file and adds this host to the cluster,
// through the existing member at s.Peer. If an earlier run already created the
// member, it doesn't ask for a token or join again. If we're root and the host
// has a systemd unit for the member, it also starts the member and returns its
// status. Otherwise the status is empty.
func (s *setup) join() (st api.Status, err error) {
	// This sets s.useSystemd. Only with systemd does it check for an earlier
	// run and set s.memberExists.
	if err := s.prepareConfig(); err != nil {
		return st, err
	}
	if !s.memberExists {
		if s.Token, err = s.loadToken(); err != nil {
			return st, err
		}
	}

	// The member's files must belong to the owner of the data directory.
	// ensureMember normally just runs the callback below. If we're root and
	// another user owns the directory, it runs "mailraft boundary join" as that
	// user instead, with the token on standard input, and hides its output if
	// we're about to start the member ourselves.
	err = s.ensureMember([]string{"join", s.Peer}, s.Token, func() error {
		id, err := boundary.Join(s.ctx, s.cfg, s.Peer, s.Token)
		if err != nil {
			return err
		}
		s.printf("%s joined cluster %s (queue database ID %s). Start the member:\n\n  %s\n",
			id.Name, id.Boundary, id.ID, s.startCommand())
		return nil
	})
	if err != nil || !s.useSystemd {
		return st, err
	}

	if st, err = s.startService(); err != nil {
		return st, err
	}
	return st, s.checkJoined(st, s.Peer)
}

// checkJoined catches a host on which "boundary init" was run by mistake. Such
// a host is already a member, so join skips the actual joining, but it's alone
// in its own cluster rather than part of peer's.
func (s *setup) checkJoined(st api.Status, peer string) error {
	if !s.memberExists || len(st.Members) > 1 {
		return nil
	}
	return fmt.Errorf("cannot join the cluster at %s: this host is already the only member of another cluster, created by \"mailraft boundary init\". Run these commands, then try again:\n\n  systemctl stop %s\n  %s",
		peer, config.ServiceName, mail.ShellCommand("mv", s.cfg.Dir, s.cfg.Dir+".old"))
}

// tokenFlag accepts only "-", meaning standard input. It exists so that we can
// explain why passing a token as an argument is unsafe.
var tokenFlag = &cli.StringFlag{Name: "token", Value: "-", Hidden: true, Action: rejectToken}

// rejectToken rejects a token given on the command line, where any local user
// can read it.
func rejectToken(_ *cli.Context, token string) error {
	if token != "-" {
		return usageError("do not pass a token on the command line, where any local user can read it. Omit --token and paste the token when prompted. Create a new token for the next host")
	}
	return nil
}

// readToken reads a join token from standard input, without echoing it.
func (s *session) readToken() (string, error) {
	token, err := readSecret(s.Context, "Token: ")
	if err != nil {
		return "", fmt.Errorf("read token: %w", err)
	}
	return strings.TrimSpace(token), nil
}
