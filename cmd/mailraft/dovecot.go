package main

import "github.com/urfave/cli/v2"

func dovecotCommand() *cli.Command {
	return &cli.Command{
		Name:        "dovecot",
		Usage:       "prepare the Dovecot of this host for failovers",
		Subcommands: []*cli.Command{dovecotSetupCommand(), dovecotSyncCommand(), dovecotTwinsCommand()},
	}
}

var dovecotConfigFlag = stringFlag("dovecot-config", "main configuration `FILE` of Dovecot, if it is not the usual one")
