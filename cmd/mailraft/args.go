package main

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// This file validates and reorders the command line before package cli parses
// it. We reject conflicting values for a flag, because the parser would
// silently keep the last one. We also reject empty values: an unset variable in
// a script could otherwise make a filter such as --recipient match everything.

// reorderArguments lets users put flags anywhere on the command line. It
// returns args in the only order the parser supports: program name, command,
// flags, operands. For example:
//
//	mailraft -o json database show DB1 --addr mx1:8025
//
// becomes
//
//	mailraft database show -o json --addr mx1:8025 -- DB1
//
// name is the full command name, here "database show". It's set even if err is
// non-nil.
func reorderArguments(app *cli.App, args []string) (sorted []string, name string, err error) {
	a := argumentSorter{app: app, subcommands: app.Commands, unread: args[1:], values: map[string]string{}}
	for len(a.unread) > 0 {
		err = cmp.Or(err, a.sortArgument(a.nextArgument()))
	}
	sorted = slices.Concat([]string{app.Name}, a.commandWords, a.flags)
	// With --help, the parser would take an operand for a help topic.
	wantsHelp := slices.Contains(a.flags, "--help") || slices.Contains(a.flags, "-h")
	if len(a.operands) > 0 && !wantsHelp {
		sorted = slices.Concat(sorted, []string{"--"}, a.operands)
	}
	return sorted, strings.Join(a.commandWords, " "), err
}

// argumentSorter splits a command line into the command name, flags and operands.
type argumentSorter struct {
	app         *cli.App
	unread      []string
	command     *cli.Command   // innermost command so far, or nil
	subcommands []*cli.Command // candidates for the next word of the name

	commandWords []string // command name, such as {"queue", "list"}
	flags        []string // flags and their values
	operands     []string // positional arguments

	values map[string]string // flag values seen so far, by canonical flag name
}

func (a *argumentSorter) nextArgument() string {
	arg := a.unread[0]
	a.unread = a.unread[1:]
	return arg
}

// sortArgument appends arg to a.commandWords, a.flags or a.operands.
func (a *argumentSorter) sortArgument(arg string) error {
	switch {
	case arg == "--": // everything after this is an operand
		a.operands = append(a.operands, a.unread...)
		a.unread = nil
	case len(arg) > 1 && arg[0] == '-':
		return a.addFlag(arg)
	case arg == "help" && len(a.commandWords) == 0:
		a.flags = append(a.flags, "--help")
	case len(a.subcommands) > 0:
		i := slices.IndexFunc(a.subcommands, func(c *cli.Command) bool { return c.HasName(arg) })
		if i < 0 {
			return a.unknownCommandError(arg)
		}
		a.command = a.subcommands[i]
		a.subcommands = a.command.Subcommands
		a.commandWords = append(a.commandWords, arg)
	default:
		a.operands = append(a.operands, arg)
	}
	return nil
}

// unknownCommandError reports that word isn't a command, with suggestions if
// there are any.
func (a *argumentSorter) unknownCommandError(word string) error {
	unknown := strings.Join(append(slices.Clone(a.commandWords), word), " ")
	names := suggestCommands(a.app.Commands, a.subcommands, a.commandWords, word)
	if len(names) == 0 {
		group := strings.Join(append([]string{a.app.Name}, a.commandWords...), " ")
		return usageError("unknown command %q; see: %s --help", unknown, group)
	}
	for i, name := range names {
		names[i] = a.app.Name + " " + name
	}
	return usageError("unknown command %q; try: %s", unknown, strings.Join(names, ", or "))
}

// addFlag records the flag arg, consuming the next argument if it's the flag's
// value. Until the command name is complete, only --help, --version and the
// connection and output flags ([memberFlags]) are allowed, because we can't
// tell whether any other flag takes a value.
func (a *argumentSorter) addFlag(arg string) error {
	name, value, includesValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
	var flag cli.Flag
	if a.command != nil {
		flag = lookupFlag(a.command.Flags, name)
	}

	if flag == nil && name == "config" && a.connectsToMember() {
		return usageError("this command does not accept --config; select a member with --socket, or run: export MAILRAFT_CONFIG=FILE")
	}
	if flag == nil && len(a.subcommands) > 0 {
		flag = lookupFlag(memberFlags(), name)
		if flag == nil && !slices.Contains([]string{"help", "h", "version", "v"}, name) {
			return a.earlyFlagError(arg, name)
		}
	}

	a.flags = append(a.flags, arg)
	_, isBool := flag.(*cli.BoolFlag)
	switch {
	case flag == nil:
		return nil // the parser will print help or reject the flag
	case includesValue:
	case isBool:
		value = "true"
	case len(a.unread) == 0 || a.isCommandFlag(a.unread[0]):
		// Never use a flag as a value. If $WHY is unset, "--reason $WHY
		// --dry-run" would swallow --dry-run and make the change for real.
		return usageError("%s requires a value", arg)
	default:
		value = a.nextArgument()
		a.flags = append(a.flags, value)
	}
	return a.recordValue(flag, value)
}

// earlyFlagError reports that the flag arg, called name, came before the command
// name was complete. If only one of the group's commands accepts the flag, it
// suggests that command. A guess mustn't lead to deleting mail, so it never
// suggests a command that has --confirm, or any command for --force.
func (a *argumentSorter) earlyFlagError(arg, name string) error {
	var accepting []*cli.Command
	for _, c := range a.subcommands {
		if lookupFlag(c.Flags, name) != nil && !c.Hidden {
			accepting = append(accepting, c)
		}
	}

	next := "--help"
	if len(accepting) == 1 && name != "force" && lookupFlag(accepting[0].Flags, "confirm") == nil {
		next = accepting[0].Name
	}
	suggestion := strings.Join(slices.Concat([]string{a.app.Name}, a.commandWords, []string{next}), " ")
	return usageError("flag %s must come after the command name; try: %s", arg, suggestion)
}

// isCommandFlag reports whether arg is one of the current command's flags.
func (a *argumentSorter) isCommandFlag(arg string) bool {
	if arg == "--help" || arg == "-h" { // the parser adds the help flag later
		return true
	}
	name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
	return strings.HasPrefix(arg, "-") && a.command != nil && lookupFlag(a.command.Flags, name) != nil
}

// recordValue records a flag's value. It fails if a single-valued flag already
// has a different value, or if the value is blank. Only a [clearable] flag may
// be blank, which means "none".
func (a *argumentSorter) recordValue(flag cli.Flag, value string) error {
	name := flag.Names()[0]
	previous, isRepeated := a.values[name]
	a.values[name] = value

	var isList, isClearable bool
	switch flag.(type) {
	case *cli.StringSliceFlag:
		isList = true
	case clearable:
		isClearable = true
	case clearableList:
		isList, isClearable = true, true
	}

	switch {
	case isBlank(value) && !isClearable:
		return usageError("--%s must not be empty", name)
	case isRepeated && !isList && value != previous:
		return usageError("--%s takes a single value, but got %q and %q; see: %s %s --help",
			name, previous, value, a.app.Name, strings.Join(a.commandWords, " "))
	}
	return nil
}

func isBlank(text string) bool { return strings.TrimSpace(text) == "" }

// connectsToMember reports whether the current command needs a running member.
func (a *argumentSorter) connectsToMember() bool {
	return a.command != nil && lookupFlag(a.command.Flags, "socket") != nil
}

// lookupFlag returns the flag with the given name or alias, or nil.
func lookupFlag(flags []cli.Flag, name string) cli.Flag {
	for _, f := range flags {
		if slices.Contains(f.Names(), name) {
			return f
		}
	}
	return nil
}

// arity specifies how many positional arguments a command takes.
type arity struct {
	minArgs, maxArgs int
	allowsEmpty      bool // blank arguments are allowed, as in: config set NAME ""
}

var (
	noArguments      = arity{}
	oneArgument      = arity{minArgs: 1, maxArgs: 1}
	optionalArgument = arity{maxArgs: 1}
	anyArguments     = arity{maxArgs: math.MaxInt}
	someArguments    = arity{minArgs: 1, maxArgs: math.MaxInt}
	someValues       = arity{minArgs: 1, maxArgs: math.MaxInt, allowsEmpty: true}
)

// check returns a usage error unless c's arguments satisfy a.
func (a arity) check(c *cli.Context) error {
	switch {
	case c.NArg() < a.minArgs:
		missing := cmp.Or(c.Command.ArgsUsage, "more arguments")
		return usageError("missing argument: %s; see: %s --help", missing, c.Command.HelpName)
	case c.NArg() > a.maxArgs:
		return usageError("unexpected argument %q; see: %s --help", c.Args().Get(a.maxArgs), c.Command.HelpName)
	case !a.allowsEmpty && slices.ContainsFunc(c.Args().Slice(), isBlank):
		return usageError("arguments must not be empty; see: %s --help", c.Command.HelpName)
	}
	return nil
}

// checkBefore wraps action so that it runs only if the arguments satisfy a.
func (a arity) checkBefore(action cli.ActionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		if err := a.check(c); err != nil {
			return err
		}
		return action(c)
	}
}

// sessionAction returns an action that checks the arguments and calls run. The
// session has no API client; use [connectedAction] if you need one.
func sessionAction(arguments arity, run func(*session) error) cli.ActionFunc {
	return arguments.checkBefore(func(c *cli.Context) error { return run(newSession(c, nil)) })
}
