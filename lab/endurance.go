package main

import (
	"os"
	"path/filepath"
	"time"

	"mailraft/lab/bench"
	"mailraft/lab/build"

	"github.com/urfave/cli/v2"
)

// enduranceCommand is called by "make endurance".
func enduranceCommand() *cli.Command {
	return &cli.Command{
		Name: "endurance", Usage: "send real mail for a long time with restarts and failovers, and check that nothing is lost or grows",
		Description: "Writes bin/endurance.json and bin/endurance.svg. A good run of at least 30 minutes also writes docs/endurance.md.",
		Flags: []cli.Flag{
			timeFlag(time.Hour), dirFlag,
			&cli.IntFlag{Name: "rate", Value: 4, Usage: "`N` messages a second"},
			&cli.BoolFlag{Name: "redraw", Usage: "send no mail, and use the samples of the last run"},
		},
		Action: runEndurance,
	}
}

func runEndurance(c *cli.Context) error {
	root, err := build.FindRoot()
	if err != nil {
		return err
	}
	if !c.Bool("redraw") {
		if err := measureEndurance(c, root); err != nil {
			return err
		}
	}
	return bench.ReportEndurance(root, c.App.Writer)
}

// measureEndurance compiles and runs the members. If the run fails, their directories stay, because they have the logs.
func measureEndurance(c *cli.Context, root string) error {
	dir, err := os.MkdirTemp(c.String("dir"), "mailraft-endurance-")
	if err != nil {
		return err
	}
	e := bench.Endurance{Exe: filepath.Join(dir, "mailraft"), Dir: dir, Time: c.Duration("time"), Rate: c.Int("rate"), Out: c.App.Writer}
	if err := build.Mailraft(e.Exe, build.QuickErasure...); err != nil {
		return err
	}
	if err := e.Run(c.Context, root); err != nil {
		return err
	}
	return os.RemoveAll(dir)
}
