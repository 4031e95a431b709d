package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"time"

	"mailraft/lab/internal/build"
	"mailraft/lab/soak"

	"github.com/urfave/cli/v2"
)

func relaySoakCommand() *cli.Command {
	return &cli.Command{
		Name:  "relay-soak",
		Usage: "run a local three-member relay with recurring faults, and check for lost mail, duplicates and leaks",
		Description: `Prints a line after each fault. Ctrl-C ends the test early, with a final audit and the report.
Exits with status 1 and keeps the data and logs if a check fails. Also keeps the data if a resource ends over its limit.`,
		Flags: []cli.Flag{
			&cli.DurationFlag{Name: "time", Value: time.Hour, Usage: "how long to run, such as 72h"},
			&cli.DurationFlag{Name: "interval", Value: 2 * time.Minute, Usage: "how long to send mail for each fault"},
			&cli.StringFlag{Name: "dir", Value: "/var/tmp", Usage: "`DIR` on the disk to test, in which to create a temporary directory"},
			&cli.StringFlag{Name: "exe", Usage: "mailraft `BINARY` to test (default: built in --dir, which must not be mounted noexec)"},
		},
		Action: runRelaySoak,
	}
}

func runRelaySoak(c *cli.Context) error {
	o := soak.Options{Exe: c.String("exe"), Time: c.Duration("time"), Interval: c.Duration("interval"), Out: c.App.Writer}
	if o.Interval < 5*time.Second || o.Time < o.Interval {
		return errors.New("--interval must be at least 5s, and --time at least as long as --interval")
	}
	parent, err := filepath.Abs(c.String("dir"))
	if err != nil {
		return err
	}
	if o.Dir, err = os.MkdirTemp(parent, "mailraft-soak-"); err != nil {
		return err
	}
	if o.Exe == "" {
		o.Exe = filepath.Join(o.Dir, "mailraft")
		if err := build.Mailraft(o.Exe); err != nil {
			return err
		}
	}

	fmt.Fprintf(o.Out, "Running for %s in %s. Press Ctrl-C to end early.\n", o.Time, o.Dir)
	defer context.AfterFunc(c.Context, func() {
		signal.Reset(os.Interrupt)
		fmt.Fprintln(o.Out, "Waiting for the queue to empty, for the final audit. Press Ctrl-C again to skip it.")
	})()
	isOverLimit, err := soak.Run(c.Context, o)
	if err != nil {
		return fmt.Errorf("%w\ndata and logs are in %s", err, o.Dir)
	}
	if isOverLimit {
		fmt.Fprintln(o.Out, "\nNo check failed, but a resource ended over its limit. Run for longer to tell a leak from a spike.")
		fmt.Fprintf(o.Out, "Data and heap profile are in %s.\n", o.Dir)
		return nil
	}
	fmt.Fprintln(o.Out, "\nAll checks passed.")
	return os.RemoveAll(o.Dir)
}
