package main

import (
	"os"

	"mailraft/mailhost/doveadm"

	"github.com/urfave/cli/v2"
)

// dovecotRaiseCommand is root's part of the login script, because a shell cannot use the socket of doveadm.
func dovecotRaiseCommand() *cli.Command {
	help := "raise the UIDs of the mailbox of $USER when a program asks for that\n" +
		"The login script starts it at the first login after an activation.\n\n" +
		example("mailraft dovecot raise --doveadm-socket /run/dovecot/doveadm-server --block 4 --pattern '*' --expunged Expunged ./script")
	return hide(newCommand("raise PROGRAM...", help, someValues.guard(raiseUIDs),
		stringFlag("doveadm-socket", "`PATH` of the socket of the doveadm server"),
		&cli.Uint64Flag{Name: "block", Usage: "`NUMBER` of the first block of UIDs for this server"},
		&cli.StringSliceFlag{Name: "pattern", Usage: "`PATTERN` that matches the user's own folders"},
		clearableFlag("expunged", "`NAME` of the folder for deleted mail")))
}

func raiseUIDs(c *cli.Context) error {
	raise := doveadm.Raise{
		Socket:   c.String("doveadm-socket"),
		User:     os.Getenv("USER"),
		Block:    c.Uint64("block"),
		Patterns: c.StringSlice("pattern"),
		Expunged: c.String("expunged"),
	}
	return raise.Assist(c.Context, c.Args().Slice())
}
