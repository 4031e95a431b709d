package main

import "github.com/urfave/cli/v2"

// This file defines the three flags that override a command's safeguards:
// --force, --now and --confirm. Each means the same thing in every command, and
// none of them implies another.

// forceFlag returns --force, which overrides a failed safety check. condition
// describes the failure and completes "continue even if".
func forceFlag(condition string) cli.Flag {
	return boolFlag("force", "continue even if "+condition)
}

// nowFlag returns --now, which skips the graceful steps that normally precede a
// change. steps completes "do not wait for".
func nowFlag(steps string) cli.Flag {
	return boolFlag("now", "do not wait for "+steps)
}

// confirmFlag returns --confirm, which accepts a risk of lost or duplicate
// mail. The user has to name the affected object, so a command pasted from
// somewhere else won't work by accident.
func confirmFlag(object, risk string) cli.Flag {
	return clearableFlag("confirm", "`NAME` of the "+object+", to accept that "+risk)
}
