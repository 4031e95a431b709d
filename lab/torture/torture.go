package torture

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/fixedport"
	"mailraft/internal/ledger"
	"mailraft/lab/refusals"
	"mailraft/lab/shape"
)

// This file has the course of a run: it starts a boundary of real processes with mailbox servers and senders, injects the
// planned faults step by step, and then has check.go look for lost mail.

const (
	diskSize = 512 << 20 // of each member, if it has its own disk
	spaceMin = "32MiB"   // setting space-min of the members
	sessions = 3
	every    = 250 * time.Millisecond // interval between the messages of a session
)

// shortTimes has the parameters with which the boundary reacts to faults that last only for seconds.
var shortTimes = map[string]string{
	"shadow-resubmit-time-span":    "5s",
	"shadow-heartbeat-frequency":   "1s",
	"failover-after":               "3s",
	"unresponsive-primary-timeout": "5s",
	"resubmit-rate":                "200/s",
}

// Options configure a run.
type Options struct {
	Exe   string // a mailraft binary with build.Clock and build.Disk
	Dir   string // absolute path for all data of the run
	Shape shape.Shape
	Seed  uint64
	Time  time.Duration // how long faults are injected; recovery and checks take longer
	Out   io.Writer     // receives a log of the run
}

// Result is the result of a run.
type Result struct {
	Steps       int
	Faults      map[Fault]int
	Unsupported []Fault // not supported by this machine
	Accepted    int
	Refusals    refusals.Count
	Duplicates  map[string]int // number of duplicates by cause
	Resent      int            // messages sent again by resubmit requests
	Violations  []string
	Kept        string // directory with the data of a run with violations
}

// run is the state of a run. It must be used by one goroutine only.
type run struct {
	Options
	ctx       context.Context
	b         *loopback.Boundary
	net       *network // nil if links cannot be cut
	disks     bool     // each member has its own small disk
	sinks     []*sink
	ledger    *ledger.Ledger
	events    []event
	baseline  []usage // resource usage of each member at the start
	report    Result
	began     time.Time
	damagedAt map[int]time.Time // when the disk of a member was damaged or replaced; removed after recovery
	mayStop   map[int]bool      // members that may stop because of a fault
}

// event records when a fault was active.
type event struct {
	at, until time.Time
	fault     Fault
	member    int
}

// Run injects faults into a new boundary and checks its guarantees. It returns an
// error if the test could not run. The report lists the violations.
func Run(ctx context.Context, o Options) (Result, error) {
	r := newRun(ctx, o)
	if err := r.setUp(shortTimes, "a", "b"); err != nil {
		return r.report, err
	}
	defer r.b.Stop()
	s := &ledger.Sender{
		Ledger:    r.ledger,
		Targets:   o.Shape.Servers(r.b),
		From:      "sender@example.org",
		Sessions:  sessions,
		Every:     every,
		Pause:     100 * time.Millisecond,
		Timeout:   45 * time.Second,
		Recipient: func(n int) string { return fmt.Sprintf("user%d@example.test", n%7) },
		Size:      func(n int) int { return 300 + n*7919%24_000 },
	}
	once := refusals.NewClient(r.ledger, s.Targets)
	load, stop := context.WithCancel(ctx)
	var clients sync.WaitGroup
	var count refusals.Count
	clients.Go(func() { s.Run(load) })
	clients.Go(func() { count = once.Run(load) })
	r.injectFaults()
	stop()
	clients.Wait()
	r.report.Refusals = count
	r.eventually("every member accepts mail on the first attempt", func() error {
		_, reasons := once.SendRound(ctx)
		return reasons
	})
	r.heal()
	r.check()
	return r.report, r.finish()
}

func newRun(ctx context.Context, o Options) *run {
	r := &run{Options: o, ctx: ctx, ledger: ledger.New(), began: time.Now(), damagedAt: map[int]time.Time{}, mayStop: map[int]bool{}}
	r.report = Result{Faults: map[Fault]int{}, Duplicates: map[string]int{}}
	return r
}

func (r *run) log(format string, a ...any) {
	fmt.Fprintf(r.Out, "%7.1fs  %s\n", time.Since(r.began).Seconds(), fmt.Sprintf(format, a...))
}

func (r *run) violation(format string, a ...any) {
	text := fmt.Sprintf(format, a...)
	r.report.Violations = append(r.report.Violations, text)
	r.log("VIOLATION: %s", text)
}

// setUp starts the network, the disks, the mailbox servers and the boundary.
func (r *run) setUp(params map[string]string, copies ...string) (err error) {
	if r.net, err = newNetwork(r.Shape.Hosts()); err != nil {
		return err
	}
	if r.disks, err = mountDisks(r.Dir, r.Shape); err != nil {
		return err
	}
	o := r.Shape.Options(r.Exe, r.Dir)
	o.Edit, o.Wrap, o.Params = r.editConfig, r.wrapCommand, params
	if r.net != nil {
		o.Host = hostAddr
	}
	for i := range r.Shape.Hosts() {
		for _, file := range []string{r.clockFile(i), r.diskFile(i), r.logDiskFile(i)} {
			if err := os.WriteFile(file, nil, 0o600); err != nil {
				return fmt.Errorf("create %s: %w", file, err)
			}
		}
		if err := os.WriteFile(r.clockFile(i), []byte("0s"), 0o600); err != nil {
			return fmt.Errorf("set clock: %w", err)
		}
	}
	if r.b, err = loopback.Start(r.ctx, o); err != nil {
		return err
	}
	if err := r.addMailboxServers(copies); err != nil {
		return err
	}
	r.baseline = r.measure()
	r.log("seed %d: topology %v, %s", r.Seed, r.Shape, r.baseline)
	return nil
}

func (r *run) clockFile(i int) string   { return filepath.Join(r.Dir, fmt.Sprintf("clock%d", i+1)) }
func (r *run) diskFile(i int) string    { return filepath.Join(r.Dir, fmt.Sprintf("disk%d", i+1)) }
func (r *run) logDiskFile(i int) string { return r.diskFile(i) + "-log" }

// wrapCommand returns the command in front of the command of member i.
func (r *run) wrapCommand(i int) []string {
	words := []string{
		"env",
		"MAILRAFT_TEST_CLOCK=" + r.clockFile(i),
		"MAILRAFT_TEST_DISK=" + r.diskFile(i),
		"MAILRAFT_TEST_LOG_DISK=" + r.logDiskFile(i),
	}
	if r.net != nil {
		words = append([]string{"ip", "netns", "exec", fmt.Sprintf("h%d", i)}, words...)
	}
	return words
}

// editConfig changes the configuration of a member so that it checks its disk continuously,
// and finds damage during the run. The clients are exempt from the limits.
func (r *run) editConfig(_ int, text string) string {
	text = strings.Replace(text, `space-min = "256MiB"`, `space-min = "`+spaceMin+`"`, 1)
	text = strings.Replace(text, "exempt-networks = [", `exempt-networks = ["10.78.0.0/16", `, 1)
	return text + "\n[content]\nscrub-rate = \"64MiB\"\nscrub-every = \"5s\"\n"
}

// addMailboxServers starts a mailbox server for each copy of database DB2, and routes all mail
// there.
func (r *run) addMailboxServers(copies []string) error {
	args := []string{"database", "add", "DB2"}
	for i, name := range copies {
		addr := fmt.Sprintf("%s:%d", mailboxHost, 2400+i)
		if r.net == nil {
			var err error
			if addr, err = fixedport.Addr(); err != nil {
				return err
			}
		}
		s, err := newSink(name, addr)
		if err != nil {
			return err
		}
		r.sinks = append(r.sinks, s)
		args = append(args, "--copy", name+"=lmtp://"+addr)
	}
	commands := [][]string{
		args,
		{"directory", "domain", "remove", "example.test"},
		{"directory", "domain", "add", "example.test", "--any-mailbox", "--database", "DB2"},
	}
	for _, words := range commands {
		if _, err := r.b.CLI(r.ctx, words...); err != nil {
			return err
		}
	}
	return nil
}

// injectFaults injects faults until the time is over.
func (r *run) injectFaults() {
	p, end := newPlan(r.Seed, r.Shape.Hosts()), time.Now().Add(r.Time)
	for time.Now().Before(end) && r.ctx.Err() == nil {
		s := p.next()
		if why := r.whyUnsupported(s.Fault); why != "" {
			if !slices.Contains(r.report.Unsupported, s.Fault) {
				r.report.Unsupported = append(r.report.Unsupported, s.Fault)
				r.log("skipping %s: %s", s.Fault, why)
			}
			continue
		}
		r.report.Steps++
		r.step(s, end)
	}
}

func (r *run) step(s Step, end time.Time) {
	if s.Fault.damages() {
		if err := r.awaitRecovery(); err != nil {
			r.violation("members did not recover before %s: %v", s.Fault, err)
			return
		}
		if time.Now().After(end) {
			return
		}
	}
	r.report.Faults[s.Fault]++
	r.log("injecting %s on %s for %s%s", s.Fault, r.Shape.Name(s.Member), s.For, describeSecond(s.Second))
	at := time.Now()
	after := r.begin(s)
	undo := r.beginSecond(s)
	r.pause(s.For)
	after()
	undo()
	r.events = append(r.events, event{at, time.Now(), s.Fault, s.Member})
	r.startStopped()
	r.pause(s.Pause)
}

func describeSecond(f Fault) string {
	if f == "" {
		return ""
	}
	return ", and " + string(f)
}

func (r *run) pause(d time.Duration) { sleep(r.ctx, d) }

// cli runs a command on the first member that answers.
func (r *run) cli(words ...string) (string, error) {
	ctx, cancel := context.WithTimeout(r.ctx, 20*time.Second)
	defer cancel()
	var err error
	for _, m := range r.b.Members {
		var out string
		if !m.Running() {
			continue
		}
		if out, err = r.b.Ask(ctx, m, words...); err == nil {
			return out, nil
		}
	}
	return "", err
}

func (r *run) read(into any, words ...string) error {
	out, err := r.cli(append(words, "-o", "json")...)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), into)
}
