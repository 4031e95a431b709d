package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"text/tabwriter"
	"time"

	"mailraft/lab/internal/build"
	"mailraft/lab/internal/shape"
	"mailraft/lab/torture"

	"github.com/urfave/cli/v2"
)

// The "partial" command tests how a cluster copes when one member partially
// fails. It runs a set of scenarios, called episodes, each of which injects one
// fault into a new cluster. Every episode needs its own network namespace, so
// it runs in a child process using the hidden "episode" command.

// outcomeFile is where an episode's process writes its result for the parent to read.
const outcomeFile = "outcome.json"

func partialCommand() *cli.Command {
	var names []string
	for _, e := range torture.Scenarios(shape.Three) {
		names = append(names, e.Fault)
	}
	return &cli.Command{
		Name:      "partial",
		Usage:     "measure recovery time and check status reporting when a member partially fails",
		ArgsUsage: "[FAULT[:leader|:follower|:witness]...]",
		Description: `Each episode starts a new cluster and injects one fault into one member.
With no arguments, runs all episodes. Requires root.
Exits with status 0 if all checks pass. Otherwise, exits with status 1 and keeps the data directories and logs.
Available faults: ` + strings.Join(slices.Compact(names), ", "),
		Flags: []cli.Flag{
			topologyFlag(),
			&cli.DurationFlag{Name: "time", Value: 70 * time.Second, Usage: "minimum fault duration, extended until mail is flowing again"},
			&cli.IntFlag{Name: "parallel", Value: 7, Usage: "run `N` episodes in parallel"},
			&cli.StringFlag{Name: "exe", Usage: "`PATH` to a binary built with build.Clock and build.Disk (default: build from source)"},
			&cli.StringFlag{Name: "dir", Usage: "`DIR` for data and logs (default: a temporary directory)"},
		},
		Action: runPartial,
	}
}

func runPartial(c *cli.Context) error {
	episodes, err := selectEpisodes(topologyOf(c), c.Args().Slice())
	if err != nil {
		return err
	}
	if os.Getuid() != 0 {
		fmt.Fprintln(c.App.Writer, "skipping partial failure tests: must be run as root")
		return nil
	}
	dir, err := workDir(c, "mailraft-partial-")
	if err != nil {
		return err
	}
	exe := c.String("exe")
	if exe == "" {
		exe = filepath.Join(dir, "mailraft")
		if err := build.Mailraft(exe, slices.Concat(build.Clock, build.Disk)...); err != nil {
			return err
		}
	}
	outcomes := make([]torture.Outcome, len(episodes))
	slots := make(chan struct{}, max(c.Int("parallel"), 1))
	var running sync.WaitGroup
	for i, e := range episodes {
		slots <- struct{}{}
		fmt.Fprintln(c.App.Writer, "beginning", e)
		running.Go(func() {
			defer func() { <-slots }()
			o := torture.Options{
				Exe: exe, Dir: filepath.Join(dir, e.Fault+"-"+string(e.On)), Topology: topologyOf(c), Time: c.Duration("time"),
			}
			if err := runInSubprocess(c.Context, o, e, &outcomes[i]); err != nil {
				outcomes[i] = torture.Outcome{Scenario: e, Violations: []string{"cannot run episode: " + err.Error()}}
			}
		})
	}
	running.Wait()
	printOutcomes(c.App.Writer, outcomes)
	if slices.ContainsFunc(outcomes, func(o torture.Outcome) bool { return len(o.Violations) > 0 }) {
		return fmt.Errorf("some episodes failed; data and logs are in %s", dir)
	}
	if c.IsSet("dir") {
		return nil
	}
	return os.RemoveAll(dir)
}

// selectEpisodes returns the episodes matching names, or all of them if names is empty.
func selectEpisodes(s shape.Topology, names []string) (chosen []torture.Scenario, err error) {
	all := torture.Scenarios(s)
	if len(names) == 0 {
		return all, nil
	}
	for _, name := range names {
		before := len(chosen)
		for _, e := range all {
			if name == e.Fault || name == e.String() {
				chosen = append(chosen, e)
			}
		}
		if len(chosen) == before {
			return nil, fmt.Errorf("unknown episode %q; see --help", name)
		}
	}
	return chosen, nil
}

// runInSubprocess runs e in a child process, waits for it to exit and reads its
// result into outcome.
func runInSubprocess(ctx context.Context, o torture.Options, e torture.Scenario, outcome *torture.Outcome) error {
	if err := os.MkdirAll(o.Dir, 0o700); err != nil {
		return err
	}
	log, err := os.Create(filepath.Join(o.Dir, "episode.log"))
	if err != nil {
		return err
	}
	defer log.Close()
	var stderr strings.Builder
	// An episode uses little CPU, but must be scheduled promptly even on a busy
	// machine. Raise its priority, and give it its own session because Linux
	// may divide CPU time between sessions before considering priorities.
	cmd := exec.CommandContext(ctx, "nice", "-n", "-10", os.Args[0], "episode")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.Args = append(cmd.Args, "--exe", o.Exe, "--dir", o.Dir, "--shape", o.Topology.String())
	cmd.Args = append(cmd.Args, "--time", o.Time.String(), e.Fault, string(e.On))
	cmd.Stdout, cmd.Stderr = log, &stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(stderr.String()))
	}
	text, err := os.ReadFile(filepath.Join(o.Dir, outcomeFile))
	if err != nil {
		return err
	}
	return json.Unmarshal(text, outcome)
}

func episodeCommand() *cli.Command {
	return &cli.Command{
		Name:      "episode",
		Hidden:    true,
		Usage:     `run a single episode (used internally by "partial")`,
		ArgsUsage: "FAULT ROLE",
		Flags:     []cli.Flag{topologyFlag(), &cli.StringFlag{Name: "exe"}, &cli.StringFlag{Name: "dir"}, &cli.DurationFlag{Name: "time"}},
		Action:    runEpisode,
	}
}

func runEpisode(c *cli.Context) error {
	if ran, err := torture.RunInNamespaces(); ran {
		return propagateExit(err)
	}
	o := torture.Options{Exe: c.String("exe"), Dir: c.String("dir"), Topology: topologyOf(c), Time: c.Duration("time"), Out: c.App.Writer}
	outcome, err := torture.RunScenario(c.Context, o, torture.Scenario{Fault: c.Args().Get(0), On: torture.Role(c.Args().Get(1))})
	if err != nil {
		return err
	}
	text, err := json.Marshal(outcome)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(o.Dir, outcomeFile), text, 0o600)
}

func printOutcomes(out io.Writer, outcomes []torture.Outcome) {
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "\nFAULT\tON\tOUTAGE (HEALTHY MEMBERS)\tREJECTED (HEALTHY MEMBERS)\tMAX DELIVERY DELAY\tCHECK WARNS AFTER\tELECTIONS")
	for _, o := range outcomes {
		warned := "-"
		if o.Warned {
			warned = o.WarnedAt.Round(time.Second).String()
		}
		outage := fmt.Sprintf("%.0fs", o.Outage.Seconds())
		if o.Outage == 0 {
			outage = "under " + torture.PromptLimit.String()
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%.0fs\t%s\t%d\n", o.Fault, o.On, outage, o.NotAccepted, o.Wait.Seconds(), warned, o.Elections)
	}
	w.Flush()
	for _, o := range outcomes {
		for _, v := range o.Violations {
			fmt.Fprintf(out, "VIOLATION: %s: %s\n", o.Scenario, v)
		}
	}
}
