package main

import "github.com/urfave/cli/v2"

// There are three flags with which an operator insists on something that a command would refuse or delay.
// Each flag has one meaning, and never replaces another one.

// forceFlag overrides a check that advises against a command. condition is what the check has found.
func forceFlag(condition string) cli.Flag {
	return boolFlag("force", "continue even if "+condition)
}

// nowFlag skips the orderly steps that come before a change.
func nowFlag(steps string) cli.Flag {
	return boolFlag("now", "do not wait for "+steps)
}

// confirmFlag accepts that mail may be lost or delivered twice. Its value is the name of an object, so that
// a command line that was copied from elsewhere does not work.
func confirmFlag(object, risk string) cli.Flag {
	return clearableFlag("confirm", "`NAME` of the "+object+", to accept that "+risk)
}
