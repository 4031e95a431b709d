package main

import (
	"io"
	"strings"
	"testing"
)

// everydayCommands holds the commands listed in the help template, with their
// descriptions.
var everydayCommands = func() (all []struct{ name, purpose string }) {
	for line := range strings.Lines(helpTemplate) {
		if name, purpose, found := strings.Cut(strings.TrimSpace(line), "\t"); found {
			all = append(all, struct{ name, purpose string }{name, purpose})
		}
	}
	return all
}()

func TestFirstScreenOfHelpHasEverydayCommands(t *testing.T) {
	const rows, columns = 24, 80
	var out strings.Builder
	if code := run(t.Context(), []string{"mailraft", "--help"}, nil, &out, io.Discard); code != 0 {
		t.Fatalf("exit code %d", code)
	}
	lines := strings.Split(out.String(), "\n")
	for _, line := range lines {
		if len([]rune(line)) > columns {
			t.Errorf("the line is wider than the screen: %s", line)
		}
	}
	screen := strings.Join(lines[:rows], "\n")
	for _, c := range everydayCommands {
		if !strings.Contains(screen, c.name) {
			t.Errorf("first screen is missing %q:\n%s", c.name, screen)
		}
		if err := checkCommandLine(strings.Fields(c.name)); err != nil {
			t.Error(err)
		}
	}
	if len(everydayCommands) != 12 {
		t.Errorf("there are %d everyday commands, want 12", len(everydayCommands))
	}
}

func TestHostCommandsRequireLinux(t *testing.T) {
	for _, c := range requireLinux(hostCommand(), "darwin").Subcommands {
		if err := c.Action(nil); err == nil || !strings.Contains(err.Error(), "requires Linux") {
			t.Errorf("host %s: got %v", c.Name, err)
		}
	}
}
