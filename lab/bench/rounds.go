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
)

// The speed of a machine varies, so a single measurement says little. This file measures several systems in turn under the
// same load, repeats that in rounds, and takes the medians.

// Domain is the domain of all test mail.
const Domain = "example.test"

// Recipient is the recipient of all test mail.
const Recipient = "bob@" + Domain

// Plan configures which systems are measured, with which load, and how often.
type Plan struct {
	Dir      string   // directory for all data
	Exes     []string // mailraft binaries
	Postfix  bool
	Against  string // a parameter as NAME=VALUE: the first binary is also measured with it; may be empty
	Cells    []Cell
	Rounds   int
	Warm     time.Duration
	Time     time.Duration
	SyncTime time.Duration // delay added to each sync of all systems; requires strace
	Profiles string        // directory for CPU profiles of the members, for each run; may be empty
	Out      io.Writer

	after func(context.Context, *system, []Row) error // called after the rounds with the boundary
}

// Cell is the size of the messages and the number of sessions.
type Cell struct {
	Size     int
	Sessions int
}

// String returns the cell in the form that ParseCell reads.
func (c Cell) String() string { return fmt.Sprintf("%s:%d", sizeText(c.Size), c.Sessions) }

func sizeText(n int) string {
	if n >= 1<<20 && n%(1<<20) == 0 {
		return fmt.Sprintf("%d MB", n>>20)
	}
	return fmt.Sprintf("%d KB", n>>10)
}

// ParseCell parses a size and a number of sessions, such as 75KB:50.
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

// system is a mail server that is measured.
type system struct {
	name     string
	targets  []string
	relays   []string // addresses that accept mail for any domain; empty unless a scenario has Trouble
	members  int
	pids     func() []int
	stop     func()
	boundary *loopback.Boundary // nil for other systems

	failed int // consecutive runs with an error and without an accepted message
}

// failedMost is the number of failed runs after which a system is skipped.
const failedMost = 2

// Run is the result of one measurement.
type Run struct {
	Result
	CPU     time.Duration // of the system for each message
	Written float64       // bytes written for each byte of content and member
	Foreign float64       // processors used by other programs and the kernel
}

// Row has all runs of one system with the same load.
type Row struct {
	System string
	Cell   Cell
	Runs   []Run
}

// counted returns the runs in which mail was accepted.
func (r Row) counted() []Run {
	return slices.DeleteFunc(slices.Clone(r.Runs), func(run Run) bool { return run.Messages == 0 })
}

// Median returns the median of f over these runs.
func (r Row) Median(f func(Run) float64) float64 {
	var all []float64
	for _, run := range r.counted() {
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

// Run starts the systems and measures them in turns. Every other round uses the reverse order,
// because the disk can still be busy with data of the previous system. Run continues after
// failures and returns them in missing.
func (p Plan) Run(ctx context.Context) (rows []Row, missing []error) {
	systems, missing := p.start(ctx)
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
				if systems[j].failed == failedMost {
					continue
				}
				run, err := p.measure(ctx, systems[j], c)
				if err != nil {
					return rows, append(missing, fmt.Errorf("round %d and later: %w", round+1, err))
				}
				row := &rows[i*len(systems)+j]
				row.Runs = append(row.Runs, run)
				if err := systems[j].checkRun(run); err != nil {
					missing = append(missing, fmt.Errorf("round %d, %s, %d sessions: %w", round+1, sizeText(c.Size), c.Sessions, err))
				}
				fmt.Fprintf(p.Out, "round %d  %-6s %3d sessions  %-10s %8.0f msg/s  p50 %6.1f ms  p99 %6.1f ms  %5.0f µs/msg  write amp %.2f  other CPU %.2f  errors %d %v\n",
					round+1, sizeText(c.Size), c.Sessions, row.System, run.Rate(), ms(run.Percentile(50)), ms(run.Percentile(99)),
					float64(run.CPU.Microseconds()), run.Written, run.Foreign, run.Errors, text(run.Err))
			}
		}
	}
	if s := boundaryOf(systems); p.after != nil && s != nil {
		if err := p.after(ctx, s, rows); err != nil {
			missing = append(missing, err)
		}
	}
	return rows, missing
}

// checkRun returns an error if a run has no accepted message.
func (s *system) checkRun(r Run) error {
	if r.Messages > 0 {
		s.failed = 0
		return nil
	}
	if r.Err == nil {
		return fmt.Errorf("%s accepted no messages in %s", s.name, r.Time)
	}
	if s.failed++; s.failed == failedMost {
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

// start starts all systems, and returns errors for those that do not start.
func (p Plan) start(ctx context.Context) (all []*system, missing []error) {
	wrap, err := slowSyncs(p.SyncTime)
	if err != nil {
		return nil, []error{err}
	}
	started := func(name string, s *system, err error) {
		if err != nil {
			fmt.Fprintf(p.Out, "%s failed to start: %v\n", name, err)
			missing = append(missing, fmt.Errorf("%s failed to start: %w", name, err))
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
		dir := filepath.Join(p.Dir, fmt.Sprintf("boundary%d", len(all)+len(missing)+1))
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
	return all, missing
}

// nameOf returns the name of a binary in the results. Several binaries have the names of their directories.
func (p Plan) nameOf(exe string) string {
	if len(p.Exes) == 1 {
		return "mailraft"
	}
	return filepath.Base(filepath.Dir(exe))
}

// startBoundary starts three members with suspended queues, so that they accept mail but do
// not deliver it.
func startBoundary(ctx context.Context, o loopback.Options) (*system, error) {
	o.Members, o.Domain = 3, Domain
	edit := o.Edit
	o.Edit = func(member int, text string) string {
		if edit != nil {
			text = edit(member, text)
		}
		return strings.Replace(text, "log-json = true\n", "", 1) // an installed member logs text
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

// awaitCalm waits until the disk is synced and the processors are idle, for at most calmMost. This
// keeps the work of other systems out of the next measurement.
func awaitCalm(ctx context.Context) {
	const (
		calmMost = 5 * time.Second
		calmTime = 250 * time.Millisecond
		idle     = calmTime / 10 // several idle servers use less
	)
	syscall.Sync()
	for end := time.Now().Add(calmMost); time.Now().Before(end); {
		begin := busyTime()
		if sleep(ctx, calmTime) != nil || busyTime()-begin <= idle {
			return
		}
	}
}

// measure runs the load on one system. It returns an error only if ctx ends. Errors of the
// system are in the Run.
func (p Plan) measure(ctx context.Context, s *system, c Cell) (Run, error) {
	awaitCalm(ctx)
	if ctx.Err() != nil {
		return Run{}, context.Cause(ctx)
	}
	load := Load{Targets: s.targets, Sessions: c.Sessions, Size: c.Size, Warm: p.Warm, Time: p.Time, To: Recipient}
	var begin, end moment
	var looking sync.WaitGroup
	looking.Go(func() {
		if sleep(ctx, p.Warm) == nil {
			begin = s.lookAtUsage()
		}
		if sleep(ctx, p.Time-20*time.Millisecond) == nil { // measure before the sessions end
			end = s.lookAtUsage()
		}
	})
	profiled := p.profile(ctx, s, strings.NewReplacer(" ", "", ":", "x").Replace(c.String()))
	run := Run{Result: load.Run(ctx)}
	profiled()
	looking.Wait()
	if ctx.Err() != nil {
		return run, context.Cause(ctx)
	}
	if run.Messages > 0 {
		cpu := end.cpu - begin.cpu
		run.CPU = cpu / time.Duration(run.Messages)
		run.Written = float64(end.written-begin.written) / float64(run.Messages) / float64(c.Size) / float64(s.members)
		run.Foreign = end.foreignSince(begin).Seconds() / p.Time.Seconds()
	}
	return run, nil
}

// moment has the counters of a system, of the load generator and of the machine at one time.
type moment struct {
	usage
	own, busy time.Duration
}

func (s *system) lookAtUsage() moment {
	return moment{usage: usageOf(s.pids()), own: ownTime(), busy: busyTime()}
}

// foreignSince returns the processor time that neither the system nor the load generator has used.
func (m moment) foreignSince(begin moment) time.Duration {
	return (m.busy - begin.busy) - (m.cpu - begin.cpu) - (m.own - begin.own)
}

// boundaryOf returns the last system that is a mailraft boundary, or nil.
func boundaryOf(systems []*system) *system {
	var last *system
	for _, s := range systems {
		if s.boundary != nil {
			last = s
		}
	}
	return last
}
