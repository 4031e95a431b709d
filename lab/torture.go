package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"text/tabwriter"
	"time"

	"mailraft/lab/internal/build"
	"mailraft/lab/torture"

	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"
)

// The "torture" command injects random faults into a real cluster under load,
// and checks that no accepted mail is lost. This file handles its flags and
// output, and package torture runs the test.

func tortureCommand() *cli.Command {
	return &cli.Command{
		Name:  "torture",
		Usage: "inject process, disk, network and clock faults into a local cluster under load and check for lost mail",
		Description: `The seed determines the sequence of faults. Network and disk space faults require root
and are isolated in their own namespaces. Any skipped faults are listed in the output.
Exits with status 0 if all checks pass. Otherwise, exits with status 1, keeps the data directories
and prints the command to repeat the run.`,
		Flags: []cli.Flag{
			topologyFlag(),
			&cli.Uint64Flag{Name: "seed", Usage: "seed `NUMBER` for the sequence of faults (default: different on each run)"},
			&cli.DurationFlag{
				Name:  "time",
				Value: 10 * time.Minute,
				Usage: "how long to inject faults, excluding recovery and checks",
			},
			&cli.StringFlag{Name: "dir", Usage: "`DIR` for data and logs (default: a temporary directory)"},
		},
		Action: runTorture,
	}
}

func runTorture(c *cli.Context) error {
	if ran, err := torture.RunInNamespaces(); ran {
		return propagateExit(err)
	}
	dir, err := workDir(c, "mailraft-torture-")
	if err != nil {
		return err
	}
	seed := c.Uint64("seed")
	if !c.IsSet("seed") {
		seed = uint64(time.Now().UnixNano()) % 1_000_000
	}
	exe := filepath.Join(dir, "mailraft")
	if err := build.Mailraft(exe, slices.Concat(build.Clock, build.Disk)...); err != nil {
		return err
	}
	o := torture.Options{Exe: exe, Dir: dir, Topology: topologyOf(c), Seed: seed, Time: c.Duration("time"), Out: c.App.Writer}
	r, err := torture.Run(c.Context, o)
	if err != nil {
		return fmt.Errorf("%w; data and logs are in %s", err, dir)
	}
	printTorture(c.App.Writer, r)
	if len(r.Violations) == 0 {
		if !c.IsSet("dir") {
			return os.RemoveAll(dir)
		}
		return nil
	}
	return fmt.Errorf("%s; data and logs are in %s. To repeat the run:\n  %s torture --shape %v --seed %d --time %s",
		english.Plural(len(r.Violations), "violation", ""), r.Kept, os.Args[0], o.Topology, seed, o.Time)
}

// workDir returns the absolute path given by --dir, or creates a temporary
// directory if the flag isn't set.
func workDir(c *cli.Context, prefix string) (string, error) {
	if c.IsSet("dir") {
		return filepath.Abs(c.String("dir"))
	}
	return os.MkdirTemp("", prefix)
}

// propagateExit converts a child process's exit error into one that makes us
// exit with the same status. It has no message, because the child has already
// printed one. Other errors are returned unchanged.
func propagateExit(err error) error {
	if e, ok := errors.AsType[*exec.ExitError](err); ok {
		return cli.Exit("", e.ExitCode())
	}
	return err
}

func printTorture(out io.Writer, r torture.Result) {
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintf(w, "\n%s, %s accepted\n", english.Plural(r.Steps, "step", ""), english.Plural(r.Accepted, "message", ""))
	fmt.Fprintln(w, r.FirstAttempts)
	fmt.Fprintln(w, "\nFAULT\tCOUNT")
	for _, f := range slices.Sorted(maps.Keys(r.Faults)) {
		fmt.Fprintf(w, "%s\t%d\n", f, r.Faults[f])
	}
	for _, f := range r.Unsupported {
		fmt.Fprintf(w, "%s\tskipped\n", f)
	}
	fmt.Fprintf(w, "\n%s from resubmit requests\n", english.Plural(r.Resubmitted, "delivery", "deliveries"))
	fmt.Fprintln(w, "\nDUPLICATES\tCOUNT")
	for _, k := range slices.Sorted(maps.Keys(r.Duplicates)) {
		fmt.Fprintf(w, "%s\t%d\n", k, r.Duplicates[k])
	}
	for _, v := range r.Violations {
		fmt.Fprintln(w, "VIOLATION: "+v)
	}
	w.Flush()
}
