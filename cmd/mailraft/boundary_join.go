package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

const joinDescription = "HOST:PORT is any member's cluster address, or a comma-separated list to try in order. " +
	"The command prompts for the token or reads it from standard input. " +
	"An existing member needs no token, but the command fails if the addresses belong to a different cluster."

// boundaryJoinCommand returns "boundary join", which adds this host to an
// existing cluster. It requires an empty data directory and a token from
// "boundary token".
func boundaryJoinCommand() *cli.Command {
	timeout := durationFlag("timeout", time.Minute, "`TIME` to keep retrying if no member is available")
	return newCommand("join HOST:PORT",
		"join this host to an existing cluster\n"+joinDescription+"\n"+setupDescription,
		surviveHangup(sessionAction(oneArgument, joinBoundary)), append(setupFlags(), timeout, tokenFlag)...)
}

func joinBoundary(base *session) error {
	s := newSetup(base)
	// Only prompt once. The token may be needed more than once, because
	// prepareConfig checks whether it's for a witness.
	s.Peer, s.loadToken = base.argument, sync.OnceValues(base.readToken)
	for _, addr := range s.peers() {
		if _, _, err := net.SplitHostPort(addr); err != nil {
			return usageError("invalid address %q: expected HOST:PORT, such as 192.0.2.11:8025", addr)
		}
	}
	st, err := s.join()
	if err != nil {
		return err
	}

	return printDocument(s.session, s.result(), nil /* id */, func(w screen) {
		switch {
		case s.useSystemd: // join has started the member, so we can report its status
			s.printMembership(st)
			s.printNextStep(st, s.Peer)
		case s.memberExists:
			s.printKept()
		default:
			w.printf("%s joined cluster %s (queue database ID %s). Start the member:\n\n  %s\n",
				s.id.Name, s.id.Boundary, s.id.ID, s.startCommand())
		}
		// The admin may have meant to replace the member, but left its data in place.
		if s.memberExists {
			w.printf("The existing member in %s was kept, and no token was used.\n", s.cfg.Dir)
		}
	})
}

// peers returns the addresses to join through. For "boundary init", the only
// one is empty.
func (s *setup) peers() []string { return strings.Split(strings.ReplaceAll(s.Peer, " ", ""), ",") }

// join completes the configuration file and adds this host to the cluster,
// through one of the existing members in s.Peer. If an earlier run already
// created the member, it doesn't ask for a token or join again. If we're root
// and the host has a systemd unit for the member, it also starts the member and
// returns its status. Otherwise the status is empty.
func (s *setup) join() (st api.Status, err error) {
	if err := s.prepareConfig(s.checkSameCluster); err != nil {
		return st, err
	}
	if !s.memberExists {
		if s.Token, err = s.loadToken(); err != nil {
			return st, err
		}
	}

	// If ensureMember has to run the command as the data directory's owner, it
	// passes the token on standard input.
	err = s.ensureMember([]string{"join", s.Peer, "--timeout", s.Duration("timeout").String()}, s.Token, s.joinAnyPeer)
	if err != nil || !s.useSystemd {
		return st, err
	}

	if st, err = s.startService(); err != nil {
		return st, err
	}
	return st, s.checkJoined(st)
}

// joinAnyPeer tries each address in turn. As long as all of them fail
// temporarily, it starts another round until --timeout has passed. The "host"
// commands don't have that flag, so they try only once.
func (s *setup) joinAnyPeer() (*datadir.Identity, error) {
	timeout := s.Duration("timeout")
	deadline := time.Now().Add(timeout)
	for round := 0; ; round++ {
		var failures error
		mayRetry := true
		for _, addr := range s.peers() {
			id, err := boundary.Join(s.ctx, s.cfg, addr, s.Token)
			if err == nil {
				return id, nil
			}
			failures = errors.Join(failures, err)
			mayRetry = mayRetry && boundary.IsTemporary(err)
		}
		if !mayRetry || !time.Now().Before(deadline) {
			return nil, failures
		}

		if round == 0 {
			s.errs.printf("%v\nretrying for up to %s\n", failures, mail.FormatDuration(timeout))
		}
		if !await.Sleep(s.ctx, time.Second) {
			return nil, errInterrupted
		}
	}
}

// checkSameCluster returns an error if this host is already a member of a
// cluster other than that of s.Peer. If no peer responds, it only warns, so
// that a startup script can go on to start the member.
func (s *setup) checkSameCluster() error {
	if !s.memberExists {
		return nil
	}
	// This file exists from "boundary init" until the member first starts, so
	// no other host can have joined its cluster.
	if _, err := os.Stat(s.id.Path(datadir.FileFound)); err == nil {
		return s.otherClusterError()
	}

	switch boundary.IdentifyCluster(s.ctx, s.id, s.peers()) {
	case s.id.Boundary:
	case "":
		s.printWarnings("no other member responds at " + s.Peer + ", so we can't check that it's the cluster this host belongs to")
	default:
		return s.otherClusterError()
	}
	return nil
}

// checkJoined catches a host on which "boundary init" was run by mistake, even
// if no peer responds. Such a host is alone in its own cluster. So is the
// survivor of a recovery, which must not be told to move its data aside.
func (s *setup) checkJoined(st api.Status) error {
	if !s.memberExists || len(st.Members) > 1 || st.Boundary.Recovery != nil {
		return nil
	}
	return s.otherClusterError()
}

func (s *setup) otherClusterError() error {
	return fmt.Errorf("cannot join the cluster at %s: this host is already a member of another cluster (%s). Check the address. "+
		"To leave that cluster, stop the member (systemctl stop %s), move its data and any queued mail aside, and try again:\n\n  %s",
		s.Peer, s.id.Boundary, config.ServiceName, phrase.ShellCommand("mv", s.cfg.Dir, s.cfg.Dir+".old"))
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
