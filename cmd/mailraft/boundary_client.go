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
		return nil, usageError("--addr and --socket are mutually exclusive")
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
		err = fmt.Errorf("no client certificate in %s; to get one, run: %s", dir, mail.ShellCommand("mailraft boundary enroll", addrs[0]))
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
		return "", fmt.Errorf("cannot locate the certificate directory: %w; specify --identity DIR", err)
	}
	return filepath.Join(dir, "mailraft"), nil
}

// boundaryEnrollCommand gets a certificate for the command line of this user.
func boundaryEnrollCommand() *cli.Command {
	host, _ := os.Hostname()
	return newCommand("enroll HOST:PORT",
		"get a client certificate so you can use --addr from this host\n"+joinDescription,
		expect(oneArgument, enroll),
		tokenFlag,
		&cli.StringFlag{
			Name:        "name",
			Value:       currentUser() + "@" + host,
			DefaultText: "USER@HOST",
			Usage:       "`NAME` to record with your changes",
		},
		stringFlag("identity", "`DIR` to store the certificate in"))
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
	s.printf("Enrolled %s. The certificate is in %s and renews automatically as long as you keep using it. To get started:\n\n"+
		"  export MAILRAFT_ADDR=%s     # or pass --addr to every command\n  mailraft status\n  mailraft console\n",
		s.String("name"), dir, s.argument)
	return nil
}

// boundaryClientCommand lists clients of the API and ends their access.
func boundaryClientCommand() *cli.Command {
	return newGroup("client", "list CLI clients or revoke their access",
		newQuery("list", "list enrolled CLI clients", noArguments, listClients),
		newChange("remove NAME", "revoke a CLI client's access immediately; it will need a new token to enroll again",
			oneArgument, func(s *session) error {
				order := api.PeerOrder{Stolen: s.Bool("compromised")}
				return s.sendChange(apiPath("clients", s.argument, "remove"), nil, &order)
			},
			boolFlag("compromised", "if it has the client role, also revoke all tokens and all other clients with that role")),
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
