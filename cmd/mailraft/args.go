package main

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// This file validates the command line before a command runs. It rejects repeated flags, because the parser would silently keep
// only the last value. It also rejects empty values, because an unset variable in a script would make a flag such as --recipient
// select everything.

// arrangeArguments lets users place flags anywhere on the command line. It sorts the arguments into the only order
// that the flag parser supports: command, flags, other arguments. args[0] is the name of the program.
// It also returns the name of the command, such as "queue list", even with an error.
func arrangeArguments(app *cli.App, args []string) (sorted []string, name string, err error) {
	a := arrangement{app: app, subcommands: app.Commands, unread: args[1:], values: map[string]string{}}
	for len(a.unread) > 0 {
		err = cmp.Or(err, a.sortArgument(a.nextArgument()))
	}
	sorted = slices.Concat([]string{app.Name}, a.words, a.flags)
	if len(a.operands) > 0 {
		sorted = slices.Concat(sorted, []string{"--"}, a.operands)
	}
	return sorted, strings.Join(a.words, " "), err
}

// arrangement is a command line while it is being sorted.
type arrangement struct {
	app         *cli.App
	unread      []string
	command     *cli.Command   // named by words; nil before the first word
	subcommands []*cli.Command // commands that may follow

	words    []string // the name of the command, such as "queue" and "list"
	flags    []string // with their values
	operands []string // all other arguments

	values map[string]string // of the flags so far, by their main name
}

func (a *arrangement) nextArgument() string {
	arg := a.unread[0]
	a.unread = a.unread[1:]
	return arg
}

// sortArgument adds an argument to the words, the flags or the operands.
func (a *arrangement) sortArgument(arg string) error {
	switch {
	case arg == "--": // only operands follow
		a.operands = append(a.operands, a.unread...)
		a.unread = nil
	case len(arg) > 1 && arg[0] == '-':
		return a.addFlag(arg)
	case arg == "help" && len(a.words) == 0:
		a.flags = append(a.flags, "--help")
	case len(a.subcommands) > 0:
		i := slices.IndexFunc(a.subcommands, func(c *cli.Command) bool { return c.HasName(arg) })
		if i < 0 {
			return a.explainUnknown(arg)
		}
		a.command = a.subcommands[i]
		a.subcommands = a.command.Subcommands
		a.words = append(a.words, arg)
	default:
		a.operands = append(a.operands, arg)
	}
	return nil
}

// explainUnknown returns the error for a command that does not exist.
func (a *arrangement) explainUnknown(word string) error {
	unknown := strings.Join(append(slices.Clone(a.words), word), " ")
	names := suggestCommands(a.app.Commands, a.words, word)
	if len(names) == 0 {
		group := strings.Join(append([]string{a.app.Name}, a.words...), " ")
		return usageError("unknown command %q; see: %s --help", unknown, group)
	}
	for i, name := range names {
		names[i] = a.app.Name + " " + name
	}
	return usageError("unknown command %q; try: %s", unknown, strings.Join(names, ", or "))
}

// addFlag adds a flag, and also the next argument if that is the value of the flag. Before the name of the command is
// complete, it accepts only the flags that most commands share, because it cannot know whether another flag has a value.
func (a *arrangement) addFlag(arg string) error {
	name, value, includesValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
	var flag cli.Flag
	if a.command != nil {
		flag = findFlag(a.command.Flags, name)
	}

	if flag == nil && name == "config" && a.asksMember() {
		return usageError("this command does not accept --config; select a member with --socket, or run: export MAILRAFT_CONFIG=FILE")
	}
	if flag == nil && len(a.subcommands) > 0 {
		flag = findFlag(memberFlags(), name)
		if flag == nil && !slices.Contains([]string{"help", "h", "version", "v"}, name) {
			return usageError("flag %s must come after the command name", arg)
		}
	}

	a.flags = append(a.flags, arg)
	_, isBool := flag.(*cli.BoolFlag)
	switch {
	case flag == nil:
		return nil // the parser prints the help, or refuses the flag
	case includesValue:
	case isBool:
		value = "true"
	case len(a.unread) == 0 || a.isOwnFlag(a.unread[0]):
		// With an unset variable, "--reason $WHY --dry-run" would make the change.
		return usageError("%s requires a value", arg)
	default:
		value = a.nextArgument()
		a.flags = append(a.flags, value)
	}
	return a.recordValue(flag, value)
}

// isOwnFlag reports whether an argument is a flag of the command.
func (a *arrangement) isOwnFlag(arg string) bool {
	if arg == "--help" || arg == "-h" { // the parser adds this flag later
		return true
	}
	name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
	return strings.HasPrefix(arg, "-") && a.command != nil && findFlag(a.command.Flags, name) != nil
}

// recordValue returns an error if the value of a flag is empty, or would replace another one.
func (a *arrangement) recordValue(flag cli.Flag, value string) error {
	name := flag.Names()[0]
	earlier, isRepeated := a.values[name]
	a.values[name] = value

	_, isList := flag.(*cli.StringSliceFlag)
	_, isClearable := flag.(clearable)
	switch {
	case isBlank(value) && !isClearable:
		return usageError("--%s must not be empty", name)
	case isRepeated && !isList && value != earlier:
		return usageError("--%s takes a single value, but got %q and %q; see: %s %s --help",
			name, earlier, value, a.app.Name, strings.Join(a.words, " "))
	}
	return nil
}

func isBlank(text string) bool { return strings.TrimSpace(text) == "" }

// asksMember reports whether the command sends requests to a running member.
func (a *arrangement) asksMember() bool {
	return a.command != nil && findFlag(a.command.Flags, "socket") != nil
}

// findFlag returns the flag with a name or alias, or nil.
func findFlag(flags []cli.Flag, name string) cli.Flag {
	for _, f := range flags {
		if slices.Contains(f.Names(), name) {
			return f
		}
	}
	return nil
}

// arity is the number of arguments that a command takes, not counting flags.
type arity struct {
	least, most int
	allowsEmpty bool // an argument may be empty
}

var (
	noArguments      = arity{}
	oneArgument      = arity{least: 1, most: 1}
	optionalArgument = arity{most: 1}
	anyArguments     = arity{most: math.MaxInt}
	someArguments    = arity{least: 1, most: math.MaxInt}
	someValues       = arity{least: 1, most: math.MaxInt, allowsEmpty: true}
)

// check returns an error if a command has too few, too many or empty arguments.
func (a arity) check(c *cli.Context) error {
	switch {
	case c.NArg() < a.least:
		missing := cmp.Or(c.Command.ArgsUsage, "more arguments")
		return usageError("missing argument: %s; see: %s --help", missing, c.Command.HelpName)
	case c.NArg() > a.most:
		return usageError("unexpected argument %q; see: %s --help", c.Args().Get(a.most), c.Command.HelpName)
	case !a.allowsEmpty && slices.ContainsFunc(c.Args().Slice(), isBlank):
		return usageError("arguments must not be empty; see: %s --help", c.Command.HelpName)
	}
	return nil
}

// guard returns an action that checks the arguments, and then calls action.
func (a arity) guard(action cli.ActionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		if err := a.check(c); err != nil {
			return err
		}
		return action(c)
	}
}

// expect returns an action that checks the number of arguments, and then calls run with a session that has no client.
func expect(arguments arity, run func(*session) error) cli.ActionFunc {
	return arguments.guard(func(c *cli.Context) error { return run(newSession(c, nil)) })
}
