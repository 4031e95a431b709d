// Mailraft-hook serves one login or one question of Sieve for Dovecot, or one operation for the service of a pair.
//
// "mailraft dovecot setup" copies it from beside mailraft into its directory among Dovecot's settings. It is a program of its own,
// because mailraft needs several times as long to start. Package hook has all that it does.
package main

import (
	"os"

	"mailraft/mailhost/hook"
)

func main() { os.Exit(hook.Run(os.Args)) }
