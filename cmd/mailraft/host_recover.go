package main

import (
	"mailraft/mailhost/install"

	"github.com/urfave/cli/v2"
)

// hostRecoverCommand returns "host recover". flags are those that it shares
// with the other installer commands.
func hostRecoverCommand(flags ...cli.Flag) *cli.Command {
	confirm := confirmFlag("cluster", "any mail and changes missing from this server will be lost")
	return newCommand("recover",
		"restore service on this server after losing the other server and the witness\n"+
			"Removes both hosts from the cluster, revokes their certificates, moves the users to this server, "+
			"and accepts mail on a single disk. It makes no changes without --confirm, or if either host still responds. "+
			"Keep both hosts from booting first. See docs/pair/recovery.md for the full procedure.\n\n"+
			example("mailraft host recover --confirm mailraft"),
		installerAction(install.Recover), append([]cli.Flag{confirm}, flags...)...)
}
