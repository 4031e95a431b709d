package bench

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"

	"mailraft/cmd/mailraft/loopback"
)

// compareBoundaries compares one boundary with two boundaries behind the same front end. With few
// processors the rate cannot double. Instead, the cost of a message shows whether the
// boundaries affect each other.
func (p FrontEnd) compareBoundaries(ctx context.Context, west *loopback.Boundary) error {
	east, err := p.boundary(ctx, filepath.Join(p.Dir, "east"), "east.test")
	if err != nil {
		return err
	}
	defer east.Stop()
	f, err := p.frontEnd(ctx, filepath.Join(p.Dir, "fe-two"), fmt.Sprintf("[[boundary]]\nname = %q\n[[boundary]]\nname = %q\n", west.Domain, east.Domain), west, east)
	if err != nil {
		return err
	}
	defer f.Stop()
	pids := []int{f.PID()}
	for _, m := range append(slices.Clone(west.Members), east.Members...) {
		pids = append(pids, m.PID())
	}
	to := [][]string{{"ann@" + west.Domain}, {"ann@" + west.Domain, "bob@" + east.Domain}}
	cost := make([][]float64, len(to))
	for range p.Rounds {
		for i := range to {
			before := usageOf(pids).cpu
			n, err := p.sendTogether(ctx, f.SMTP, to[i])
			if err != nil {
				return err
			}
			cost[i] = append(cost[i], float64((usageOf(pids).cpu-before).Microseconds())/float64(n))
		}
	}
	for i, c := range cost {
		fmt.Fprintf(p.Out, "%d boundaries, %d sessions of 10 KB to each: %.0f µs of CPU per message in all members and the front end\n", i+1, sessionsEach, median(c))
	}
	return nil
}

const sessionsEach = 25

// sendTogether sends to all recipients at the same time, and returns the number of accepted
// messages.
func (p FrontEnd) sendTogether(ctx context.Context, addr string, to []string) (messages int, err error) {
	results := make([]Result, len(to))
	var wg sync.WaitGroup
	for i := range to {
		wg.Go(func() {
			results[i] = Load{Targets: []string{addr}, Sessions: sessionsEach, Size: 10 << 10, Time: p.Time, To: to[i]}.Run(ctx)
		})
	}
	wg.Wait()
	for i, r := range results {
		if r.Err != nil || r.Messages == 0 {
			return 0, fmt.Errorf("%d messages to %s: %w", r.Messages, to[i], r.Err)
		}
		messages += r.Messages
	}
	return messages, nil
}
