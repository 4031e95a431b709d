// Mailraft-hook is a helper that Dovecot runs at each login, and from Sieve
// during delivery. It detects duplicate deliveries, and keeps IMAP UIDs from
// being reused after a failover. The service that replicates mailboxes between
// two Dovecot servers also runs it to operate on users' files. Each process
// handles a single request.
//
// "mailraft dovecot setup" expects this program next to the mailraft binary,
// and copies it into Dovecot's configuration directory. It's a separate binary
// because mailraft takes several times as long to start. Package hook contains
// the implementation.
package main

import (
	"os"

	"mailraft/mailhost/hook"
)

func main() { os.Exit(hook.Run(os.Args)) }
