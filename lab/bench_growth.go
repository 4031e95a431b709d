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
		Name: "growth", Usage: "measure how performance scales with the number of stored messages",
		Description: "Benchmarks a temporary cluster for each message count and writes a report. A million 2 KB messages take 15 GB of disk space and about half an hour.",
		Flags: []cli.Flag{
			&cli.IntSliceFlag{
				Name:  "held",
				Value: cli.NewIntSlice(10_000, 100_000, 1_000_000),
				Usage: "preload the Safety Net with `N` messages (repeatable)",
			},
			&cli.StringFlag{Name: "size", Value: "2KiB", Usage: "`SIZE` of each message"},
			roundsFlag(3), timeFlag(4 * time.Second),
			&cli.StringFlag{Name: "write", Value: "bin/growth.md", Usage: "output `FILE`"},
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
				return fmt.Errorf("--held must be positive, got %d", g.Held[0])
			}
			return runPlan(c, &g.Plan, func() error { return g.Report(c.Context, c.String("write")) })
		},
	}
}

func benchTrackingCommand() *cli.Command {
	return &cli.Command{
		Name: "tracking", Usage: "measure the disk usage and search speed of tracking records",
		Description: "Requires root to drop the page cache. 20 million records take 8 GB of disk space and about half an hour.",
		Flags: []cli.Flag{
			&cli.IntSliceFlag{
				Name:  "records",
				Value: cli.NewIntSlice(1_000_000, 5_000_000, 20_000_000),
				Usage: "test with `N` records (repeatable)",
			},
			&cli.StringFlag{Name: "write", Value: "bin/tracking.md", Usage: "output `FILE`"},
			dirFlag,
		},
		Action: func(c *cli.Context) error {
			t := bench.Tracking{Dir: c.String("dir"), Counts: c.IntSlice("records"), Out: c.App.Writer}
			slices.Sort(t.Counts)
			return t.Report(c.Context, c.String("write"))
		},
	}
}
