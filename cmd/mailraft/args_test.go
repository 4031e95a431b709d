package main

import (
	"context"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

// clearableFlags lists the only flags that accept an empty value, keyed by
// command prefix.
var clearableFlags = map[string][]string{
	"":                      {"reason", "confirm"},
	"database":              {"imap", "site", "test-mailbox"},
	"directory application": {"rate", "webhook"},
	"directory domain":      {"database", "delimiters"},
	"directory mailbox":     {"database"},
	"directory next-hop":    {"ca", "tls-name", "credential", "helo-name", "rate", "fallback"},
	"dovecot setup":         {"listen"},
	"resubmit add":          {"correlation-id"},
}

func mayBeEmpty(command, flag string) bool {
	for prefix, flags := range clearableFlags {
		if strings.HasPrefix(command, prefix) && slices.Contains(flags, flag) {
			return true
		}
	}
	return false
}

// walkCommands calls visit for each leaf command, passing its full name.
func walkCommands(prefix string, commands []*cli.Command, visit func(name string, c *cli.Command)) {
	for _, c := range commands {
		if len(c.Subcommands) == 0 {
			visit(prefix+c.Name, c)
		}
		walkCommands(prefix+c.Name+" ", c.Subcommands, visit)
	}
}

func TestCommandsRejectEmptyConflictingAndExtraArguments(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("MAILRAFT_SOCKET", filepath.Join(t.TempDir(), "no.sock"))
	walkCommands("", listCommands(), func(name string, c *cli.Command) {
		t.Run(name, func(t *testing.T) {
			for _, flag := range c.Flags {
				checkFlagValues(t, name, flag)
			}
			checkArguments(t, name, c)
		})
	})
}

func checkFlagValues(t *testing.T, command string, flag cli.Flag) {
	app := newApp(nil, io.Discard, io.Discard)
	expect := func(wantsRefusal bool, args ...string) {
		t.Helper()
		_, _, err := reorderArguments(app, slices.Concat([]string{app.Name}, strings.Fields(command), args))
		if isRefused := exitCode(err) == exitUsage; isRefused != wantsRefusal {
			t.Errorf("%q: got %v, want rejection: %t", args, err, wantsRefusal)
		}
	}

	names := flag.Names()
	name, alias := "--"+names[0], "-"+names[len(names)-1]
	if _, isBool := flag.(*cli.BoolFlag); isBool {
		expect(true, name, alias+"=false")
		return
	}

	_, isList := flag.(*cli.StringSliceFlag)
	_, isClearableList := flag.(clearableList) // setListFromFlag checks its empty values
	expect(!isList && !isClearableList, name, "1", alias+"=2")
	expect(false, name, "1", name, "1")

	needsText := !mayBeEmpty(command, names[0]) && !isClearableList
	expect(needsText, name, "")
	expect(needsText, alias, " ")
	expect(needsText, name+"=")
	expect(true, name)
	expect(true, name, name, "1")
	expect(true, name, "--help")
	expect(true, name, "-h")
}

// checkArguments checks that a command rejects empty arguments and more
// arguments than its synopsis allows.
func checkArguments(t *testing.T, name string, c *cli.Command) {
	expectRefusal := func(want string, arguments ...string) {
		t.Helper()
		args := strings.Fields("mailraft " + name)
		for _, flag := range c.Flags {
			if flag.(cli.RequiredFlag).IsRequired() {
				args = append(args, "--"+flag.Names()[0], "x")
			}
		}

		ctx, cancel := context.WithCancel(t.Context())
		cancel() // so that a command does nothing even if it accepts the arguments
		var out strings.Builder
		run(ctx, append(args, arguments...), strings.NewReader(""), &out, &out)
		if !strings.Contains(out.String(), want) && !strings.Contains(out.String(), "requires Linux") {
			t.Errorf("%q: got %q, want %q", arguments, out.String(), want)
		}
	}

	// "config set" accepts an empty value, which restores a parameter's default.
	takesValues := name == "config set"
	if count := len(strings.Fields(c.ArgsUsage)); count > 0 && !takesValues {
		expectRefusal("arguments must not be empty", append(slices.Repeat([]string{"x"}, count-1), "")...)
	}
	if isList := strings.Contains(c.ArgsUsage, "…") || strings.Contains(c.ArgsUsage, "..."); !isList {
		expectRefusal("unexpected argument", "a", "b", "c", "d")
	}
}
