package main

import "github.com/urfave/cli/v2"

// This file defines the three flags that override a command's safeguards:
// --force, --now and --confirm. Each means the same thing in every command, and
// none of them implies another.

// forceFlag returns --force, which overrides a failed safety check. condition
// describes the failure for the help text, such as "there is no quorum".
func forceFlag(condition string) cli.Flag {
	return boolFlag("force", "continue even if "+condition)
}

// nowFlag returns --now, which skips the graceful steps that normally precede a
// change. steps describes them for the help text.
func nowFlag(steps string) cli.Flag {
	return boolFlag("now", "do not wait for "+steps)
}

// confirmFlag returns --confirm NAME, which accepts a risk of lost or duplicate
// mail. The user has to name the affected object, so a command pasted from
// somewhere else won't work by accident. An empty NAME is allowed, and confirms
// nothing.
//
// object and risk go into the help text. For example, they might be "cluster"
// and "some messages may be delivered twice".
func confirmFlag(object, risk string) cli.Flag {
	return clearableFlag("confirm", "`NAME` of the "+object+", to accept that "+risk)
}
