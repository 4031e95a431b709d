package main

import (
	"regexp"
	"testing"

	"github.com/urfave/cli/v2"
)

// visitCommands calls visit for each command and subcommand, passing its full name.
func visitCommands(commands []*cli.Command, group string, visit func(name string, c *cli.Command)) {
	for _, c := range commands {
		visit(group+c.Name, c)
		visitCommands(c.Subcommands, group+c.Name+" ", visit)
	}
}

func TestOnlyThreeOverrideFlagsExist(t *testing.T) {
	meanings := map[string]*regexp.Regexp{
		"force":   regexp.MustCompile("^continue even if "),
		"now":     regexp.MustCompile("^do not wait for "),
		"confirm": regexp.MustCompile("^`NAME` of the .*, to accept that "),
	}
	insists := regexp.MustCompile(`\b(force|yes|confirm|although|anyway|regardless|override|unsafe|even if|without checking)\b`)
	visitCommands(listCommands(), "", func(command string, c *cli.Command) {
		for _, f := range c.Flags {
			name, usage := f.Names()[0], f.(cli.DocGenerationFlag).GetUsage()
			meaning, mayInsist := meanings[name]
			switch {
			case mayInsist && !meaning.MatchString(usage):
				t.Errorf("%s --%s does not have the standard meaning %q: %s", command, name, meaning, usage)
			case !mayInsist && insists.MatchString(name+" "+usage):
				t.Errorf("%s --%s: use forceFlag, nowFlag or confirmFlag instead: %s", command, name, usage)
			}
		}
	})
}
