package torture

import (
	"context"
	"encoding/json"
	"errors"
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
	"mailraft/lab/internal/refusals"
	"mailraft/lab/internal/shape"
)

// This file drives a run. It starts the cluster, mailbox servers and SMTP
// clients, injects the planned faults one step at a time, and then calls the
// checks in check.go.

const (
	diskSize        = 512 << 20 // bytes per member; see mountDisks
	minSpace        = "32MiB"   // the members' space-min setting
	sessions        = 3
	sessionInterval = 250 * time.Millisecond // between messages in each SMTP session
)

// shortTimeouts overrides cluster parameters so that the cluster reacts to
// faults lasting only a few seconds.
var shortTimeouts = map[string]string{
	"shadow-resubmit-time-span":    "5s",
	"shadow-heartbeat-frequency":   "1s",
	"failover-after":               "3s",
	"unresponsive-primary-timeout": "5s",
	"resubmit-rate":                "200/s",
}

// Options configures Run and RunScenario.
type Options struct {
	Exe      string // path to a mailraft binary built with build.Clock and build.Disk
	Dir      string // absolute path of the directory for the run's data
	Topology shape.Topology
	Seed     uint64
	Time     time.Duration // how long to inject faults, not counting recovery and the final checks
	Out      io.Writer     // receives the progress log
}

// Result summarizes a call to Run. The run passed if Violations is empty.
type Result struct {
	Steps       int
	Faults      map[Fault]int
	Unsupported []Fault // faults skipped because this machine can't inject them
	Accepted    int
	// FirstAttempts counts the failures seen by a client that never retries.
	FirstAttempts refusals.Count
	Duplicates    map[string]int // duplicate deliveries, counted by cause
	Resubmitted   int            // deliveries made by resubmit requests
	Violations    []string
	Kept          string // directory holding the run's data; set only if there were violations
}

// run is the state of a test run. It isn't safe for concurrent use.
type run struct {
	Options
	ctx       context.Context
	b         *loopback.Boundary
	net       *network // nil if network namespaces aren't available
	disks     bool     // whether each member has its own tmpfs
	sinks     []*sink
	ledger    *ledger.Ledger
	events    []event
	baseline  []usage // each member's resource usage at startup
	result    Result
	began     time.Time
	damagedAt map[int]time.Time // when each member's disk was corrupted or replaced; cleared on recovery
	mayStop   map[int]bool      // members that a fault may legitimately have caused to exit
}

// event records when a fault was active, for explaining duplicates later.
type event struct {
	at, until time.Time
	fault     Fault
	member    int
}

// Run starts a new cluster, injects random faults for o.Time while sending
// mail, and then checks the delivery guarantees. Failed checks are listed in
// Result.Violations. An error means that the test itself couldn't be set up or
// cleaned up. The caller is responsible for removing o.Dir.
func Run(ctx context.Context, o Options) (Result, error) {
	r := newRun(ctx, o)
	if err := r.setUp(shortTimeouts, "a", "b"); err != nil {
		return r.result, err
	}
	defer r.b.Stop()
	s := &ledger.Sender{
		Ledger:     r.ledger,
		Targets:    o.Topology.Servers(r.b),
		From:       "sender@example.org",
		Sessions:   sessions,
		Interval:   sessionInterval,
		RetryDelay: 100 * time.Millisecond,
		Timeout:    45 * time.Second,
		Recipient:  func(n int) string { return fmt.Sprintf("user%d@example.test", n%7) },
		Size:       func(n int) int { return 300 + n*7919%24_000 },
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
	r.result.FirstAttempts = count
	r.eventually("every member accepts mail on the first attempt", func() error {
		_, reasons := once.SendRound(ctx)
		return reasons
	})
	r.heal()
	r.check()
	return r.result, r.finish()
}

func newRun(ctx context.Context, o Options) *run {
	r := &run{Options: o, ctx: ctx, ledger: ledger.New(), began: time.Now(), damagedAt: map[int]time.Time{}, mayStop: map[int]bool{}}
	r.result = Result{Faults: map[Fault]int{}, Duplicates: map[string]int{}}
	return r
}

func (r *run) log(format string, a ...any) {
	fmt.Fprintf(r.Out, "%7.1fs  %s\n", time.Since(r.began).Seconds(), fmt.Sprintf(format, a...))
}

func (r *run) violation(format string, a ...any) {
	text := fmt.Sprintf(format, a...)
	r.result.Violations = append(r.result.Violations, text)
	r.log("VIOLATION: %s", text)
}

// setUp creates the network and disks, starts the cluster with the given
// parameters, and starts a mailbox server for each named database copy.
func (r *run) setUp(params map[string]string, copies ...string) (err error) {
	if r.net, err = newNetwork(r.Topology.Hosts()); err != nil {
		return err
	}
	if r.disks, err = mountDisks(r.Dir, r.Topology); err != nil {
		return err
	}
	o := r.Topology.Options(r.Exe, r.Dir)
	o.EditConfig, o.Wrap, o.Params = r.editConfig, r.commandPrefix, params
	if r.net != nil {
		o.Host = hostAddr
	}
	for i := range r.Topology.Hosts() {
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
		r.b.Stop() // the caller only stops it after a successful setup
		return err
	}
	r.baseline = r.measureUsage()
	r.log("seed %d: topology %v, %s", r.Seed, r.Topology, r.baseline)
	return nil
}

// clockFile, diskFile and logDiskFile return the paths of the control files
// through which we inject member i's clock and disk faults. See build.Clock and
// build.Disk.
func (r *run) clockFile(i int) string   { return filepath.Join(r.Dir, fmt.Sprintf("clock%d", i+1)) }
func (r *run) diskFile(i int) string    { return filepath.Join(r.Dir, fmt.Sprintf("disk%d", i+1)) }
func (r *run) logDiskFile(i int) string { return r.diskFile(i) + "-log" }

// commandPrefix returns the prefix for member i's command line. It points the
// member at its control files and, if it has a network namespace, runs it
// there.
func (r *run) commandPrefix(i int) []string {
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

// editConfig adapts a member's configuration for the test. It lowers space-min
// to suit the small disks, exempts the test clients from limits, and scrubs
// continuously so that corruption is found during the run.
func (r *run) editConfig(_ int, text string) string {
	text = strings.Replace(text, `space-min = "256MiB"`, `space-min = "`+minSpace+`"`, 1)
	text = strings.Replace(text, "exempt-networks = [", `exempt-networks = ["10.78.0.0/16", `, 1)
	return text + "\n[content]\nscrub-rate = \"64MiB\"\nscrub-interval = \"5s\"\n"
}

// addMailboxServers creates database DB2, starts a sink for each of its copies,
// and routes all test mail to it.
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
		{"directory", "domain", "remove", "example.test", "--force"},
		{"directory", "domain", "add", "example.test", "--any-mailbox", "--database", "DB2"},
	}
	for _, words := range commands {
		if _, err := r.b.CLI(r.ctx, words...); err != nil {
			return err
		}
	}
	return nil
}

// injectFaults executes the plan for r.Seed until r.Time has elapsed, skipping
// unsupported faults.
func (r *run) injectFaults() {
	p, end := newPlan(r.Seed, r.Topology.Hosts()), time.Now().Add(r.Time)
	for time.Now().Before(end) && r.ctx.Err() == nil {
		s := p.next()
		if why := r.unsupportedReason(s.Fault); why != "" {
			if !slices.Contains(r.result.Unsupported, s.Fault) {
				r.result.Unsupported = append(r.result.Unsupported, s.Fault)
				r.log("skipping %s: %s", s.Fault, why)
			}
			continue
		}
		r.result.Steps++
		r.step(s, end)
	}
}

// step injects s's faults, waits for s.Duration and clears them. Before a fault
// that destroys data, it waits for the cluster to recover, and skips the step
// if that takes until after end.
func (r *run) step(s Step, end time.Time) {
	if s.Fault.destroysData() {
		if err := r.awaitRecovery(); err != nil {
			r.violation("members did not recover before %s: %v", s.Fault, err)
			return
		}
		if time.Now().After(end) {
			return
		}
	}
	r.result.Faults[s.Fault]++
	r.log("injecting %s on %s for %s%s", s.Fault, r.Topology.Name(s.Member), s.Duration, describeSecond(s.Second))
	at := time.Now()
	undoFirst := r.inject(s)
	undoSecond := r.injectSecond(s)
	r.sleep(s.Duration)
	undoFirst()
	undoSecond()
	r.events = append(r.events, event{at, time.Now(), s.Fault, s.Member})
	r.restartStopped()
	r.sleep(s.Delay)
}

func describeSecond(f Fault) string {
	if f == "" {
		return ""
	}
	return ", and " + string(f)
}

func (r *run) sleep(d time.Duration) { sleep(r.ctx, d) }

// cli runs a mailraft command on each running member in turn until it succeeds.
// It returns the output, or the last error.
func (r *run) cli(words ...string) (string, error) {
	ctx, cancel := context.WithTimeout(r.ctx, 20*time.Second)
	defer cancel()
	err := errors.New("no member is running")
	for _, m := range r.b.Members {
		var out string
		if !m.Running() {
			continue
		}
		if out, err = r.b.CLIOn(ctx, m, words...); err == nil {
			return out, nil
		}
	}
	return "", err
}

// cliJSON runs a command like cli and decodes its JSON output.
func (r *run) cliJSON(into any, words ...string) error {
	out, err := r.cli(append(words, "-o", "json")...)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), into)
}
