package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/member/boundary"
	"mailraft/member/config"

	"github.com/urfave/cli/v2"
)

// The command line reaches a member in one of two ways. On the member's host, it uses a Unix socket. From another host,
// it connects to the member's cluster port, with a client certificate that "boundary enroll" has fetched before.

// newClient returns a client for the cluster port if an address is given, and otherwise for the socket. Flags take
// precedence over environment variables. For the cluster port, it also renews the certificate when that is due.
func newClient(c *cli.Context) (*api.Client, error) {
	addr := cmp.Or(c.String("addr"), os.Getenv("MAILRAFT_ADDR"))
	if c.String("addr") != "" && c.String("socket") != "" {
		return nil, usageError("--addr and --socket exclude each other")
	}

	if addr == "" || c.String("socket") != "" {
		client := api.NewClient(socketPath(c.String("socket")))
		client.Administrator = currentUser()
		return client, nil
	}

	addrs := strings.Split(addr, ",")
	dir, err := identityDir(c)
	if err != nil {
		return nil, err
	}
	dial, err := boundary.DialAPI(dir)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("there is no certificate in %s; get one with: %s", dir, mail.ShellCommand("mailraft boundary enroll", addrs[0]))
		return nil, exit{exitNotAllowed, err}
	}
	if errors.Is(err, boundary.ErrExpired) {
		return nil, exit{exitNotAllowed, err}
	}
	if err != nil {
		return nil, err
	}

	client := api.NewRemoteClient(addrs, dial)
	if err := boundary.RenewClient(c.Context, dir, client, time.Now()); err != nil {
		fmt.Fprintln(c.App.ErrWriter, "mailraft:", err)
	}
	return client, nil
}

// socketPath returns the path of the member's socket. Without a flag, it is read from the
// configuration file. Users who may not use that socket get the one for monitoring programs.
func socketPath(flag string) string {
	path := cmp.Or(flag, os.Getenv("MAILRAFT_SOCKET"))
	if path != "" {
		return path
	}
	path = defaultSocket
	if cfg, err := config.Load(cmp.Or(os.Getenv("MAILRAFT_CONFIG"), config.DefaultPath)); err == nil {
		path = cfg.Socket
	}
	if _, err := os.Stat(path); errors.Is(err, fs.ErrPermission) {
		return api.MonitorSocket
	}
	return path
}

// identityDir returns the directory with the client certificate and its key.
func identityDir(c *cli.Context) (string, error) {
	if dir := cmp.Or(c.String("identity"), os.Getenv("MAILRAFT_IDENTITY")); dir != "" {
		return dir, nil
	}
	dir, err := os.UserConfigDir()
	if err != nil {
		return "", fmt.Errorf("find the directory of the certificate: %w; set --identity DIR", err)
	}
	return filepath.Join(dir, "mailraft"), nil
}

// boundaryEnrollCommand gets a certificate for the command line of this user.
func boundaryEnrollCommand() *cli.Command {
	host, _ := os.Hostname()
	return newCommand("enroll HOST:PORT",
		"get a certificate for the command line on this host, for use with --addr\n"+joinDescription,
		expect(oneArgument, enroll),
		tokenFlag,
		&cli.StringFlag{
			Name:        "name",
			Value:       currentUser() + "@" + host,
			DefaultText: "USER@HOST",
			Usage:       "`NAME` that is recorded with your changes",
		},
		stringFlag("identity", "`DIR` for the certificate"))
}

func enroll(s *session) error {
	token, err := s.readToken()
	if err != nil {
		return err
	}
	dir, err := identityDir(s.Context)
	if err != nil {
		return err
	}
	if err := boundary.Enroll(s.ctx, dir, s.String("name"), s.argument, token); err != nil {
		return err
	}
	s.printf("%s has access. The certificate is in %s, and is renewed automatically while it is used. For example:\n\n"+
		"  export MAILRAFT_ADDR=%s     # instead of --addr in each command\n  mailraft status\n  mailraft console\n",
		s.String("name"), dir, s.argument)
	return nil
}

// boundaryClientCommand lists clients of the API and ends their access.
func boundaryClientCommand() *cli.Command {
	return newGroup("client", "list command line clients, or end their access",
		newQuery("list", "list command line clients that have access", noArguments, listClients),
		newChange("remove NAME", "end the access of a command line client immediately; it needs a new token to return",
			oneArgument, func(s *session) error {
				order := api.PeerOrder{Stolen: s.Bool("compromised")}
				return s.sendChange(apiPath("clients", s.argument, "remove"), nil, &order)
			},
			boolFlag("compromised", "if it has the role client, also remove all tokens and all other clients of this role")),
	)
}

func listClients(s *session) error {
	return printList(s, "/v1/clients", nil, listing[api.ClientInfo]{
		noun:   "client",
		header: "client\trole\tjoined\tserial number\tinvited by",
		row: func(now mail.Time, c api.ClientInfo) cells {
			return cells{c.Name, c.Role, formatAge(now, c.Joined), c.Serial, orDash(c.InvitedBy)}
		},
	})
}
