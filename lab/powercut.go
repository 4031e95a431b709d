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

	"mailraft/lab/build"
	"mailraft/lab/powercut"

	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"
)

// The command "powercut" checks that accepted mail survives when members lose their power. This file has its flags and
// output, and package powercut does the work.

func powercutCommand() *cli.Command {
	return &cli.Command{
		Name:  "powercut",
		Usage: "cut the power of members under load on this host; then check that no mail is lost",
		Description: `Each member has its own disk with a volatile write cache:
after a power cut, any part of the data that was not flushed can be missing.
Every 150 seconds, the test checks the mail and begins again with a new boundary and the next seed.
This requires root, FUSE and loop devices. Without them, the test is skipped, and the exit code is 0.
Exit code: 0 if every check passed, 1 if one failed. Then the data directories stay.`,
		Flags: []cli.Flag{
			shapeFlag(),
			&cli.Uint64Flag{Name: "seed", Usage: "`NUMBER` that determines the power cuts; default: a new one for each run"},
			&cli.DurationFlag{
				Name:  "time",
				Value: 10 * time.Minute,
				Usage: "how long power is cut; recovery and checks take additional time",
			},
			&cli.StringSliceFlag{
				Name:  "fs",
				Value: cli.NewStringSlice("ext4", "xfs"),
				Usage: "file `SYSTEMS` of the members, used in turn",
			},
		},
		Action: runPowercut,
	}
}

// envPowercut is set while the command runs in its own mount namespace.
const envPowercut = "MAILRAFT_POWERCUT_INSIDE"

// runInMountNamespace runs this command again in a mount namespace of its own. So the kernel
// unmounts all disks when the command ends, even if it is killed.
func runInMountNamespace() error {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Args[0] = os.Args[0] // for the command that repeats a run
	cmd.Env = append(os.Environ(), envPowercut+"=1")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGTERM}
	return cmd.Run()
}

func runPowercut(c *cli.Context) error {
	if why := powercut.Unsupported(); why != "" {
		fmt.Fprintln(c.App.Writer, "SKIPPED: power cuts are not tested, because "+why)
		return nil
	}
	if os.Getenv(envPowercut) == "" {
		return exitLike(runInMountNamespace())
	}
	var formats []string
	for _, name := range c.StringSlice("fs") {
		if why := powercut.MissingFormat(name); why != "" {
			fmt.Fprintf(c.App.Writer, "SKIPPED: power cuts are not tested with %s, because %s\n", name, why)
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
	o := powercut.Options{Exe: exe, Shape: shapeOf(c), Seed: seed, Formats: formats, Out: c.App.Writer}
	for left := c.Duration("time"); left > 0 && c.Context.Err() == nil; left -= o.Time {
		o.Time = min(left, powercut.TimeMax)
		o.Dir = filepath.Join(dir, fmt.Sprint(o.Seed))
		if err := cutBoundary(c.Context, o); err != nil {
			return err
		}
		o.Seed++
	}
	return os.RemoveAll(dir)
}

// cutBoundary runs the test on one new boundary, and prints the result. The data stays if the test fails.
func cutBoundary(ctx context.Context, o powercut.Options) error {
	r, err := powercut.Run(ctx, o)
	if err != nil {
		return fmt.Errorf("%w; data and logs are in %s", err, o.Dir)
	}
	fmt.Fprintf(o.Out, "\nseed %d: %s, %s accepted, %s\n", o.Seed, english.Plural(r.Cuts, "power cut", ""),
		english.Plural(r.Accepted, "message", ""), english.Plural(r.Duplicates, "duplicate", ""))
	fmt.Fprintln(o.Out, r.Refusals)
	if len(r.Violations) == 0 {
		return os.RemoveAll(o.Dir)
	}
	return fmt.Errorf("%s; data and logs are in %s. To repeat a similar run:\n  %s powercut --shape %v --seed %d --time %s --fs %s",
		english.Plural(len(r.Violations), "violation", ""), o.Dir, os.Args[0], o.Shape, o.Seed, o.Time, strings.Join(o.Formats, ","))
}
