package main

import (
	"fmt"
	"os"
	"syscall"

	"mailraft/deliver/maildir"
	"mailraft/internal/mail"

	"github.com/urfave/cli/v2"
)

// maildirCommand changes the directory of a maildir: copy. It does not need a running member.
func maildirCommand() *cli.Command {
	dir := &cli.StringFlag{Name: "dir", Required: true, TakesFile: true, Usage: "`DIR` of the copy, without maildir:"}
	return &cli.Command{
		Name: "maildir", Usage: "assign existing Maildirs to their addresses",
		Description: "DIR is the directory of a copy. A mailbox has the folder DOMAIN/NAME there. If an existing Maildir is called only NAME, its address is unknown.\n" +
			"New mail for this NAME waits until you assign the Maildir.",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list Maildirs without an address", Flags: []cli.Flag{dir}, Action: listMaildirs},
			{Name: "assign", Usage: "move a Maildir to the folder of its address", ArgsUsage: "NAME ADDRESS", Flags: []cli.Flag{dir}, Action: assignMaildir},
		},
	}
}

// openMaildirs opens the directory of a copy. If root runs the command, it continues as the owner of
// the directory. Other users must be the owner. Otherwise the members could not use new files.
func openMaildirs(c *cli.Context) (*maildir.Store, error) {
	dir := c.String("dir")
	if err := useRightsOfOwner(dir); err != nil {
		return nil, err
	}
	fi, err := os.Stat(dir)
	if err != nil {
		return nil, err
	}
	if uid := fi.Sys().(*syscall.Stat_t).Uid; int(uid) != os.Geteuid() {
		return nil, exit{exitNotAllowed, fmt.Errorf("the owner of %s is the user with the id %d; run this command as this user or as root", dir, uid)}
	}
	host, err := os.Hostname()
	return maildir.New(maildir.Options{Dir: dir, Host: host}), err
}

func listMaildirs(c *cli.Context) error {
	s, err := openMaildirs(c)
	if err != nil {
		return err
	}
	names, err := s.Unassigned()
	for _, name := range names {
		fmt.Fprintln(c.App.Writer, name)
	}
	return err
}

func assignMaildir(c *cli.Context) error {
	if err := checkArguments(c, 2, 2); err != nil {
		return err
	}
	a, err := mail.ParseAddress(c.Args().Get(1))
	if err != nil {
		return usageError("%s: %v", c.Args().Get(1), err)
	}
	s, err := openMaildirs(c)
	if err != nil {
		return err
	}
	return s.Assign(c.Args().First(), a)
}
