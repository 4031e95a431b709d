package hook

import (
	"context"
	"slices"

	"mailraft/mailhost/doveadm/mailbox"
)

// runWelcomeScript runs the site's welcome script if the mailbox is new, and
// logs any error.
//
// Dovecot's welcome plugin runs that script when it creates INBOX. Setup
// disables the script for doveadm, so that replication doesn't run it again on
// the passive server. Here we enable it for a single command that opens INBOX.
//
// This must be our first command for the mailbox, because other commands can
// create INBOX as a side effect. The caller must not hold the lock on the home
// directory, since the script may deliver mail, and a delivery can need that
// lock.
func (a *account) runWelcomeScript(ctx context.Context) {
	if len(a.WelcomeOverrides) == 0 || a.isSelfTest() {
		return
	}

	server := a.server
	server.Overrides = slices.Concat(server.Overrides, a.WelcomeOverrides)
	_, err := mailbox.Client{Server: server.Execute, User: a.user}.Status(ctx, "INBOX")
	logError(err)
}
