package main

import (
	"mailraft/lab/bench"
	"mailraft/lab/build"

	"github.com/urfave/cli/v2"
)

// enduranceCommand is called by "make endurance", after the run.
func enduranceCommand() *cli.Command {
	return &cli.Command{
		Name: "endurance", Usage: `check the last "make endurance" run for resource leaks`,
		Description: "Reads bin/endurance.json and writes bin/endurance.svg. If the run passed and lasted at least an hour, also updates docs/development/endurance.md.",
		Action: func(c *cli.Context) error {
			root, err := build.FindRoot()
			if err != nil {
				return err
			}
			return bench.ReportEndurance(root, c.App.Writer)
		},
	}
}
