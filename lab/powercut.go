package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"mailraft/lab/internal/build"
	"mailraft/lab/powercut"

	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"
)

// The "powercut" command checks that accepted mail survives power failures.
// This file handles its flags and output, and package powercut runs the test.

func powercutCommand() *cli.Command {
	return &cli.Command{
		Name:  "powercut",
		Usage: "simulate power failures in a local cluster under load and check for lost mail",
		Description: `Each member gets its own disk with a volatile write cache, so a power failure can lose any unflushed data.
Every 150 seconds, the test verifies the mail and starts over with a new cluster and the next seed.
Requires root, FUSE and loop devices. If any is unavailable, the test is skipped and exits with status 0.
Exits with status 0 if all checks pass. Otherwise, exits with status 1 and keeps the data directories.`,
		Flags: []cli.Flag{
			topologyFlag(),
			&cli.Uint64Flag{Name: "seed", Usage: "seed `NUMBER` for the sequence of power failures (default: different on each run)"},
			&cli.DurationFlag{
				Name:  "time",
				Value: 10 * time.Minute,
				Usage: "how long to inject power failures, excluding recovery and checks",
			},
			&cli.StringSliceFlag{
				Name:  "fs",
				Value: cli.NewStringSlice("ext4", "xfs"),
				Usage: "file system `TYPES`, assigned to members round-robin",
			},
		},
		Action: runPowercut,
	}
}

// envPowercut is the environment variable that tells the re-executed command
// it's already in its own mount namespace.
const envPowercut = "MAILRAFT_POWERCUT_INSIDE"

// runInMountNamespace re-executes the current command in a new mount namespace,
// so that the kernel unmounts the test's disks when it exits, even if it's
// killed.
func runInMountNamespace() error {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Args[0] = os.Args[0] // shown in the command for repeating a failed run
	cmd.Env = append(os.Environ(), envPowercut+"=1")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGTERM}
	return cmd.Run()
}

func runPowercut(c *cli.Context) error {
	if why := powercut.Unsupported(); why != "" {
		fmt.Fprintln(c.App.Writer, "SKIPPED: power failure tests: "+why)
		return nil
	}
	if os.Getenv(envPowercut) == "" {
		return propagateExit(runInMountNamespace())
	}
	var formats []string
	for _, name := range c.StringSlice("fs") {
		if why := powercut.MissingFormat(name); why != "" {
			fmt.Fprintf(c.App.Writer, "SKIPPED: power failure tests on %s: %s\n", name, why)
			continue
		}
		formats = append(formats, name)
	}
	if len(formats) == 0 {
		return nil
	}
	dir, err := os.MkdirTemp("", "mailraft-powercut-")
	if err != nil {
		return err
	}
	exe := filepath.Join(dir, "mailraft")
	if err := build.Mailraft(exe, build.ShortLog...); err != nil {
		return err
	}
	seed := c.Uint64("seed")
	if !c.IsSet("seed") {
		seed = uint64(time.Now().UnixNano()) % 1_000_000
	}
	o := powercut.Options{Exe: exe, Topology: topologyOf(c), Seed: seed, Formats: formats, Out: c.App.Writer}
	for left := c.Duration("time"); left > 0 && c.Context.Err() == nil; left -= o.Duration {
		o.Duration = min(left, powercut.MaxDuration)
		o.Dir = filepath.Join(dir, fmt.Sprint(o.Seed))
		if err := runPowercutOnce(c.Context, o); err != nil {
			return err
		}
		o.Seed++
	}
	return os.RemoveAll(dir)
}

// runPowercutOnce runs the test on a new cluster and prints the result. It
// keeps the data directory if the test fails.
func runPowercutOnce(ctx context.Context, o powercut.Options) error {
	r, err := powercut.Run(ctx, o)
	if err != nil {
		return fmt.Errorf("%w; data and logs are in %s", err, o.Dir)
	}
	fmt.Fprintf(o.Out, "\nseed %d: %s, %s accepted, %s\n", o.Seed, english.Plural(r.Cuts, "power failure", ""),
		english.Plural(r.Accepted, "message", ""), english.Plural(r.Duplicates, "duplicate", ""))
	fmt.Fprintln(o.Out, r.Rejections)
	if len(r.Violations) == 0 {
		return os.RemoveAll(o.Dir)
	}
	return fmt.Errorf("%s; data and logs are in %s. To start a similar run:\n  %s powercut --shape %v --seed %d --time %s --fs %s",
		english.Plural(len(r.Violations), "violation", ""), o.Dir, os.Args[0], o.Topology, o.Seed, o.Duration, strings.Join(o.Formats, ","))
}
