package main

import (
	"context"
	"io"
	"net/url"
	"os"
	"os/user"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/api/addressfile"
	"mailraft/internal/mail"

	"github.com/urfave/cli/v2"
)

// This file defines session, the state passed to a running command, along with
// the common flags and the helpers for calling a member's API.

const defaultSocket = "/var/lib/mailraft/mailraft.sock"

// Categories for common flags. The manual page describes these flags once,
// rather than under every command.
const (
	flagsConnection = "Connection"
	flagsChange     = "Changes"
	flagsOutput     = "Output"
	flagsFilter     = "Filters"
	flagsMember     = "Local member"
)

// connectionFlags returns the flags that select which member to connect to.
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

// memberFlags returns the flags for a command that talks to a member: its own,
// followed by the connection and output flags.
func memberFlags(own ...cli.Flag) []cli.Flag {
	return slices.Concat(own, connectionFlags(), []cli.Flag{outputFlag()})
}

// outputFlag returns an --output flag that accepts the given formats and
// defaults to the first. With no arguments, it accepts every format that
// [printList] supports.
func outputFlag(formats ...string) cli.Flag {
	if formats == nil {
		formats = []string{outputTable, outputJSON, outputJSONLines, outputID}
	}

	last := len(formats) - 1
	choice := strings.Join(formats[:last], ", ") + " or " + formats[last]
	return &cli.StringFlag{
		Name:     "output",
		Aliases:  []string{"o"},
		Category: flagsOutput,
		Value:    formats[0],
		Usage:    "output `FORMAT`: " + choice,
		Action: func(_ *cli.Context, format string) error {
			if !slices.Contains(formats, format) {
				return usageError("-o %s: expected %s", format, choice)
			}
			return nil
		},
	}
}

// changeFlags returns the flags shared by all commands that change the cluster.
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

// The following are shorthands for simple flags. A backquoted word in usage
// becomes the placeholder for the flag's value in help.

func stringFlag(name, usage string) *cli.StringFlag { return &cli.StringFlag{Name: name, Usage: usage} }

// clearable marks a string flag that accepts an empty value, meaning "none".
// [reorderArguments] rejects an empty value for any other flag. Never use it
// for a flag that selects objects, since an unset shell variable could then
// select everything.
type clearable struct{ *cli.StringFlag }

func clearableFlag(name, usage string) cli.Flag { return clearable{stringFlag(name, usage)} }

// clearableList is like clearable, for a flag that can be repeated.
type clearableList struct{ *cli.StringSliceFlag }

func clearableListFlag(name, usage string) cli.Flag {
	return clearableList{&cli.StringSliceFlag{Name: name, Usage: usage + `; can be repeated; "set" replaces the list, and '' clears it`}}
}

// flagWithDefault returns a string flag with a default value.
func flagWithDefault(name, defaultValue, usage string) cli.Flag {
	return &cli.StringFlag{Name: name, Value: defaultValue, Usage: usage}
}

func requiredFlag(name, usage string) cli.Flag {
	return &cli.StringFlag{Name: name, Required: true, Usage: usage}
}

func boolFlag(name, usage string) *cli.BoolFlag { return &cli.BoolFlag{Name: name, Usage: usage} }
func intFlag(name, usage string) cli.Flag       { return &cli.IntFlag{Name: name, Usage: usage} }
func listFlag(name, usage string) cli.Flag      { return &cli.StringSliceFlag{Name: name, Usage: usage} }

// A session is a single invocation of a command.
type session struct {
	*cli.Context // flags and arguments
	screen       // sanitized standard output, for people

	ctx      context.Context // canceled when the user interrupts the command
	argument string          // first positional argument, or ""
	client   *api.Client     // nil if the command doesn't connect to a member
	output   string          // value of --output
	isDryRun bool
	rawOut   io.Writer // raw standard output, for programs
	errs     screen    // sanitized standard error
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
		rawOut:   c.App.Writer,
		errs:     screen{c.App.ErrWriter},
	}
}

// connectedAction returns an action that connects to a member. It checks the
// number of positional arguments, then calls run with a session that has an API
// client.
func connectedAction(arguments arity, run func(*session) error) cli.ActionFunc {
	return sessionAction(arguments, func(s *session) (err error) {
		if s.client, err = newClient(s.Context); err != nil {
			return err
		}
		defer s.client.Close()
		return run(s)
	})
}

// get sends a GET request to the API and decodes the response as a T.
func get[T any](s *session, route string, q url.Values) (doc T, err error) {
	err = s.client.Get(s.ctx, route, q, &doc)
	return doc, err
}

func (s *session) getStatus() (api.Status, error) { return get[api.Status](s, "/v1/status", nil) }

// download copies an API response to w unchanged. accept is the media type to request.
func (s *session) download(w io.Writer, route string, q url.Values, accept string) error {
	body, err := s.client.Open(s.ctx, route, q, accept)
	if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.Copy(w, body)
	return err
}

// anyRequest is a pointer to any request body that embeds [api.ChangeRequest].
type anyRequest interface{ Common() *api.ChangeRequest }

// post sends req to the API and decodes the response as a T. It first
// overwrites req's common fields with the current user, --reason and --dry-run.
func post[T any](s *session, route string, q url.Values, req anyRequest) (resp T, err error) {
	*req.Common() = api.ChangeRequest{DryRun: s.isDryRun, Reason: s.String("reason"), By: currentUser()}
	err = s.client.Post(s.ctx, route, q, req, &resp)
	return resp, err
}

// currentUser returns the name of the user who ran the command, even under
// sudo, or "" if it's unknown.
func currentUser() string {
	if name := os.Getenv("SUDO_USER"); name != "" {
		return name
	}
	if u, err := user.Current(); err == nil {
		return u.Username
	}
	return ""
}

// readNames returns the positional arguments, starting at index skip. An
// argument of "-" expands to the first word of each line on standard input, so
// the output of "-o id" can be piped into a command, along with its escapes.
func (s *session) readNames(skip int) ([]string, error) {
	var names []string
	for _, arg := range s.Args().Slice()[min(skip, s.NArg()):] {
		if arg != "-" {
			names = append(names, mail.UnescapeControls(arg))
			continue
		}

		content, err := io.ReadAll(s.App.Reader)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(string(addressfile.DecodeText(content))) {
			if words := strings.Fields(line); len(words) > 0 {
				names = append(names, mail.UnescapeControls(words[0]))
			}
		}
		if len(names) == 0 {
			return nil, usageError("-: standard input is empty")
		}
	}
	return names, nil
}

// apiPath escapes parts and joins them into a path under /v1.
func apiPath(parts ...string) string {
	path := "/v1"
	for _, part := range parts {
		path += "/" + url.PathEscape(part)
	}
	return path
}

// example formats commandLine for the end of a command's help text. The manual
// page renders it as code.
func example(commandLine string) string { return "Example:\n  " + commandLine }
