package main

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

// deploy/packaging/mailraft.bash must complete every command and flag.
func TestCompletionScript(t *testing.T) {
	const path = "../../deploy/packaging/mailraft.bash"
	old, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	_, function, ok := strings.Cut(string(old), "\n)\n")
	if !ok {
		t.Fatalf("%s is missing the table's end marker", path)
	}
	text := "# Bash completion for mailraft. To regenerate the table: go test ./cmd/mailraft -run TestCompletionScript -rewrite\ndeclare -gA _mailraft_words=(\n" +
		listCompletions("mailraft", listCommands(), nil) + ")\n" + function
	switch {
	case text == string(old):
	case !*rewrite:
		t.Errorf("%s is out of date: go test ./cmd/mailraft -run TestCompletionScript -rewrite", path)
	default:
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// listCompletions returns a line listing the words that can follow a command,
// plus such a line for each subcommand, recursively.
func listCompletions(name string, subcommands []*cli.Command, flags []cli.Flag) string {
	var words []string
	var below strings.Builder
	for _, c := range subcommands {
		if !c.Hidden {
			words = append(words, c.Name)
		}
		below.WriteString(listCompletions(name+" "+c.Name, c.Subcommands, c.Flags))
	}
	for _, f := range flags {
		if f.(cli.VisibleFlag).IsVisible() {
			words = append(words, "--"+f.Names()[0])
		}
	}
	return fmt.Sprintf("\t['%s']='%s'\n", name, strings.Join(append(words, "--help"), " ")) + below.String()
}
