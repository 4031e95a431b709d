package hook

import (
	"context"
	"slices"

	"mailraft/mailhost/doveadm/mailbox"
)

// welcome opens INBOX with Dovecot's welcome plugin loaded, which runs the site's
// welcome script if the mailbox is new. It must be our first command for the
// mailbox, because others can create INBOX as a side effect. The caller must not
// hold the lock on the home directory, since the script may deliver mail.
func (a *account) welcome(ctx context.Context) {
	if len(a.WelcomeOverrides) == 0 || a.isSelfTest() {
		return
	}

	server := a.server
	server.Overrides = slices.Concat(server.Overrides, a.WelcomeOverrides)
	_, err := mailbox.Client{Server: server.Execute, User: a.user}.Status(ctx, "INBOX")
	logError(err)
}
