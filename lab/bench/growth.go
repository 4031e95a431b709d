package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
)

// Growth is a benchmark that measures how performance scales with the number of
// messages in the Safety Net, where delivered mail is retained. For each count
// in Held, it preloads a new cluster and times a series of operations.
type Growth struct {
	Plan       // only Exes[0], Dir, Rounds, Warm, Time and Out are used
	Held []int // message counts to test, in ascending order
	Size int   // message size in bytes

	series []series
}

// series is a row of the results table, with one value per message count.
type series struct {
	what, unit string
	linear     bool // allowed to grow linearly with the message count
	values     []float64
}

// Report runs the benchmark and writes the results to file as Markdown.
func (g *Growth) Report(ctx context.Context, file string) error {
	began := time.Now()
	for _, n := range g.Held {
		fmt.Fprintf(g.Out, "%d stored messages\n", n)
		if err := g.measureCount(ctx, n); err != nil {
			return fmt.Errorf("%d stored messages: %w", n, err)
		}
	}
	out, err := os.Create(file)
	if err != nil {
		return fmt.Errorf("write report: %w", err)
	}
	g.write(out, began)
	return out.Close()
}

// record prints a result and appends it to the series named what.
func (g *Growth) record(what, unit string, linear bool, value float64) {
	fmt.Fprintf(g.Out, "  %s: %.4g %s\n", what, value, unit)
	for i := range g.series {
		if g.series[i].what == what {
			g.series[i].values = append(g.series[i].values, value)
			return
		}
	}
	g.series = append(g.series, series{what, unit, linear, []float64{value}})
}

// measureCount runs every measurement on a new cluster preloaded with n messages.
func (g *Growth) measureCount(ctx context.Context, n int) (err error) {
	p := safetyNet{Plan: g.Plan, messages: n, size: g.Size}
	if p.sink, err = newSink(); err != nil {
		return err
	}
	defer p.sink.close()
	s, err := p.startCluster(ctx, fmt.Sprint("held-", n))
	if err != nil {
		return err
	}
	defer func() {
		s.stop()
		err = errors.Join(err, os.RemoveAll(s.boundary.Dir))
	}()
	if err := p.fillStores(ctx, s); err != nil {
		return err
	}
	steps := []func(context.Context, *safetyNet, *system) error{
		g.measureStart,
		g.measureAcceptance,
		g.measureDelivery,
		g.measureResubmission,
		g.measureOverview,
		g.measureBackup,
		g.measureDrain,
		g.measureReplacement,
	}
	for _, step := range steps {
		if err := step(ctx, &p, s); err != nil {
			return err
		}
	}
	return nil
}

// measureStart starts the cluster, then kills one member and times its restart.
// It also records that member's state size.
func (g *Growth) measureStart(ctx context.Context, _ *safetyNet, s *system) error {
	for _, m := range s.boundary.Members {
		if err := m.Start(); err != nil {
			return err
		}
	}
	if err := s.boundary.Ready(ctx); err != nil {
		return err
	}
	if err := g.awaitIdle(ctx, s); err != nil {
		return err
	}
	m := s.boundary.Members[2]
	if err := m.Signal(9); err != nil {
		return err
	}
	began := time.Now()
	if err := errors.Join(m.Start(), s.boundary.Ready(ctx)); err != nil {
		return err
	}
	g.record("member startup after kill -9", "s", false, time.Since(began).Seconds())
	g.record("state size per member", "MB", true, float64(dirSize(filepath.Join(m.Dir, "state")))/1e6)
	return nil
}

const (
	idleCheckInterval = 3 * time.Second
	idleTimeout       = 5 * time.Minute
)

// awaitIdle waits for newly started members to finish verifying their content
// and compacting their tables. If they're still busy after idleTimeout, it
// prints a warning and returns nil.
func (g *Growth) awaitIdle(ctx context.Context, s *system) error {
	syscall.Sync() // flush the preloaded files before measuring
	for _, m := range s.boundary.Members {
		if err := awaitContent(ctx, s.boundary, m); err != nil {
			return err
		}
	}
	for range idleTimeout / idleCheckInterval {
		was := usageOf(s.pids()).cpu
		if err := sleep(ctx, idleCheckInterval); err != nil {
			return err
		}
		if usageOf(s.pids()).cpu-was < idleCheckInterval/5 {
			return nil
		}
	}
	fmt.Fprintf(g.Out, "  members still busy after %v\n", idleTimeout)
	return nil
}

// measureAcceptance measures how quickly mail is accepted. The queues are
// suspended, so this leaves a backlog for measureDelivery.
func (g *Growth) measureAcceptance(ctx context.Context, p *safetyNet, s *system) error {
	row := Row{}
	for range g.Rounds {
		run, err := p.measure(ctx, s, Cell{10 << 10, 50})
		if err != nil {
			return err
		}
		row.Runs = append(row.Runs, run)
	}
	g.record("messages accepted (10 KB, 50 sessions)", "per second", false, row.Median(Run.Rate))
	g.record("total CPU time per message", "µs", false,
		row.Median(func(r Run) float64 { return float64(r.CPU.Microseconds()) }))
	return nil
}

// measureDelivery resumes the queues and measures how quickly the backlog is delivered.
func (g *Growth) measureDelivery(ctx context.Context, p *safetyNet, s *system) error {
	deliveredBefore := p.sink.delivered()
	began := time.Now()
	if _, err := s.boundary.CLI(ctx, "queue", "resume", "--all"); err != nil {
		return err
	}
	if err := p.awaitEmptyQueue(ctx, s); err != nil {
		return err
	}
	g.record("messages delivered", "per second", false, float64(p.sink.delivered()-deliveredBefore)/time.Since(began).Seconds())
	var maxMemory int64
	for _, m := range s.boundary.Members {
		maxMemory = max(maxMemory, memoryOf(m.PID()))
	}
	g.record("highest member memory usage", "MB", false, float64(maxMemory)/1e6)
	return nil
}

func (g *Growth) measureBackup(ctx context.Context, _ *safetyNet, s *system) error {
	file := filepath.Join(g.Dir, "backup")
	began := time.Now()
	if _, err := s.boundary.CLI(ctx, "snapshot", "save", "--quiet", file); err != nil {
		return err
	}
	g.record("backup of state and content", "s", true, time.Since(began).Seconds())
	return os.Remove(file)
}

// measureDrain measures how long it takes until no messages depend on a
// draining member, then returns the member to service.
func (g *Growth) measureDrain(ctx context.Context, _ *safetyNet, s *system) error {
	m := s.boundary.Members[1]
	began := time.Now()
	if _, err := s.boundary.CLI(ctx, "boundary", "drain", m.Name); err != nil {
		return err
	}
	isDrained := func(i api.MemberInfo) bool { return i.Name == m.Name && i.State == api.MemberDrained }
	for {
		status, err := s.boundary.Status(ctx, m)
		if err == nil && slices.ContainsFunc(status.Members, isDrained) { // retry on error, since the member may be too busy to respond
			break
		}
		if err := sleep(ctx, 200*time.Millisecond); err != nil {
			return err
		}
	}
	g.record("time to drain a member", "s", true, time.Since(began).Seconds())
	if _, err := s.boundary.CLI(ctx, "boundary", "undrain", m.Name); err != nil {
		return err
	}
	return s.boundary.Ready(ctx)
}

// measureReplacement replaces a member with one that has an empty disk, and
// measures how long it takes to accept mail and to fetch all content.
func (g *Growth) measureReplacement(ctx context.Context, _ *safetyNet, s *system) error {
	m := s.boundary.Members[1]
	began := time.Now()
	if err := s.boundary.Replace(ctx, m); err != nil {
		return err
	}
	if err := s.boundary.Ready(ctx); err != nil {
		return err
	}
	g.record("time until a replacement member accepts mail", "s", true, time.Since(began).Seconds())
	if err := awaitContent(ctx, s.boundary, m); err != nil {
		return err
	}
	g.record("time until a replacement member has all content", "s", true, time.Since(began).Seconds())
	return nil
}

// awaitContent waits until m has the content of every message.
func awaitContent(ctx context.Context, b *loopback.Boundary, m *loopback.Member) error {
	for {
		if all, err := hasContent(ctx, b, m); all && err == nil { // retry on error, since the member may be too busy to respond
			return nil
		}
		if err := sleep(ctx, 200*time.Millisecond); err != nil {
			return err
		}
	}
}

func hasContent(ctx context.Context, b *loopback.Boundary, m *loopback.Member) (bool, error) {
	s, err := b.Status(ctx, m)
	if err != nil {
		return false, err
	}
	for _, i := range s.Members {
		if i.Name == m.Name && i.State == api.MemberUp && i.Refill != nil {
			return !i.Refill.IsPending(), nil
		}
	}
	return false, nil
}

func (g *Growth) write(w io.Writer, began time.Time) {
	fmt.Fprintf(w, `# Benchmarks: number of stored messages

This page shows how performance scales with the number of messages in the Safety Net. It is generated by
`+"`mailraft-lab bench growth`"+`, which preloads three stopped members with delivered messages
of %d bytes each and then starts them. Measurements marked *all* read or write every message,
so they may grow linearly. The rest should grow logarithmically at most.

%s, %s.

| | |`, g.Size, describeMachine(g.Dir), began.UTC().Format(time.DateOnly))
	g.writeTable(w, "messages")
}

// writeTable writes the results as a Markdown table, with a column for each
// count. items names what's being counted. The caller must already have written
// the first two header cells.
func (g *Growth) writeTable(w io.Writer, items string) {
	for _, n := range g.Held {
		fmt.Fprintf(w, " %s %s |", shortCount(n), items)
	}
	fmt.Fprintf(w, "\n|---|---|%s\n", strings.Repeat("--:|", len(g.Held)))
	for _, s := range g.series {
		all := ""
		if s.linear {
			all = "*all*"
		}
		fmt.Fprintf(w, "| %s, %s | %s |", s.what, s.unit, all)
		for _, v := range s.values {
			fmt.Fprintf(w, " %s |", formatFigure(v))
		}
		fmt.Fprintln(w)
	}
}

// formatFigure formats v with zero to two decimal places, aiming for three
// significant digits.
func formatFigure(v float64) string {
	switch {
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 10:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}

// shortCount abbreviates a round number, as in "100 k" or "1.5 M".
func shortCount(n int) string {
	switch {
	case n >= 1_000_000 && n%100_000 == 0:
		return fmt.Sprintf("%g M", float64(n)/1e6)
	case n >= 1000 && n%100 == 0:
		return fmt.Sprintf("%g k", float64(n)/1e3)
	}
	return fmt.Sprint(n)
}
