package bench

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/mail"
	"mailraft/lab/internal/provider"
)

// This file measures how quickly systems accept mail. A machine's speed varies
// too much for a single measurement to be useful, so we run the same load
// against each system in turn, repeat for several rounds, and take the medians.

// Domain is the local domain that test mail is addressed to.
const Domain = "example.test"

// Recipient is the default recipient for test mail.
const Recipient = "bob@" + Domain

// Plan specifies the systems to benchmark, the load to apply and the number of rounds.
type Plan struct {
	Dir      string   // working directory for all data
	Exes     []string // paths to mailraft binaries
	Postfix  bool
	Against  string // optional NAME=VALUE parameter; Exes[0] is also measured with it set
	Cells    []Cell
	Rounds   int
	Warm     time.Duration
	Time     time.Duration
	SyncTime time.Duration // delay added to every disk sync on every system; requires strace
	Profiles string        // optional directory for the members' CPU profiles from each run
	Out      io.Writer

	after func(context.Context, *system, []Row) error // if set, Run calls it with the cluster after the last round
}

// Cell is one cell of the benchmark matrix: a message size in bytes and a
// number of concurrent sessions.
type Cell struct {
	Size     int
	Sessions int
}

// String returns c in the format accepted by ParseCell.
func (c Cell) String() string { return fmt.Sprintf("%s:%d", sizeText(c.Size), c.Sessions) }

func sizeText(n int) string {
	if n >= 1<<20 && n%(1<<20) == 0 {
		return fmt.Sprintf("%d MB", n>>20)
	}
	return fmt.Sprintf("%d KB", n>>10)
}

// ParseCell parses SIZE:SESSIONS, such as "75KB:50". KB and MB are treated as
// binary units.
func ParseCell(s string) (c Cell, err error) {
	size, sessions, ok := strings.Cut(s, ":")
	n, err := mail.ParseSize(strings.NewReplacer("KB", "KiB", "MB", "MiB", " ", "").Replace(size))
	if err == nil && ok {
		_, err = fmt.Sscan(sessions, &c.Sessions)
	}
	if c.Size = int(n); err != nil || !ok || c.Sessions < 1 || c.Size < 1 {
		return c, fmt.Errorf("%q: want SIZE:SESSIONS, such as 75KB:50", s)
	}
	return c, nil
}

// system is a running system under test, either a mailraft cluster or Postfix.
type system struct {
	name     string
	targets  []string
	relays   []string // addresses that accept mail for any domain, for queuing a Backlog
	members  int
	pids     func() []int
	stop     func()
	boundary *loopback.Boundary // nil for Postfix
	provider *provider.Provider // the smart host; nil unless the system is a relay

	failed int // consecutive runs that had errors and accepted no mail
}

// maxFailedRuns is the number of consecutive failed runs after which a system
// is skipped.
const maxFailedRuns = 2

// Run is the result of applying a load to one system once.
type Run struct {
	Result
	CPU      time.Duration // the system's CPU time per message
	Written  float64       // bytes written per byte of mail, per member
	OtherCPU float64       // average number of cores used by other programs and the kernel
}

// Row holds one system's runs for one Cell.
type Row struct {
	System string
	Cell   Cell
	Runs   []Run
}

// validRuns returns the runs that accepted at least one message.
func (r Row) validRuns() []Run {
	return slices.DeleteFunc(slices.Clone(r.Runs), func(run Run) bool { return run.Messages == 0 })
}

// Median returns the median of f across the runs that accepted mail, or 0 if none did.
func (r Row) Median(f func(Run) float64) float64 {
	var all []float64
	for _, run := range r.validRuns() {
		all = append(all, f(run))
	}
	return median(all)
}

func median(all []float64) float64 {
	if len(all) == 0 {
		return 0
	}
	slices.Sort(all)
	n := len(all)
	return (all[(n-1)/2] + all[n/2]) / 2
}

// Run starts the systems and measures each of them with every cell, for
// p.Rounds rounds. The order is reversed in alternate rounds, because the disk
// may still be busy with the previous system's data.
//
// If a system fails, Run continues with the others and reports the failure in
// errs, so rows may be incomplete.
func (p Plan) Run(ctx context.Context) (rows []Row, errs []error) {
	systems, errs := p.start(ctx)
	defer func() {
		for _, s := range systems {
			s.stop()
		}
	}()
	for _, c := range p.Cells {
		for _, s := range systems {
			rows = append(rows, Row{System: s.name, Cell: c})
		}
	}
	for round := range p.Rounds {
		for i, c := range p.Cells {
			for j := range systems {
				if round%2 == 1 {
					j = len(systems) - 1 - j
				}
				if systems[j].failed == maxFailedRuns {
					continue
				}
				run, err := p.measure(ctx, systems[j], c)
				if err != nil {
					return rows, append(errs, fmt.Errorf("round %d and later: %w", round+1, err))
				}
				row := &rows[i*len(systems)+j]
				row.Runs = append(row.Runs, run)
				if err := systems[j].checkRun(run); err != nil {
					errs = append(errs, fmt.Errorf("round %d, %s, %d sessions: %w", round+1, sizeText(c.Size), c.Sessions, err))
				}
				fmt.Fprintf(p.Out, "round %d  %-6s %3d sessions  %-10s %8.0f msg/s  p50 %6.1f ms  p99 %6.1f ms  %5.0f µs/msg  write amp %.2f  other CPU %.2f  errors %d %v\n",
					round+1, sizeText(c.Size), c.Sessions, row.System, run.Rate(), ms(run.Percentile(50)), ms(run.Percentile(99)),
					float64(run.CPU.Microseconds()), run.Written, run.OtherCPU, run.Errors, text(run.Err))
			}
		}
	}
	if s := boundaryOf(systems); p.after != nil && s != nil {
		if err := p.after(ctx, s, rows); err != nil {
			errs = append(errs, err)
		}
	}
	return rows, errs
}

// checkRun returns an error if r didn't accept any messages, and updates s.failed.
func (s *system) checkRun(r Run) error {
	if r.Messages > 0 {
		s.failed = 0
		return nil
	}
	if r.Err == nil {
		return fmt.Errorf("%s accepted no messages in %s", s.name, r.Time)
	}
	if s.failed++; s.failed == maxFailedRuns {
		return fmt.Errorf("%s accepted no messages again; skipping its remaining runs: %w", s.name, r.Err)
	}
	return fmt.Errorf("%s accepted no messages: %w", s.name, r.Err)
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// start starts the plan's systems. It returns the ones that started, and an
// error for each that didn't.
func (p Plan) start(ctx context.Context) (all []*system, errs []error) {
	wrap, err := slowSyncs(p.SyncTime)
	if err != nil {
		return nil, []error{err}
	}
	started := func(name string, s *system, err error) {
		if err != nil {
			fmt.Fprintf(p.Out, "%s failed to start: %v\n", name, err)
			errs = append(errs, fmt.Errorf("%s failed to start: %w", name, err))
			return
		}
		s.name = name
		all = append(all, s)
	}
	if p.Postfix {
		s, err := startHoldingPostfix(ctx, filepath.Join(p.Dir, "postfix"), wrap)
		started("Postfix", s, err)
	}
	startMailraft := func(name, exe, parameter string) {
		dir := filepath.Join(p.Dir, fmt.Sprintf("boundary%d", len(all)+len(errs)+1))
		s, err := startBoundary(ctx, loopback.Options{
			Dir:   dir,
			Exe:   exe,
			Pprof: p.Profiles != "",
			Wrap:  func(int) []string { return wrap },
		})
		if err == nil && parameter != "" {
			if _, err = s.boundary.CLI(ctx, "config", "set", parameter); err != nil {
				s.stop()
			}
		}
		started(name, s, err)
	}
	if p.Against != "" {
		startMailraft(p.Against, p.Exes[0], p.Against)
	}
	for _, exe := range p.Exes {
		startMailraft(p.nameOf(exe), exe, "")
	}
	return all, errs
}

// nameOf returns the label for exe in the results. If there are several
// binaries, each is named after its directory.
func (p Plan) nameOf(exe string) string {
	if len(p.Exes) == 1 {
		return "mailraft"
	}
	return filepath.Base(filepath.Dir(exe))
}

// startBoundary starts a three-member cluster with its queues suspended, so
// that it accepts mail without delivering it.
func startBoundary(ctx context.Context, o loopback.Options) (*system, error) {
	o.Members, o.Domain = 3, Domain
	edit := o.EditConfig
	o.EditConfig = func(member int, text string) string {
		if edit != nil {
			text = edit(member, text)
		}
		return strings.Replace(text, "log-json = true\n", "", 1) // use text logs, like a real installation
	}
	b, err := loopback.Start(ctx, o)
	if err != nil {
		return nil, err
	}
	s := &system{name: "mailraft", members: len(b.Members), stop: b.Stop, boundary: b,
		pids: func() []int {
			var pids []int
			for _, m := range b.Members {
				pids = append(pids, m.PID())
			}
			return pids
		}}
	for _, m := range b.Members {
		s.targets = append(s.targets, m.SMTP)
	}
	if _, err := b.CLI(ctx, "queue", "suspend", "--all", "--reason", "benchmark"); err != nil {
		b.Stop()
		return nil, err
	}
	return s, nil
}

// awaitQuiet syncs the disks and waits up to five seconds for the CPUs to go
// idle, so that leftover work doesn't affect the next measurement.
func awaitQuiet(ctx context.Context) {
	const (
		timeout  = 5 * time.Second
		interval = 250 * time.Millisecond
		idle     = interval / 10 // CPU time per interval; several idle servers stay below this
	)
	syscall.Sync()
	for end := time.Now().Add(timeout); time.Now().Before(end); {
		begin := busyTime()
		if sleep(ctx, interval) != nil || busyTime()-begin <= idle {
			return
		}
	}
}

// measure applies the load c to s. It only returns an error if ctx is canceled.
// SMTP and connection errors are reported in the Run.
func (p Plan) measure(ctx context.Context, s *system, c Cell) (Run, error) {
	awaitQuiet(ctx)
	if ctx.Err() != nil {
		return Run{}, context.Cause(ctx)
	}
	load := Load{Targets: s.targets, Sessions: c.Sessions, Size: c.Size, Warm: p.Warm, Time: p.Time, To: Recipient}
	var begin, end usageSample
	var sampling sync.WaitGroup
	sampling.Go(func() {
		if sleep(ctx, p.Warm) == nil {
			begin = s.sampleUsage()
		}
		if sleep(ctx, p.Time-20*time.Millisecond) == nil { // sample just before the sessions close
			end = s.sampleUsage()
		}
	})
	waitForProfiles := p.profile(ctx, s, strings.NewReplacer(" ", "", ":", "x").Replace(c.String()))
	run := Run{Result: load.Run(ctx)}
	waitForProfiles()
	sampling.Wait()
	if ctx.Err() != nil {
		return run, context.Cause(ctx)
	}
	if run.Messages > 0 {
		cpuTime := end.cpu - begin.cpu
		run.CPU = cpuTime / time.Duration(run.Messages)
		run.Written = float64(end.written-begin.written) / float64(run.Messages) / float64(c.Size) / float64(s.members)
		run.OtherCPU = end.otherCPUSince(begin).Seconds() / p.Time.Seconds()
	}
	return run, nil
}

// usageSample is a snapshot of a system's usage, along with the CPU time of the
// load generator (own) and the whole machine (busy).
type usageSample struct {
	usage
	own, busy time.Duration
	servers   []time.Duration // CPU time of each member, or of Postfix as a whole
}

func (s *system) sampleUsage() usageSample {
	m := usageSample{usage: usageOf(s.pids()), own: ownTime(), busy: busyTime()}
	if s.boundary == nil {
		m.servers = []time.Duration{m.cpu}
		return m
	}
	for _, pid := range s.pids() {
		m.servers = append(m.servers, usageOf([]int{pid}).cpu)
	}
	return m
}

// busiestSince returns the most CPU time that any one server has used since begin.
func (m usageSample) busiestSince(begin usageSample) (most time.Duration) {
	for i, cpu := range m.servers {
		most = max(most, cpu-begin.servers[i])
	}
	return most
}

// otherCPUSince returns the CPU time used since begin by anything other than
// the system and the load generator.
func (m usageSample) otherCPUSince(begin usageSample) time.Duration {
	return (m.busy - begin.busy) - (m.cpu - begin.cpu) - (m.own - begin.own)
}

// boundaryOf returns the last mailraft cluster in systems, or nil if there is none.
func boundaryOf(systems []*system) *system {
	var last *system
	for _, s := range systems {
		if s.boundary != nil {
			last = s
		}
	}
	return last
}
