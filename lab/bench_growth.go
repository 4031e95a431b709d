package main

import (
	"fmt"
	"slices"
	"time"

	"mailraft/internal/mail"
	"mailraft/lab/bench"

	"github.com/urfave/cli/v2"
)

func benchGrowthCommand() *cli.Command {
	return &cli.Command{
		Name: "growth", Usage: "measure how the speed depends on the number of stored messages, and write the results",
		Description: "It creates, measures and removes a boundary for each number. A million messages of 2 KB need 15 GB of disk space and about half an hour.",
		Flags: []cli.Flag{
			&cli.IntSliceFlag{
				Name:  "held",
				Value: cli.NewIntSlice(10_000, 100_000, 1_000_000),
				Usage: "number `N` of messages in the Safety Net; can be repeated",
			},
			&cli.StringFlag{Name: "size", Value: "2KiB", Usage: "`SIZE` of each message"},
			roundsFlag(3), timeFlag(4 * time.Second),
			&cli.StringFlag{Name: "write", Value: "bin/growth.md", Usage: "`FILE` for the results"},
			exeFlag, dirFlag,
		},
		Action: func(c *cli.Context) error {
			size, err := mail.ParseSize(c.String("size"))
			if err != nil {
				return fmt.Errorf("--size: %v", err)
			}
			g := bench.Growth{Plan: bench.Plan{Rounds: c.Int("rounds"), Warm: time.Second, Time: c.Duration("time"), Out: c.App.Writer},
				Held: c.IntSlice("held"), Size: int(size)}
			slices.Sort(g.Held)
			if g.Held[0] < 1 {
				return fmt.Errorf("--held: %d: want more than 0", g.Held[0])
			}
			return runPlan(c, &g.Plan, func() error { return g.Report(c.Context, c.String("write")) })
		},
	}
}

func benchTrackingCommand() *cli.Command {
	return &cli.Command{
		Name: "tracking", Usage: "measure the size and the speed of tracking records, and write the results",
		Description: "20 million records need 8 GB of disk space and about half an hour. It requires root, to drop cached files.",
		Flags: []cli.Flag{
			&cli.IntSliceFlag{
				Name:  "records",
				Value: cli.NewIntSlice(1_000_000, 5_000_000, 20_000_000),
				Usage: "number `N` of records; can be repeated",
			},
			&cli.StringFlag{Name: "write", Value: "bin/tracking.md", Usage: "`FILE` for the results"},
			dirFlag,
		},
		Action: func(c *cli.Context) error {
			t := bench.Tracking{Dir: c.String("dir"), Counts: c.IntSlice("records"), Out: c.App.Writer}
			slices.Sort(t.Counts)
			return t.Report(c.Context, c.String("write"))
		},
	}
}
