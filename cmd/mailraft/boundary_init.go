package main

import (
	"fmt"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/member/boundary"

	"github.com/urfave/cli/v2"
)

// boundaryInitCommand is the first command of an installation. It creates a boundary in an empty data directory. With
// systemd, it also starts the member and prints how the other hosts join.
func boundaryInitCommand() *cli.Command {
	return newCommand("init",
		"create a cluster with this host as its first member\n"+setupDescription,
		expect(noArguments, initBoundary),
		append(setupFlags(), presetFlag("name", usualBoundaryName, "cluster `NAME`"),
			boolFlag("with-witness", "create join tokens for one member and a witness instead of two members"),
			listFlag("set", "initial parameter setting, as `PARAMETER=VALUE`; can be repeated"))...)
}

const usualBoundaryName = "mailraft"

func initBoundary(base *session) error {
	s := newSetup(base)
	s.Parameters = s.StringSlice("set")

	st, err := s.found(s.String("name"))
	if err != nil || !s.service {
		return err
	}
	return s.inviteMembers(st)
}

// found creates a boundary with a name. With systemd, it also starts the member, and returns its status.
func (s *setup) found(name string) (st api.Status, err error) {
	set, err := parseSettings(s.Parameters)
	if err != nil {
		return st, err
	}
	if err := s.prepare(); err != nil {
		return st, err
	}

	// The command runs itself again with these arguments if another user owns the data directory.
	args := []string{"init", "--name", name}
	for _, setting := range s.Parameters {
		args = append(args, "--set", setting)
	}

	err = s.createMember(args, "", func() error {
		id, err := boundary.Init(s.cfg, name, set)
		if err != nil {
			return err
		}

		tokenCommand := mail.ShellCommand("mailraft boundary token --max-uses 2 --socket", s.cfg.Socket)
		s.printf("Created cluster %s (%s) with member %s (queue database ID %s).\nStart the member:\n\n  %s\n\n"+
			"Then create a join token for the other members (add --witness for a witness):\n\n  %s\n",
			name, id.Boundary, id.Name, id.ID, s.startCommand(), tokenCommand)
		return nil
	})
	if err != nil || !s.service {
		return st, err
	}
	return s.startService()
}

// inviteMembers prints the command and the token with which the other hosts join.
func (s *setup) inviteMembers(st api.Status) error {
	s.printMembership(st)
	if len(st.Members) > 1 && findCheck(st, api.CheckVoters).OK { // the command was repeated in a complete boundary
		s.printNextStep(st, s.cfg.Cluster.Advertise)
		return nil
	}

	invitations := []invitation{{hosts: "the other two hosts", order: api.TokenOrder{Uses: 2}}}
	if s.Bool("with-witness") {
		invitations = []invitation{{hosts: "the other server"}, {hosts: "the witness", order: api.TokenOrder{Witness: true}}}
	}

	for _, invited := range invitations {
		t, err := post[api.Token](s.session, "/v1/tokens", nil, &invited.order)
		if err != nil {
			return fmt.Errorf("cluster created, but cannot create a token for %s: %w; run this command again", invited.hosts, err)
		}
		s.printf("Run this command on %s and paste the token below when prompted (valid for %s):\n\n  %s\n\n%s\n\n",
			invited.hosts, mail.FormatDuration(t.Lifetime.Std()), mail.ShellCommand("mailraft boundary join", t.Address), t.Token)
	}
	return nil
}

// invitation is a token that "boundary init" prints.
type invitation struct {
	hosts string // the hosts that need the token, for the operator
	order api.TokenOrder
}
