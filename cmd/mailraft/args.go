package main

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// arrangeArguments sorts the arguments into the only order that the flag parser
// supports: command, flags, other arguments. Users can then place flags anywhere.
func arrangeArguments(app *cli.App, args []string) ([]string, error) {
	a := arrangement{app: app, next: app.Commands}
	for len(args) > 1 && a.literal == nil {
		var err error
		if args, err = a.takeArgument(args); err != nil {
			return nil, err
		}
	}
	out := slices.Concat([]string{app.Name}, a.words, a.flags)
	if len(a.rest)+len(a.literal) > 0 {
		out = slices.Concat(out, []string{"--"}, a.rest, a.literal)
	}
	return out, nil
}

type arrangement struct {
	app     *cli.App
	command *cli.Command   // named by words; nil before the first word
	next    []*cli.Command // subcommands that may follow
	words   []string
	flags   []string
	rest    []string
	literal []string // all arguments after "--"
}

// takeArgument moves args[1], and its value if it is a flag with one, into the
// arrangement. It returns the remaining arguments, after one that was already taken.
func (a *arrangement) takeArgument(args []string) ([]string, error) {
	arg := args[1]
	switch {
	case arg == "--":
		a.literal = append([]string{}, args[2:]...)
		return nil, nil
	case len(arg) > 1 && arg[0] == '-':
		return a.takeFlag(args)
	case arg == "help" && len(a.words) == 0:
		a.flags = append(a.flags, "--help")
	case len(a.next) > 0:
		i := slices.IndexFunc(a.next, func(c *cli.Command) bool { return c.HasName(arg) })
		if i < 0 {
			return nil, a.explainUnknown(arg)
		}
		a.command, a.next = a.next[i], a.next[i].Subcommands
		a.words = append(a.words, arg)
	default:
		a.rest = append(a.rest, arg)
	}
	return args[1:], nil
}

// explainUnknown returns the error for a command that does not exist.
func (a *arrangement) explainUnknown(word string) error {
	unknown := strings.Join(append(slices.Clone(a.words), word), " ")
	names := suggestCommands(a.app.Commands, a.words, word)
	if len(names) == 0 {
		return usageError("there is no command %q; see: %s --help", unknown, strings.Join(append([]string{a.app.Name}, a.words...), " "))
	}
	for i, name := range names {
		names[i] = a.app.Name + " " + name
	}
	return usageError("there is no command %q; use: %s", unknown, strings.Join(names, ", or "))
}

func (a *arrangement) takeFlag(args []string) ([]string, error) {
	arg := args[1]
	name, _, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
	flags := memberFlags()
	if a.command != nil && (len(a.next) == 0 || findFlag(a.command.Flags, name) != nil) {
		flags = a.command.Flags
	} else if !slices.Contains([]string{"help", "h", "version", "v"}, name) && findFlag(flags, name) == nil {
		return nil, usageError("flag %s must follow the name of its command", arg)
	}
	a.flags = append(a.flags, arg)
	if _, isBool := findFlag(flags, name).(*cli.BoolFlag); hasValue || isBool || findFlag(flags, name) == nil || len(args) < 3 {
		return args[1:], nil
	}
	a.flags = append(a.flags, args[2])
	return args[2:], nil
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
type arity struct{ least, most int }

var (
	noArguments      = arity{}
	oneArgument      = arity{least: 1, most: 1}
	optionalArgument = arity{most: 1}
	anyArguments     = arity{most: math.MaxInt}
	someArguments    = arity{least: 1, most: math.MaxInt}
)

// check returns an error if a command has too few or too many arguments.
func (a arity) check(c *cli.Context) error {
	switch {
	case c.NArg() < a.least:
		missing := cmp.Or(c.Command.ArgsUsage, "more arguments")
		return usageError("missing argument: %s; see: %s --help", missing, c.Command.HelpName)
	case c.NArg() > a.most:
		return usageError("unexpected argument %q; see: %s --help", c.Args().Get(a.most), c.Command.HelpName)
	}
	return nil
}

// expect returns an action that checks the number of arguments, and then runs the given action.
func expect(arguments arity, action cli.ActionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		if err := arguments.check(c); err != nil {
			return err
		}
		return action(c)
	}
}
