package main

import (
	"errors"

	"mailraft/lab/bench"
	"mailraft/lab/internal/build"

	"github.com/urfave/cli/v2"
)

func benchCommandsCommand() *cli.Command {
	return &cli.Command{
		Name: "commands", Usage: "time the commands, API routes and console pages with a long queue",
		Description: "Exits with status 1 if the queue's status or a list takes over a second, or if something grows faster than it should.",
		Flags: []cli.Flag{
			&cli.IntFlag{Name: "queued", Value: 100_000, Usage: "compare `N` queued and N delivered messages with a tenth of each"},
			&cli.StringFlag{Name: "keep", Usage: "`DIR` in which to keep the prepared clusters for later runs on the same day"},
			&cli.StringFlag{Name: "only", Usage: "time only the rows that match `REGEXP`"},
			roundsFlag(3), exeFlag, dirFlag,
		},
		Action: func(c *cli.Context) error {
			root, err := build.Root()
			if err != nil {
				return err
			}

			b := bench.Commands{
				Plan:   bench.Plan{Rounds: c.Int("rounds"), Out: c.App.Writer},
				Queued: c.Int("queued"),
				Keep:   c.String("keep"),
				Only:   c.String("only"),
			}
			if b.Queued < 1000 || b.Rounds < 1 {
				return errors.New("--queued must be at least 1000, and --rounds at least 1")
			}
			return runPlan(c, &b.Plan, func() error { return b.Run(c.Context, root) })
		},
	}
}
