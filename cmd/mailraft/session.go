package main

import (
	"bufio"
	"context"
	"io"
	"net/url"
	"os"
	"os/user"
	"slices"
	"strings"

	"mailraft/admin/api"

	"github.com/urfave/cli/v2"
)

// Most commands send requests to a running member and print the answer. This file has what these commands share:
// their common flags, and the session through which they reach the member's API.

const defaultSocket = "/var/lib/mailraft/mailraft.sock"

// Categories of flags that many commands share. The manual page describes these
// flags only once.
const (
	flagsConnection = "Connection"
	flagsChange     = "Changes"
	flagsOutput     = "Output"
	flagsFilter     = "Filters"
	flagsMember     = "Local member"
)

// connectionFlags select the member that a command sends its request to.
func connectionFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name:     "socket",
			Category: flagsConnection,
			Usage:    "`PATH` to the member's socket; default: $MAILRAFT_SOCKET, or the path in the member's configuration file",
		},
		&cli.StringFlag{
			Name:     "addr",
			Category: flagsConnection,
			Usage: "cluster address (`HOST:PORT`) of a remote member, or a comma-separated list to use the first that responds; " +
				"default: $MAILRAFT_ADDR; requires \"mailraft boundary enroll\"",
		},
		&cli.StringFlag{
			Name:     "identity",
			Category: flagsConnection,
			Usage: "`DIR` containing the certificate for --addr; default: $MAILRAFT_IDENTITY, " +
				"or \"mailraft\" in the user's configuration directory",
		},
	}
}

// memberFlags returns the flags of a command that sends requests to a member: its own flags, then the shared ones.
func memberFlags(own ...cli.Flag) []cli.Flag {
	return slices.Concat(own, connectionFlags(), []cli.Flag{outputFlag()})
}

// outputFlag selects the form of the output. The first form is the default.
// Without forms, it offers all that printList supports.
func outputFlag(forms ...string) cli.Flag {
	if forms == nil {
		forms = []string{outputTable, outputJSON, outputLines, outputID}
	}

	last := len(forms) - 1
	choice := strings.Join(forms[:last], ", ") + " or " + forms[last]
	return &cli.StringFlag{
		Name:     "output",
		Aliases:  []string{"o"},
		Category: flagsOutput,
		Value:    forms[0],
		Usage:    "output `FORMAT`: " + choice,
		Action: func(_ *cli.Context, form string) error {
			if !slices.Contains(forms, form) {
				return usageError("-o %s: expected %s", form, choice)
			}
			return nil
		},
	}
}

// changeFlags are the flags of every command that changes the boundary.
func changeFlags() []cli.Flag {
	return []cli.Flag{
		&cli.BoolFlag{Name: "dry-run", Category: flagsChange, Usage: "show the changes without making them"},
		reasonFlag,
	}
}

var reasonFlag = clearable{&cli.StringFlag{
	Name:     "reason",
	Category: flagsChange,
	Usage:    "`TEXT` to record along with your name and the time",
}}

// These functions define the many flags that have only a name and a help text. A word in backquotes
// in the help text names the value of the flag.

func stringFlag(name, usage string) *cli.StringFlag { return &cli.StringFlag{Name: name, Usage: usage} }

// clearable is a flag whose value may be empty, which means "none". No flag that selects something may be clearable.
type clearable struct{ *cli.StringFlag }

func clearableFlag(name, usage string) cli.Flag { return clearable{stringFlag(name, usage)} }

// presetFlag defines a flag whose value is preset unless the user gives another one.
func presetFlag(name, preset, usage string) cli.Flag {
	return &cli.StringFlag{Name: name, Value: preset, Usage: usage}
}

func requiredFlag(name, usage string) cli.Flag {
	return &cli.StringFlag{Name: name, Required: true, Usage: usage}
}

func boolFlag(name, usage string) *cli.BoolFlag { return &cli.BoolFlag{Name: name, Usage: usage} }
func intFlag(name, usage string) cli.Flag       { return &cli.IntFlag{Name: name, Usage: usage} }
func listFlag(name, usage string) cli.Flag      { return &cli.StringSliceFlag{Name: name, Usage: usage} }

// session is one run of a command.
type session struct {
	*cli.Context // has the flags and the arguments
	screen       // standard output, for people

	ctx      context.Context // ends when the user interrupts the command
	argument string          // the first argument, which most commands have as their only one
	client   *api.Client     // nil if the command needs no running member
	output   string          // value of --output
	isDryRun bool
	out      io.Writer // standard output, for programs
	errs     screen    // standard error
}

func newSession(c *cli.Context, client *api.Client) *session {
	return &session{
		Context:  c,
		screen:   screen{c.App.Writer},
		ctx:      c.Context,
		argument: c.Args().First(),
		client:   client,
		output:   c.String("output"),
		isDryRun: c.Bool("dry-run"),
		out:      c.App.Writer,
		errs:     screen{c.App.ErrWriter},
	}
}

// askMember returns the action of a command that sends requests to a member. The action checks the number of
// arguments, connects to the member, and calls run.
func askMember(arguments arity, run func(*session) error) cli.ActionFunc {
	return expect(arguments, func(s *session) (err error) {
		if s.client, err = newClient(s.Context); err != nil {
			return err
		}
		defer s.client.Close()
		return run(s)
	})
}

// get fetches a document from the API.
func get[T any](s *session, route string, q url.Values) (doc T, err error) {
	err = s.client.Get(s.ctx, route, q, &doc)
	return doc, err
}

func (s *session) getStatus() (api.Status, error) { return get[api.Status](s, "/v1/status", nil) }

// download copies a reply of the API to w, unchanged.
func (s *session) download(w io.Writer, route string, q url.Values, accept string) error {
	body, err := s.client.Open(s.ctx, route, q, accept)
	if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.Copy(w, body)
	return err
}

// anyOrder is a pointer to the body of a request for a change.
type anyOrder interface{ Common() *api.Order }

// post sends an order to the API. It adds what all orders share: who asks, why, and whether it is a dry run.
func post[T any](s *session, route string, q url.Values, order anyOrder) (answer T, err error) {
	*order.Common() = api.Order{DryRun: s.isDryRun, Reason: s.String("reason"), By: currentUser()}
	err = s.client.Post(s.ctx, route, q, order, &answer)
	return answer, err
}

// currentUser returns the name of the user who typed the command, also with sudo.
func currentUser() string {
	if name := os.Getenv("SUDO_USER"); name != "" {
		return name
	}
	if u, err := user.Current(); err == nil {
		return u.Username
	}
	return ""
}

// readNames returns the arguments, without the first skip ones. It replaces "-" by the first word of each line of
// standard input, so that the user can pipe the output of "-o id" into a command.
func (s *session) readNames(skip int) ([]string, error) {
	var names []string
	for _, arg := range s.Args().Slice()[min(skip, s.NArg()):] {
		if arg != "-" {
			names = append(names, arg)
			continue
		}

		lines := bufio.NewScanner(s.App.Reader)
		for lines.Scan() {
			if words := strings.Fields(lines.Text()); len(words) > 0 {
				names = append(names, words[0])
			}
		}
		if err := lines.Err(); err != nil {
			return nil, err
		}
		if len(names) == 0 {
			return nil, usageError("-: standard input is empty")
		}
	}
	return names, nil
}

// apiPath returns the escaped path of an API resource.
func apiPath(parts ...string) string {
	path := "/v1"
	for _, part := range parts {
		path += "/" + url.PathEscape(part)
	}
	return path
}

// example returns the end of a command's description. The manual page prints the
// command line as code.
func example(commandLine string) string { return "Example:\n  " + commandLine }
