package main

import (
	"context"
	"crypto/rand"
	"flag"
	"net"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/cluster/pki"
	"mailraft/fsm/tables"
	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

// "boundary join" must not report success if the admin has already run
// "boundary init" on every host.
func TestJoinAfterInit(t *testing.T) {
	alone, joined := api.Status{Members: make([]api.MemberInfo, 1)}, api.Status{Members: make([]api.MemberInfo, 2)}
	survivor := alone
	survivor.Boundary.Recovery = new(tables.Recovery)
	for _, c := range []struct {
		name      string
		wasMember bool
		st        api.Status
		fails     bool
	}{
		{"init was run on this host", true, alone, true},
		{"join is repeated", true, joined, false},
		{"join is repeated after a recovery", true, survivor, false},
		{"new member", false, joined, false},
	} {
		s := setup{memberExists: c.wasMember, id: new(datadir.Identity)}
		if err := s.checkJoined(c.st); (err != nil) != c.fails {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// A witness is typically a small host that already runs an MTA for its own mail
// and has no FQDN.
func TestWitnessNeedsNoSMTPPortOrFQDN(t *testing.T) {
	mailServer, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer mailServer.Close()
	token, err := pki.NewToken(strings.Repeat("0", 52), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	s := setup{session: newSession(cli.NewContext(&cli.App{Reader: strings.NewReader("")}, new(flag.FlagSet), nil), nil)}
	s.loadToken = func() (string, error) { return token.String(), nil }
	s.cfg.Dir, s.cfg.SMTP.Listen, s.cfg.Cluster.Listen = t.TempDir(), mailServer.Addr().String(), "127.0.0.1:0"
	if err := s.cfg.SMTP.Complete(); err != nil {
		t.Fatal(err)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	s.ctx = ended // prevents DNS lookups
	for _, token.Witness = range []bool{false, true} {
		if err := s.checkPorts(); (err == nil) != token.Witness {
			t.Errorf("witness: %t; port check returned %v", token.Witness, err)
		}
		if _, err := s.detectFQDN("no-such-host"); (err == nil) != token.Witness {
			t.Errorf("witness: %t; FQDN detection returned %v", token.Witness, err)
		}
	}
}
