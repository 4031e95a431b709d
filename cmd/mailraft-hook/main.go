// Mailraft-hook is a helper that Dovecot runs for each login and Sieve query. A
// pair's replication service also runs it to operate on users' files. Each
// process handles a single request.
//
// "mailraft dovecot setup" copies it from the directory containing mailraft
// into Dovecot's configuration directory. It's a separate binary because
// mailraft takes several times as long to start. Package hook contains the
// implementation.
package main

import (
	"os"

	"mailraft/mailhost/hook"
)

func main() { os.Exit(hook.Run(os.Args)) }
