package powercut

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/ledger"
	"mailraft/lab/internal/memberlog"
	"mailraft/lab/internal/refusals"
	"mailraft/lab/internal/shape"
)

// Killing a process doesn't reveal whether it synced its data, because unsynced
// writes survive in the kernel's page cache. This file drives a test that does:
// it runs members on disks that can lose unsynced data, cuts their power under
// load, and then verifies that every accepted message was delivered.

const (
	recoveryTimeout = time.Minute      // for all members to accept mail after a power failure
	deliveryTimeout = 90 * time.Second // for all mail to be delivered after the last failure
)

// MaxDuration is the upper limit for Options.Duration. The in-memory disks
// retain all mail, so a longer run would fill them.
const MaxDuration = 150 * time.Second

// Options configures a call to [Run].
type Options struct {
	Exe      string // path to a mailraft binary built with build.ShortLog
	Dir      string // absolute path of the directory for the run's data
	Topology shape.Topology
	Seed     uint64
	Duration time.Duration // how long to keep cutting power, up to MaxDuration; excludes the final recovery and checks
	Formats  []string      // file system types ("ext4", "xfs"), assigned to members round-robin
	Out      io.Writer     // receives a progress log
}

// Result holds a run's statistics and any guarantees that were violated.
type Result struct {
	Cuts       int // total power failures, counted per disk
	Accepted   int
	Rejections refusals.Count
	Duplicates int
	Violations []string
}

// Unsupported returns the reason this machine can't run the test, or "" if it can.
func Unsupported() string {
	if os.Getuid() != 0 {
		return "mounting file systems requires root"
	}
	for _, device := range []string{"/dev/fuse", "/dev/loop-control"} {
		if _, err := os.Stat(device); err != nil {
			return "missing device " + device
		}
	}
	return ""
}

// MissingFormat returns the reason the named file system type can't be created
// on this machine, or "" if it can.
func MissingFormat(name string) string {
	mkfs, ok := formats[name]
	if !ok {
		return "unknown file system"
	}
	if _, err := exec.LookPath(mkfs[0]); err != nil {
		return mkfs[0] + " is not installed"
	}
	return ""
}

type run struct {
	Options
	ctx     context.Context
	rng     *rand.Rand
	images  *imageFS
	volumes []*volume
	cluster *loopback.Boundary
	ledger  *ledger.Ledger
	result  Result
	began   time.Time
}

// Run starts a new cluster, repeatedly cuts power to its members, and checks
// that no mail was lost. An error means that the test itself couldn't run.
// Problems with mailraft are reported in Result.Violations.
func Run(ctx context.Context, o Options) (Result, error) {
	r := &run{Options: o, ctx: ctx, rng: rand.New(rand.NewPCG(o.Seed, 1)), ledger: ledger.New(), began: time.Now()}
	err := r.setUp()
	if err == nil {
		err = r.cutUnderLoad()
	}
	r.result.Accepted = r.ledger.Accepted()
	if err == nil && len(r.result.Violations) == 0 {
		r.check()
	}
	if r.cluster != nil {
		r.cluster.Stop()
	}
	return r.result, errors.Join(err, r.tearDown())
}

func (r *run) log(format string, a ...any) {
	fmt.Fprintf(r.Out, "%7.1fs  %s\n", time.Since(r.began).Seconds(), fmt.Sprintf(format, a...))
}

func (r *run) violation(format string, a ...any) {
	text := fmt.Sprintf(format, a...)
	r.result.Violations = append(r.result.Violations, text)
	r.log("VIOLATION: %s", text)
}

// setUp mounts a disk for each member and starts the cluster.
func (r *run) setUp() (err error) {
	dir := filepath.Join(r.Dir, "images")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create mount point: %w", err)
	}
	if r.images, err = mountImageFS(dir); err != nil {
		return err
	}
	for i := range r.Topology.Hosts() {
		format := r.Formats[(int(r.Seed%2)+i)%len(r.Formats)]
		v, err := newVolume(r.images, filepath.Join(r.Dir, r.Topology.Name(i)), format)
		if err != nil {
			return err
		}
		r.volumes = append(r.volumes, v)
		r.log("%s uses %s", v.name, format)
	}
	o := r.Topology.Options(r.Exe, r.Dir)
	o.EditConfig = editConfig
	r.cluster, err = loopback.Start(r.ctx, o)
	if err != nil {
		return err
	}
	for _, m := range r.cluster.Members { // package loopback doesn't sync the configuration it writes
		err = errors.Join(err, command("sync", m.Config, m.Dir))
	}
	return err
}

// editConfig makes members scrub their content continuously, and lowers the
// free space threshold to suit the small disks.
func editConfig(_ int, text string) string {
	text = strings.Replace(text, `space-min = "256MiB"`, `space-min = "32MiB"`, 1)
	return text + "\n[content]\nscrub-rate = \"64MiB\"\nscrub-interval = \"20s\"\n"
}

// cutUnderLoad sends mail while repeatedly cutting power. It stops after
// r.Duration or at the first violation.
func (r *run) cutUnderLoad() error {
	load, stop := context.WithCancel(r.ctx)
	sizes := []int{300, 3000, 40_000, 300_000}
	s := &ledger.Sender{
		Ledger:     r.ledger,
		Targets:    r.Topology.Servers(r.cluster),
		From:       "sender@example.org",
		Sessions:   4,
		Interval:   20 * time.Millisecond,
		RetryDelay: 50 * time.Millisecond,
		Timeout:    45 * time.Second,
		Recipient:  func(n int) string { return fmt.Sprintf("user%d@example.test", n%7) },
		Size:       func(n int) int { return sizes[n%len(sizes)] },
	}
	var running sync.WaitGroup
	running.Go(func() { s.Run(load) })
	running.Go(func() { r.result.Rejections = refusals.NewClient(r.ledger, s.Targets).Run(load) })
	running.Go(func() { r.writeBack(load) })
	var err error
	for end := time.Now().Add(r.Duration); err == nil && time.Now().Before(end) && len(r.result.Violations) == 0 && r.ctx.Err() == nil; {
		r.sleepBetween(300*time.Millisecond, 5*time.Second)
		err = r.cutAndRecover()
	}
	stop()
	running.Wait()
	return err
}

func (r *run) writeBack(ctx context.Context) {
	rng := rand.New(rand.NewPCG(r.Seed, 2))
	for ctx.Err() == nil {
		_ = r.volumes[rng.IntN(len(r.volumes))].writeBack(rng) // expected to fail while the power is off
		time.Sleep(10 * time.Millisecond)
	}
}

func (r *run) sleepBetween(least, most time.Duration) {
	select {
	case <-time.After(least + time.Duration(r.rng.Int64N(int64(most-least)))):
	case <-r.ctx.Done():
	}
}

// chooseMembers picks a random set of members to lose power together. Every set
// size is equally likely.
func (r *run) chooseMembers() []int {
	hosts := r.Topology.Hosts()
	return r.rng.Perm(hosts)[:1+r.rng.IntN(hosts)]
}

// cutAndRecover cuts power to a random set of members up to four times in quick
// succession, so that some failures hit during startup. It then waits for all
// members to accept mail again.
func (r *run) cutAndRecover() error {
	victims := r.chooseMembers()
	for range 1 + r.rng.IntN(4) {
		if err := r.cutPower(victims); err != nil || len(r.result.Violations) > 0 {
			return err
		}
		r.sleepBetween(0, []time.Duration{400 * time.Millisecond, 2500 * time.Millisecond}[r.rng.IntN(2)])
	}
	ctx, cancel := context.WithTimeout(r.ctx, recoveryTimeout)
	defer cancel()
	began := time.Now()
	if err := r.cluster.Ready(ctx); err != nil && r.checkRunning() && r.ctx.Err() == nil {
		r.violation("some members did not resume accepting mail: %v", err)
	}
	r.log("all members are ready after %.1f s, %d messages accepted", time.Since(began).Seconds(), r.ledger.Accepted())
	return nil
}

// cutPower cuts power to the given members simultaneously, then restarts them.
func (r *run) cutPower(victims []int) error {
	if !r.checkRunning() {
		return nil
	}
	keep := []float64{0, 0, 0.1, 0.5, 0.9, 1}[r.rng.IntN(6)]
	r.volumes[victims[0]].disk.awaitWrites(r.rng.IntN(40))
	after, names := make([]*disk, len(victims)), make([]string, len(victims))
	for i, k := range victims {
		var lost int
		after[i], lost = r.volumes[k].disk.cutPower(r.rng, keep)
		names[i] = fmt.Sprintf("%s (%d pages lost)", r.cluster.Members[k].Name, lost)
		r.result.Cuts++
	}
	for _, k := range victims {
		_ = r.cluster.Members[k].Signal(syscall.SIGKILL) // may already have exited on a disk error
	}
	r.log("power failure: %s", strings.Join(names, ", "))
	for i, k := range victims {
		if err := r.volumes[k].restore(after[i]); err != nil {
			return err
		}
		if err := r.cluster.Members[k].Start(); err != nil {
			return err
		}
	}
	return nil
}

// checkRunning reports whether all members are running, and records a violation
// if not. Call it only while all disks are working.
func (r *run) checkRunning() bool {
	for _, m := range r.cluster.Members {
		if !m.Running() {
			r.violation("%s exited: %s", m.Name, memberlog.LastLine(m))
			return false
		}
	}
	return true
}

// check waits for the queues to drain, then compares the mailboxes with the
// ledger and the members' states with each other.
func (r *run) check() {
	for end := time.Now().Add(deliveryTimeout); ; time.Sleep(300 * time.Millisecond) {
		queued, err := r.cluster.CLI(r.ctx, "message", "list", "--limit", "5", "-o", "id")
		if err == nil && queued == "" {
			break
		}
		if time.Now().After(end) || r.ctx.Err() != nil {
			r.violation("messages are still queued: %q, %v", queued, err)
			break
		}
	}
	a, err := r.ledger.Audit(filepath.Join(r.Dir, "mail"))
	if err != nil {
		r.violation("cannot read the mailboxes: %v", err)
	}
	r.result.Duplicates = a.Duplicates
	if len(a.Lost)+len(a.Corrupted) > 0 {
		r.violation("%d messages lost, %d corrupt: %.5q %.5q", len(a.Lost), len(a.Corrupted), a.Lost, a.Corrupted)
	}
	if n := r.ledger.Rejections(); len(n) > 0 {
		r.violation("%d permanent rejections of valid mail, such as %q", len(n), n[0])
	}
	if out, err := r.cluster.CLI(r.ctx, "state", "hash"); err != nil {
		r.violation("state differs between members: %v: %s", err, out)
	}
}

// tearDown unmounts everything. The disks only exist in memory, so if there
// were violations, it first saves each member's data to kept-NAME in r.Dir.
func (r *run) tearDown() (err error) {
	for _, v := range r.volumes {
		if len(r.result.Violations) > 0 {
			err = errors.Join(err, command("cp", "-r", v.dir, filepath.Join(r.Dir, "kept-"+v.name)))
		}
		err = errors.Join(err, v.unmount())
	}
	if r.images != nil {
		err = errors.Join(err, r.images.server.Unmount())
	}
	return err
}
