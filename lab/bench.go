package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"mailraft/lab/bench"
	"mailraft/lab/internal/build"

	"github.com/urfave/cli/v2"
)

// This file defines the "bench" command, which has a subcommand for each
// benchmark. It only translates flags into plans for package bench to run.

// Flags shared by several benchmarks and read by runPlan.
var (
	exeFlag = &cli.StringSliceFlag{Name: "exe", Usage: "`PATH` to the mailraft binary to benchmark (default: build from source)"}
	dirFlag = &cli.StringFlag{Name: "dir", Usage: "`DIR` on the disk to benchmark (default: the system temporary directory)"}
)

func loadFlag() cli.Flag {
	return &cli.StringFlag{
		Name:  "load",
		Value: "10KB:50",
		Usage: "message size and number of concurrent sessions, as `SIZE:SESSIONS`",
	}
}

func roundsFlag(n int) cli.Flag {
	return &cli.IntFlag{Name: "rounds", Value: n, Usage: "report the median of `N` rounds"}
}

func timeFlag(d time.Duration) cli.Flag {
	return &cli.DurationFlag{Name: "time", Value: d, Usage: "duration of each measurement"}
}

func warmFlag() cli.Flag {
	return &cli.DurationFlag{Name: "warm", Value: time.Second, Usage: "warm-up time before each measurement"}
}

func benchCommand() *cli.Command {
	return &cli.Command{
		Name: "bench", Usage: "measure how fast mailraft accepts and delivers mail",
		Subcommands: []*cli.Command{
			benchSMTPCommand(),
			benchRoundsCommand(),
			benchLifeCommand(),
			benchElectionsCommand(),
			benchFailoverCommand(),
			benchReportCommand(),
			benchGrowthCommand(),
			benchTrackingCommand(),
			benchCommandsCommand(),
		},
	}
}

func benchSMTPCommand() *cli.Command {
	return &cli.Command{
		Name: "smtp", Usage: "send mail to an SMTP server as fast as it will accept it", ArgsUsage: "HOST:PORT...",
		Description: "Never run this against a server that delivers to real mailboxes.\nEach session sends random messages over one connection, waiting for each reply before sending the next.",
		Flags: []cli.Flag{
			loadFlag(), timeFlag(10 * time.Second), warmFlag(),
			&cli.StringFlag{Name: "to", Value: bench.Recipient, Usage: "recipient `ADDRESS`"},
			&cli.DurationFlag{Name: "every", Usage: "minimum interval between messages in each session"},
		},
		Action: runBenchSMTP,
	}
}

func runBenchSMTP(c *cli.Context) error {
	cell, err := bench.ParseCell(c.String("load"))
	if err != nil {
		return fmt.Errorf("--load: %v", err)
	}
	if c.NArg() == 0 {
		return errors.New("missing HOST:PORT argument")
	}
	lastShown := time.Now()
	l := bench.Load{Targets: c.Args().Slice(), Sessions: cell.Sessions, Size: cell.Size, Warm: c.Duration("warm"), Time: c.Duration("time"),
		To: c.String("to"), Every: c.Duration("every"), Progress: func(n int) {
			if time.Since(lastShown) > time.Second/4 {
				lastShown = time.Now()
				fmt.Fprintf(c.App.ErrWriter, "\r%d messages ", n)
			}
		}}
	r := l.Run(c.Context)
	fmt.Fprintf(c.App.ErrWriter, "\r%30s\r", "")
	fmt.Fprintf(c.App.Writer, "%d messages in %s: %.0f/s, %.1f MB/s; latency p10 %s, p50 %s, p90 %s, p99 %s, max %s; %d errors\n",
		r.Messages, r.Time,
		r.Rate(), r.Rate()*float64(cell.Size)/1e6,
		r.Percentile(10), r.Percentile(50), r.Percentile(90), r.Percentile(99), r.Percentile(100), r.Errors)
	if r.Err != nil {
		return fmt.Errorf("first error: %w", r.Err)
	}
	return nil
}

func benchRoundsCommand() *cli.Command {
	return &cli.Command{
		Name: "rounds", Usage: "compare how fast mailraft builds and Postfix accept mail",
		Description: "Repeat --exe for each binary. Results are labeled with the name of the binary's directory.",
		Flags: []cli.Flag{
			exeFlag, dirFlag,
			&cli.BoolFlag{Name: "postfix", Usage: "include Postfix"},
			&cli.StringFlag{Name: "against", Usage: "parameter setting to compare with the defaults, as `NAME=VALUE`"},
			&cli.StringSliceFlag{
				Name: "load", Value: cli.NewStringSlice("10KB:50", "75KB:50"),
				Usage: "message size and concurrency, as `SIZE:SESSIONS` (repeatable)",
			},
			roundsFlag(3), timeFlag(4 * time.Second), warmFlag(),
			&cli.DurationFlag{Name: "sync-time", Usage: "delay to add to every disk sync on all servers (requires strace)"},
			&cli.StringFlag{Name: "profiles", Usage: "`DIR` for the members' CPU profiles"},
		},
		Action: runBenchRounds,
	}
}

func runBenchRounds(c *cli.Context) error {
	p := bench.Plan{Postfix: c.Bool("postfix"), Rounds: c.Int("rounds"), Time: c.Duration("time"), Warm: c.Duration("warm"),
		SyncTime: c.Duration("sync-time"), Profiles: c.String("profiles"), Against: c.String("against"), Out: c.App.Writer}
	for _, text := range c.StringSlice("load") {
		cell, err := bench.ParseCell(text)
		if err != nil {
			return fmt.Errorf("--load: %v", err)
		}
		p.Cells = append(p.Cells, cell)
	}
	return runPlan(c, &p, func() error {
		rows, missing := p.Run(c.Context)
		bench.Table(c.App.Writer, rows)
		return errors.Join(missing...)
	})
}

func benchLifeCommand() *cli.Command {
	return &cli.Command{
		Name: "life", Usage: "compare mailraft builds and Postfix on end-to-end delivery or relaying",
		Description: "Repeat --exe for each binary. Results are labeled with the name of the binary's directory.",
		Flags: []cli.Flag{
			exeFlag, dirFlag, roundsFlag(5),
			&cli.BoolFlag{Name: "postfix", Usage: "include Postfix"},
			&cli.StringSliceFlag{
				Name: "mail", Value: cli.NewStringSlice("real"),
				Usage: "`KIND` (repeatable): " + bench.ScenarioNames,
			},
			&cli.BoolFlag{Name: "bad-day", Usage: "compare normal and congested queues (realistic mail, both certificates)"},
			&cli.StringFlag{Name: "profiles", Usage: "`DIR` for the members' CPU profiles"},
			&cli.DurationFlag{Name: "time", Value: 10 * time.Second, Usage: "duration of each CPU profile"},
		},
		Action: runBenchLife,
	}
}

func runBenchLife(c *cli.Context) error {
	var scenarios []bench.Scenario
	for _, name := range c.StringSlice("mail") {
		scenario, err := bench.LookupScenario(name)
		if err != nil {
			return fmt.Errorf("--mail: %v", err)
		}
		scenarios = append(scenarios, scenario)
	}
	p := bench.Plan{
		Postfix:  c.Bool("postfix"),
		Rounds:   c.Int("rounds"),
		Profiles: c.String("profiles"),
		Time:     c.Duration("time"),
		Out:      c.App.Writer,
	}
	return runPlan(c, &p, func() error {
		if c.Bool("bad-day") {
			good, bad, err := p.CompareCongestion(c.Context)
			if err == nil {
				bench.ScenarioTable(c.App.Writer, [][]bench.ScenarioResults{good})
				bench.CongestionTable(c.App.Writer, good, bad)
			}
			return err
		}
		results, err := p.Compare(c.Context, []bench.Key{bench.RSA}, scenarios...)
		if err != nil {
			return err
		}
		if scenarios[0].IsRelayed() {
			bench.RelayTable(c.App.Writer, results)
		} else {
			bench.ScenarioTable(c.App.Writer, results)
		}
		return nil
	})
}

func benchElectionsCommand() *cli.Command {
	return &cli.Command{
		Name: "elections", Usage: "count leader elections in a three-member cluster under full load",
		Description: "Exits with status 0 if there were no elections, and 1 otherwise.",
		Flags:       []cli.Flag{loadFlag(), timeFlag(10 * time.Minute), exeFlag, dirFlag},
		Action: func(c *cli.Context) error {
			cell, err := bench.ParseCell(c.String("load"))
			if err != nil {
				return fmt.Errorf("--load: %v", err)
			}
			p := bench.Plan{Time: c.Duration("time"), Out: c.App.Writer}
			return runPlan(c, &p, func() error {
				elections, err := p.Elections(c.Context, cell)
				if err == nil && elections > 0 {
					return fmt.Errorf("unexpected elections with no fault injected: %d", elections)
				}
				return err
			})
		},
	}
}

func benchFailoverCommand() *cli.Command {
	return &cli.Command{
		Name: "failover", Usage: "measure how long mail is delayed when the leader crashes",
		Description: "Moves the leadership and restarts a member before each crash. Repeat --exe for each binary.",
		Flags:       []cli.Flag{exeFlag, dirFlag, roundsFlag(5)},
		Action: func(c *cli.Context) error {
			p := bench.Plan{Rounds: c.Int("rounds"), Out: c.App.Writer}
			return runPlan(c, &p, func() error { return p.Failovers(c.Context) })
		},
	}
}

// runPlan fills in p.Dir and p.Exes from the flags, building mailraft from
// source if --exe wasn't given, and calls run. p.Dir is a temporary directory
// that's removed afterwards.
func runPlan(c *cli.Context, p *bench.Plan, run func() error) (err error) {
	if p.Dir, err = os.MkdirTemp(c.String("dir"), "mailraft-bench-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(p.Dir)) }()
	for _, exe := range c.StringSlice("exe") {
		if exe, err = filepath.Abs(exe); err != nil {
			return err
		}
		p.Exes = append(p.Exes, exe)
	}
	if len(p.Exes) == 0 {
		p.Exes = []string{filepath.Join(p.Dir, "mailraft")}
		if err := build.Mailraft(p.Exes[0]); err != nil {
			return err
		}
	}
	return run()
}

// benchReportCommand returns the command that "make bench" runs.
func benchReportCommand() *cli.Command {
	return &cli.Command{
		Name: "report", Usage: "run all benchmarks against Postfix and update docs/development/benchmarks.md and the README",
		Flags: []cli.Flag{roundsFlag(5), timeFlag(2 * time.Second), dirFlag},
		Action: func(c *cli.Context) error {
			root, err := build.Root()
			if err != nil {
				return err
			}
			p := bench.Plan{
				Postfix: true,
				Rounds:  c.Int("rounds"),
				Warm:    500 * time.Millisecond,
				Time:    c.Duration("time"),
				Out:     c.App.Writer,
			}
			return runPlan(c, &p, func() error { return p.Report(c.Context, root) })
		},
	}
}
