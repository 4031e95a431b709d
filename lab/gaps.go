package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"text/tabwriter"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/ledger"
	"mailraft/lab/internal/acks"
	"mailraft/lab/internal/build"

	"github.com/urfave/cli/v2"
)

// The "gaps" command measures how long clients are unable to send mail during
// planned maintenance, such as a drain, reload or restart. A gap is the time
// between two consecutive messages accepted from one client.

func gapsCommand() *cli.Command {
	return &cli.Command{
		Name:  "gaps",
		Usage: "measure SMTP downtime while members are drained, reloaded and restarted",
		Description: `Clients send messages back to back. Each starts with a different member and moves to the next on failure.
Reports the longest gap between two accepted messages seen by any client.`,
		Flags: []cli.Flag{
			topologyFlag(),
			&cli.IntFlag{Name: "rounds", Value: 3, Usage: "repeat everything `N` times"},
		},
		Action: runGaps,
	}
}

// gapTest is a running cluster, along with a ledger for each client that's
// sending it mail.
type gapTest struct {
	*loopback.Boundary
	clients []*ledger.Ledger
}

func runGaps(c *cli.Context) error {
	dir, err := os.MkdirTemp("", "mailraft-gaps-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	exe := filepath.Join(dir, "mailraft")
	if err := build.Mailraft(exe); err != nil {
		return err
	}
	b, err := loopback.Start(c.Context, topologyOf(c).Options(exe, dir))
	if err != nil {
		return err
	}
	defer b.Stop()
	g := &gapTest{Boundary: b}
	ctx, stop := context.WithCancel(c.Context)
	defer stop()
	servers := topologyOf(c).Servers(b)
	for i := range servers {
		g.startClient(ctx, slices.Concat(servers[i:], servers[:i]))
	}
	w := tabwriter.NewWriter(c.App.Writer, 0, 8, 2, ' ', 0)
	defer w.Flush()
	fmt.Fprintln(w, "ACTION\tLONGEST GAP PER ROUND")
	for _, a := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"nothing", func(context.Context) error { return nil }},
		{"transfer leadership", g.transferLeader},
		{"drain the leader", g.drainLeader},
		{"reload the leader", g.reloadLeader},
		{"restart the leader", g.restartLeader},
		{"rolling restart of all members", g.restartAll},
	} {
		fmt.Fprint(w, a.name)
		for range c.Int("rounds") {
			gap, err := g.measure(ctx, a.run)
			if err != nil {
				return fmt.Errorf("%s: %w", a.name, err)
			}
			fmt.Fprintf(w, "\t%v", gap.Round(time.Millisecond))
		}
		fmt.Fprintln(w)
	}
	return nil
}

// startClient starts a client that sends mail until ctx is canceled. It starts
// with servers[0] and moves to the next server on failure.
func (g *gapTest) startClient(ctx context.Context, servers []string) {
	s := &ledger.Sender{Ledger: ledger.New(), Targets: servers, From: "sender@example.org", Sessions: 1, Interval: 5 * time.Millisecond,
		Recipient: func(int) string { return "user@example.test" }, Size: func(int) int { return 1000 }}
	g.clients = append(g.clients, s.Ledger)
	go s.Run(ctx)
}

// measure runs action and returns the longest gap seen by any client, from the
// start of the action until two seconds after the cluster is ready again.
func (g *gapTest) measure(ctx context.Context, action func(context.Context) error) (time.Duration, error) {
	began := time.Now()
	if err := action(ctx); err != nil {
		return 0, err
	}
	if err := g.Ready(ctx); err != nil {
		return 0, err
	}
	time.Sleep(2 * time.Second)
	var longest time.Duration
	for _, l := range g.clients {
		longest = max(longest, acks.LongestGap(l, began, time.Now()))
	}
	return longest, nil
}

func (g *gapTest) transferLeader(ctx context.Context) error {
	_, err := g.CLI(ctx, "boundary", "transfer-leader")
	return err
}

func (g *gapTest) drainLeader(ctx context.Context) error {
	m, err := g.Leader(ctx)
	if err != nil {
		return err
	}
	if _, err := g.CLI(ctx, "boundary", "drain", m.Name); err != nil {
		return err
	}
	time.Sleep(8 * time.Second) // it keeps accepting mail for the first five
	_, err = g.CLI(ctx, "boundary", "undrain", m.Name)
	return err
}

func (g *gapTest) reloadLeader(ctx context.Context) error {
	m, err := g.Leader(ctx)
	if err != nil {
		return err
	}
	if err := m.Signal(syscall.SIGHUP); err != nil {
		return err
	}
	time.Sleep(2 * time.Second) // give the member time to start restarting
	return nil
}

func (g *gapTest) restartLeader(ctx context.Context) error {
	m, err := g.Leader(ctx)
	if err != nil {
		return err
	}
	return g.restart(ctx, m)
}

// restartAll restarts each member in turn. It starts with the leader to cause
// as many leadership changes as possible.
func (g *gapTest) restartAll(ctx context.Context) error {
	first, err := g.Leader(ctx)
	if err != nil {
		return err
	}
	i := slices.Index(g.Members, first)
	for _, m := range slices.Concat(g.Members[i:], g.Members[:i]) {
		if err := g.restart(ctx, m); err != nil {
			return err
		}
	}
	return nil
}

// restart restarts m and, like "systemctl restart", waits until it's accepting mail.
func (g *gapTest) restart(ctx context.Context, m *loopback.Member) error {
	m.Stop()
	if err := m.Start(); err != nil {
		return err
	}
	return g.Ready(ctx)
}
