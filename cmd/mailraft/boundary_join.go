package main

import (
	"fmt"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/member/boundary"

	"github.com/urfave/cli/v2"
)

// joinDescription explains the argument and the input of the commands that call
// readToken.
const joinDescription = "HOST:PORT is the cluster port of any member. You are asked for the token, or it is read from standard input."

// boundaryJoinCommand adds this host to an existing boundary. The host needs an empty data directory, and proves its
// right to join with a token from "boundary token".
func boundaryJoinCommand() *cli.Command {
	return newCommand("join HOST:PORT",
		"make this host a member of a boundary\n"+joinDescription+"\n"+setupDescription,
		joinBoundary, append(setupFlags(), tokenFlag)...)
}

func joinBoundary(c *cli.Context) error {
	if err := checkTokenArguments(c); err != nil {
		return err
	}
	peer := c.Args().First()
	s, err := prepareSetup(c, peer)
	if err != nil {
		return err
	}
	token := ""
	if !s.isMember {
		if token, err = s.token(); err != nil {
			return err
		}
	}
	err = s.createMember([]string{"join", peer}, token, func() error {
		id, err := boundary.Join(c.Context, s.cfg, peer, token)
		if err != nil {
			return err
		}
		fmt.Fprintf(c.App.Writer, "%s has joined boundary %s (queue database id %s). Start it:\n\n  %s\n",
			id.Name, id.Boundary, id.ID, startCommand(c.String("config")))
		return nil
	})
	if err != nil || !s.service {
		return err
	}
	client, st, err := s.startService()
	if err != nil {
		return err
	}
	defer client.Close()
	if err := s.checkJoined(st, peer); err != nil {
		return err
	}
	s.printMembership(st)
	s.printNextStep(st, peer)
	return nil
}

// checkJoined returns an error if this host was a member before, and is alone in its boundary. Then
// "boundary init" was run on it by mistake, and it has not joined the boundary of peer.
func (s *setup) checkJoined(st api.Status, peer string) error {
	if !s.isMember || len(st.Members) > 1 {
		return nil
	}
	return fmt.Errorf("this host has not joined the boundary of %s, because it is the only member of another one, which \"mailraft boundary init\" has created. To join, run these commands, and repeat this one:\n\n  systemctl stop %s\n  %s",
		peer, serviceName, mail.ShellCommand("mv", s.cfg.Dir, s.cfg.Dir+".old"))
}

// tokenFlag accepts only "-", for standard input. It exists so that a user who passes a token learns why that is unsafe.
var tokenFlag = &cli.StringFlag{Name: "token", Value: "-", Hidden: true}

// checkTokenArguments checks that the command has one argument. It rejects a token on the
// command line, because all users of the host can read that.
func checkTokenArguments(c *cli.Context) error {
	if c.String("token") != "-" {
		return usageError("a token must not be an argument, because every user of this host can read it. Leave --token out, and paste the token when you are asked for it. Create a new token for the next host")
	}
	return oneArgument.check(c)
}

// readToken calls checkTokenArguments, and reads the token from standard input.
func readToken(c *cli.Context) (string, error) {
	if err := checkTokenArguments(c); err != nil {
		return "", err
	}
	token, err := readSecret(c, "Token: ")
	if err != nil {
		return "", fmt.Errorf("read the token: %w", err)
	}
	return strings.TrimSpace(token), nil
}
