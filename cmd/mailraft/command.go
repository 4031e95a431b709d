package main

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// Each command is defined by a synopsis and a help text. The synopsis is the name, followed by the arguments as the help
// shows them, such as "show NAME". The first line of the help text appears in lists of commands. Its other lines appear
// only in the help of the command itself.

// newCommand returns a command that has only the given flags.
func newCommand(synopsis, help string, action cli.ActionFunc, flags ...cli.Flag) *cli.Command {
	c := &cli.Command{Action: action, Flags: flags}
	c.Name, c.ArgsUsage, _ = strings.Cut(synopsis, " ")
	c.Usage, c.Description, _ = strings.Cut(help, "\n")
	return c
}

// newQuery returns a command that asks a member. It has the shared flags after its own.
func newQuery(synopsis, help string, arguments arity, run func(*session) error, own ...cli.Flag) *cli.Command {
	return newCommand(synopsis, help, askMember(arguments, run), memberFlags(own...)...)
}

// newChange returns a command that changes the boundary, and so also has --dry-run and --reason.
func newChange(synopsis, help string, arguments arity, run func(*session) error, own ...cli.Flag) *cli.Command {
	return newQuery(synopsis, help, arguments, run, slices.Concat(own, changeFlags())...)
}

// newGroup returns a command that requires a subcommand.
func newGroup(name, help string, subcommands ...*cli.Command) *cli.Command {
	c := newCommand(name, help, nil)
	c.Subcommands = subcommands
	return c
}

// hide removes a command from the help and from completion. The manual page still describes it.
func hide(c *cli.Command) *cli.Command {
	c.Hidden = true
	return c
}

// requireLinux lets the commands of a group fail on other operating systems. Their help still works.
func requireLinux(group *cli.Command, system string) *cli.Command {
	if system == "linux" {
		return group
	}
	for _, c := range group.Subcommands {
		c.Action = func(*cli.Context) error {
			return usageError(`"%s %s" requires Linux; run it on the mail server`, group.Name, c.Name)
		}
	}
	return group
}
