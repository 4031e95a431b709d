package main

import "github.com/urfave/cli/v2"

// dovecotCommand returns the "dovecot" commands, which run on a mailbox server
// rather than against a member. They configure Dovecot and replicate mailboxes
// between a pair of servers so that either can take over. The packages under
// mailhost implement them.
func dovecotCommand() *cli.Command {
	return newGroup("dovecot", "set up Dovecot for failover and manage mailbox replication",
		dovecotSetupCommand(), dovecotQuarantineCommand(), dovecotRecoverCommand(),
		dovecotAcceptLossCommand(), dovecotReseedCommand(), dovecotPurgedFoldersCommand(),
		dovecotSyncCommand())
}

var dovecotConfigFlag = stringFlag("dovecot-config", "Dovecot's main configuration `FILE`, if not in the default location")
