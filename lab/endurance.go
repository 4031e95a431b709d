package main

import (
	"mailraft/lab/bench"
	"mailraft/lab/internal/build"

	"github.com/urfave/cli/v2"
)

// enduranceCommand returns the command that "make endurance" uses to analyze
// the results once the test has finished.
func enduranceCommand() *cli.Command {
	return &cli.Command{
		Name: "endurance", Usage: `check the last "make endurance" run for resource leaks`,
		Description: "Reads bin/endurance.json and writes bin/endurance.svg. If the run passed and lasted at least an hour, also updates docs/development/endurance.md.",
		Action: func(c *cli.Context) error {
			root, err := build.Root()
			if err != nil {
				return err
			}
			return bench.ReportEndurance(root, c.App.Writer)
		},
	}
}
