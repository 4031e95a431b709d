package main

import (
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"mailraft/internal/mail"
)

// This file provides the constructors for commands. Most take a synopsis and a
// help text. The synopsis is the command's name followed by its arguments, such
// as "show NAME". The first line of the help text is the summary shown in
// command lists, and the rest appears only in the command's own help.

// newCommand returns a command with exactly the given flags.
func newCommand(synopsis, help string, action cli.ActionFunc, flags ...cli.Flag) *cli.Command {
	c := &cli.Command{Action: action, Flags: flags}
	c.Name, c.ArgsUsage, _ = strings.Cut(synopsis, " ")
	c.Usage, c.Description, _ = strings.Cut(help, "\n")
	return c
}

// newQuery returns a command that connects to a member and calls run. arguments
// says how many positional arguments it takes. own lists the command's own
// flags, to which newQuery adds the connection and output flags.
func newQuery(synopsis, help string, arguments arity, run func(*session) error, own ...cli.Flag) *cli.Command {
	return newCommand(synopsis, help, connectedAction(arguments, run), memberFlags(own...)...)
}

// newChange is like [newQuery], but for a command that changes the cluster. It
// also adds --dry-run and --reason.
func newChange(synopsis, help string, arguments arity, run func(*session) error, own ...cli.Flag) *cli.Command {
	return newQuery(synopsis, help, arguments, run, slices.Concat(own, changeFlags())...)
}

// newGroup returns a command that requires a subcommand.
func newGroup(name, help string, subcommands ...*cli.Command) *cli.Command {
	c := newCommand(name, help, nil)
	c.Subcommands = subcommands
	return c
}

// hide omits c from help and shell completion. It still appears in the manual page.
func hide(c *cli.Command) *cli.Command {
	c.Hidden = true
	return c
}

// requireLinux makes group's subcommands fail unless goos, normally
// runtime.GOOS, is "linux". Their help remains available.
func requireLinux(group *cli.Command, goos string) *cli.Command {
	if goos == "linux" {
		return group
	}
	for _, c := range group.Subcommands {
		c.Action = func(*cli.Context) error {
			return usageError(`"%s %s" requires Linux; run it on the mail server`, group.Name, c.Name)
		}
	}
	return group
}

// surviveHangup wraps action so that a dropped SSH session can't kill it halfway
// and leave a service stopped. A session with a terminal sends SIGHUP. Without
// one, the next write raises SIGPIPE.
func surviveHangup(action cli.ActionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		signal.Ignore(syscall.SIGHUP)
		signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // not Ignore, which child processes would inherit
		return action(c)
	}
}

// durationFlag is like cli.DurationFlag, but accepts all of our duration formats. Read
// it with cli.Context.Duration.
func durationFlag(name string, value time.Duration, usage string) cli.Flag {
	return &cli.GenericFlag{Name: name, Value: &typedDuration{value}, Usage: usage}
}

type typedDuration struct{ time.Duration }

func (d *typedDuration) Set(text string) (err error) {
	d.Duration, err = mail.ParseTypedDuration(text)
	return err
}
