package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"mailraft/cluster/enroll"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/fixedport"
)

// FrontEnd measures the cost of a front end. It sends the same load to the members directly
// and through a front end, and then measures idle sessions.
type FrontEnd struct {
	Exe    string
	Dir    string
	Rounds int
	Time   time.Duration // of one measurement
	Idle   int           // sessions
	Out    io.Writer
}

// Run runs the benchmarks and prints the results.
func (p FrontEnd) Run(ctx context.Context) error {
	b, err := p.boundary(ctx)
	if err != nil {
		return err
	}
	defer b.Stop()
	secure, err := fixedport.Addr()
	if err != nil {
		return err
	}
	// The certificate of the front end for the boundary is good enough for clients here.
	home := filepath.Join(p.Dir, "fe")
	listener := fmt.Sprintf("[[smtp.listener]]\nlisten = %q\nrole = \"mx\"\ntls = \"implicit\"\ntls-cert = %q\ntls-key = %q\n",
		secure, filepath.Join(home, enroll.FileCert), filepath.Join(home, enroll.FileKey))
	f, err := p.frontEnd(ctx, home, listener, b)
	if err != nil {
		return err
	}
	defer f.Stop()
	var direct []string
	for _, m := range b.Members {
		direct = append(direct, m.SMTP)
	}
	through := []string{f.SMTP}
	if err := p.compareRates(ctx, f, direct, through); err != nil {
		return err
	}
	if err := p.compareLatencies(ctx, direct, through); err != nil {
		return err
	}
	for _, addr := range []string{f.SMTP, secure} {
		if err := p.measureIdle(ctx, f, addr, addr == secure); err != nil {
			return err
		}
	}
	return nil
}

// boundary starts a boundary that accepts mail and does not deliver it.
func (p FrontEnd) boundary(ctx context.Context) (*loopback.Boundary, error) {
	dir := filepath.Join(p.Dir, "boundary")
	b, err := loopback.Start(ctx, loopback.Options{Exe: p.Exe, Dir: dir, Members: 3, Domain: "example.test", Wait: 2 * time.Minute})
	if err != nil {
		return nil, err
	}
	if _, err := b.CLI(ctx, "queue", "suspend", "--all"); err != nil {
		b.Stop()
		return nil, err
	}
	return b, nil
}

// frontEnd starts a front end for the boundary.
func (p FrontEnd) frontEnd(ctx context.Context, dir, config string, b *loopback.Boundary) (*loopback.FrontEnd, error) {
	f, err := loopback.NewFrontEnd(p.Exe, filepath.Base(dir), dir, "", "example.test", config)
	if err != nil {
		return nil, err
	}
	if err := b.Admit(ctx, f); err != nil {
		return nil, err
	}
	if err := f.Start(); err != nil {
		return nil, err
	}
	if err := awaitMembers(ctx, f, len(b.Members)); err != nil {
		f.Stop()
		return nil, err
	}
	return f, nil
}

// awaitMembers waits until the front end has found the given number of members.
func awaitMembers(ctx context.Context, f *loopback.FrontEnd, members int) (err error) {
	for range 100 {
		if err = f.Ready(ctx, members); err == nil || sleep(ctx, 200*time.Millisecond) != nil {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("wait for the front end: %w", err)
	}
	return nil
}

// compareRates compares the throughput with and without the front end, in turns.
func (p FrontEnd) compareRates(ctx context.Context, f *loopback.FrontEnd, direct, through []string) error {
	l := Load{Sessions: 50, Size: 10 << 10, Time: p.Time, To: Recipient}
	var rates, cpu []float64
	for range p.Rounds {
		l.Targets = direct
		d := l.Run(ctx)
		l.Targets = through
		before := usageOf([]int{f.PID()}).cpu
		t := l.Run(ctx)
		if err := checkSent(ctx, d, t); err != nil {
			return err
		}
		rates = append(rates, t.Rate()/d.Rate())
		cpu = append(cpu, float64((usageOf([]int{f.PID()}).cpu-before).Microseconds())/float64(t.Messages))
	}
	fmt.Fprintf(p.Out, "%d sessions of %d bytes in a closed loop: %.2f of the direct rate, %.0f µs of CPU per message in the front end\n",
		l.Sessions, l.Size, median(rates), median(cpu))
	return nil
}

// compareLatencies compares the latency with and without the front end at the same time, so that
// other work of the machine affects both.
func (p FrontEnd) compareLatencies(ctx context.Context, direct, through []string) error {
	l := Load{Sessions: 50, Size: 10 << 10, Warm: time.Second, Time: p.Time, To: Recipient, Every: time.Second}
	var added, straight []float64
	for range p.Rounds {
		d, t := l, l
		d.Targets, t.Targets = direct, through
		var dr, tr Result
		var wg sync.WaitGroup
		wg.Go(func() { dr = d.Run(ctx) })
		wg.Go(func() { tr = t.Run(ctx) })
		wg.Wait()
		if err := checkSent(ctx, dr, tr); err != nil {
			return err
		}
		added = append(added, (tr.Percentile(50)-dr.Percentile(50)).Seconds()*1e3)
		straight = append(straight, dr.Percentile(50).Seconds()*1e3)
	}
	least := slices.Min(straight)
	quiet := added[slices.Index(straight, least)]
	fmt.Fprintf(p.Out, "%d sessions of %d bytes, each a message every %s: %+.2f ms to the median of %.2f ms; in the quietest round %+.2f to %.2f\n",
		l.Sessions, l.Size, l.Every, median(added), median(straight), quiet, least)
	return nil
}

func checkSent(ctx context.Context, results ...Result) error {
	for _, r := range results {
		if err := errors.Join(r.Err, ctx.Err()); err != nil || r.Messages == 0 {
			return fmt.Errorf("%d messages: %w", r.Messages, err)
		}
	}
	return nil
}

// measureIdle restarts the front end and measures its memory with idle sessions.
func (p FrontEnd) measureIdle(ctx context.Context, f *loopback.FrontEnd, addr string, secure bool) error {
	f.Stop()
	if err := f.Start(); err != nil {
		return err
	}
	if err := awaitMembers(ctx, f, 1); err != nil {
		return err
	}
	before := memoryOf(f.PID())
	var open []*Session
	defer func() {
		for _, s := range open {
			s.Close()
		}
	}()
	for range p.Idle {
		s, err := dial(ctx, addr, secure)
		if err != nil {
			return fmt.Errorf("%d sessions are open: %w", len(open), err)
		}
		open = append(open, s)
	}
	fmt.Fprintf(p.Out, "%d idle sessions, TLS %t: %d MB resident, %d MB before\n", p.Idle, secure, memoryOf(f.PID())>>20, before>>20)
	return nil
}
