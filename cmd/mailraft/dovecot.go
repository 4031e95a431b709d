package main

import "github.com/urfave/cli/v2"

// dovecotCommand groups the commands that run on a mailbox server with Dovecot, and not on a member. They configure Dovecot
// and keep a pair of servers synchronized, so that either server can take over. The folder mailhost does the work.
func dovecotCommand() *cli.Command {
	return newGroup("dovecot", "set up Dovecot for failover and manage mailbox replication",
		dovecotSetupCommand(), dovecotQuarantineCommand(), dovecotRecoverCommand(), dovecotAcceptCommand(), dovecotCleanedCommand(),
		dovecotSyncCommand())
}

var dovecotConfigFlag = stringFlag("dovecot-config", "Dovecot's main configuration `FILE`, if not in the default location")
