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
	"mailraft/lab/memberlog"
	"mailraft/lab/refusals"
	"mailraft/lab/shape"
)

// A kill does not show whether a member has synced its data, because the kernel keeps the rest. So this file runs members
// on disks that can lose all unsynced data, cuts their power under load, and then looks for each accepted message.

const (
	recoveryTime = time.Minute      // until all members accept mail after a power cut
	deliveryTime = 90 * time.Second // until all mail is delivered after the last one
)

// TimeMax is the longest Options.Time. The disks are in memory and keep all mail, so a longer run would fill them.
const TimeMax = 150 * time.Second

// Options configure a run.
type Options struct {
	Exe     string // a mailraft binary with build.ShortLog
	Dir     string // absolute path for all data of the run
	Shape   shape.Shape
	Seed    uint64
	Time    time.Duration // how long power is cut, at most TimeMax; recovery and checks take longer
	Formats []string      // file systems of the members, used in turn
	Out     io.Writer     // receives a log of the run
}

// Result is the result of a run.
type Result struct {
	Cuts       int // number of disks that lost power, including repeated cuts
	Accepted   int
	Refusals   refusals.Count
	Duplicates int
	Violations []string
}

// Unsupported returns why this machine cannot run the test, or "" if it can.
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

// MissingFormat returns why a file system cannot be created, or "" if it can.
func MissingFormat(name string) string {
	make, ok := formats[name]
	if !ok {
		return "unknown file system"
	}
	if _, err := exec.LookPath(make[0]); err != nil {
		return make[0] + " is not installed"
	}
	return ""
}

type run struct {
	Options
	ctx     context.Context
	rng     *rand.Rand
	images  *images
	volumes []*volume
	b       *loopback.Boundary
	ledger  *ledger.Ledger
	report  Result
	began   time.Time
}

// Run cuts the power of members of a new boundary, and checks that no mail is lost. It returns
// an error if the test could not run. The report lists the violations.
func Run(ctx context.Context, o Options) (Result, error) {
	r := &run{Options: o, ctx: ctx, rng: rand.New(rand.NewPCG(o.Seed, 1)), ledger: ledger.New(), began: time.Now()}
	err := r.setUp()
	if err == nil {
		err = r.cutUnderLoad()
	}
	r.report.Accepted = r.ledger.Accepted()
	if err == nil && len(r.report.Violations) == 0 {
		r.check()
	}
	if r.b != nil {
		r.b.Stop()
	}
	return r.report, errors.Join(err, r.tearDown())
}

func (r *run) log(format string, a ...any) {
	fmt.Fprintf(r.Out, "%7.1fs  %s\n", time.Since(r.began).Seconds(), fmt.Sprintf(format, a...))
}

func (r *run) violation(format string, a ...any) {
	text := fmt.Sprintf(format, a...)
	r.report.Violations = append(r.report.Violations, text)
	r.log("VIOLATION: %s", text)
}

// setUp mounts the disks and creates the boundary on them.
func (r *run) setUp() (err error) {
	dir := filepath.Join(r.Dir, "images")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create mount point: %w", err)
	}
	if r.images, err = serveImages(dir); err != nil {
		return err
	}
	for i := range r.Shape.Hosts() {
		format := r.Formats[(int(r.Seed%2)+i)%len(r.Formats)]
		v, err := newVolume(r.images, filepath.Join(r.Dir, r.Shape.Name(i)), format)
		if err != nil {
			return err
		}
		r.volumes = append(r.volumes, v)
		r.log("%s uses %s", v.name, format)
	}
	o := r.Shape.Options(r.Exe, r.Dir)
	o.Edit = editConfig
	r.b, err = loopback.Start(r.ctx, o)
	if err != nil {
		return err
	}
	for _, m := range r.b.Members { // package loopback writes the configuration without a sync
		err = errors.Join(err, command("sync", m.Config, m.Dir))
	}
	return err
}

// editConfig makes members check their content continuously, and fits their limits to the
// small disks.
func editConfig(_ int, text string) string {
	text = strings.Replace(text, `space-min = "256MiB"`, `space-min = "32MiB"`, 1)
	return text + "\n[content]\nscrub-rate = \"64MiB\"\nscrub-every = \"20s\"\n"
}

// cutUnderLoad cuts the power again and again while mail arrives.
func (r *run) cutUnderLoad() error {
	load, stop := context.WithCancel(r.ctx)
	sizes := []int{300, 3000, 40_000, 300_000}
	s := &ledger.Sender{
		Ledger:    r.ledger,
		Targets:   r.Shape.Servers(r.b),
		From:      "sender@example.org",
		Sessions:  4,
		Every:     20 * time.Millisecond,
		Pause:     50 * time.Millisecond,
		Timeout:   45 * time.Second,
		Recipient: func(n int) string { return fmt.Sprintf("user%d@example.test", n%7) },
		Size:      func(n int) int { return sizes[n%len(sizes)] },
	}
	var running sync.WaitGroup
	running.Go(func() { s.Run(load) })
	running.Go(func() { r.report.Refusals = refusals.NewClient(r.ledger, s.Targets).Run(load) })
	running.Go(func() { r.writeBack(load) })
	var err error
	for end := time.Now().Add(r.Time); err == nil && time.Now().Before(end) && len(r.report.Violations) == 0 && r.ctx.Err() == nil; {
		r.pause(300*time.Millisecond, 5*time.Second)
		err = r.cutAndRecover()
	}
	stop()
	running.Wait()
	return err
}

func (r *run) writeBack(ctx context.Context) {
	rng := rand.New(rand.NewPCG(r.Seed, 2))
	for ctx.Err() == nil {
		_ = r.volumes[rng.IntN(len(r.volumes))].writeBack(rng) // fails while the power is off
		time.Sleep(10 * time.Millisecond)
	}
}

func (r *run) pause(least, most time.Duration) {
	select {
	case <-time.After(least + time.Duration(r.rng.Int64N(int64(most-least)))):
	case <-r.ctx.Done():
	}
}

// chooseMembers draws the members that lose power together. Each number of members is equally likely.
func (r *run) chooseMembers() []int {
	hosts := r.Shape.Hosts()
	return r.rng.Perm(hosts)[:1+r.rng.IntN(hosts)]
}

// cutAndRecover cuts the power of some members, and often again while they start. Then it waits
// until all members accept mail.
func (r *run) cutAndRecover() error {
	who := r.chooseMembers()
	for range 1 + r.rng.IntN(4) {
		if err := r.cutPower(who); err != nil || len(r.report.Violations) > 0 {
			return err
		}
		r.pause(0, []time.Duration{400 * time.Millisecond, 2500 * time.Millisecond}[r.rng.IntN(2)])
	}
	ctx, cancel := context.WithTimeout(r.ctx, recoveryTime)
	defer cancel()
	began := time.Now()
	if err := r.b.Ready(ctx); err != nil && r.checkRunning() && r.ctx.Err() == nil {
		r.violation("some members did not resume accepting mail: %v", err)
	}
	r.log("all members are ready after %.1f s, %d messages accepted", time.Since(began).Seconds(), r.ledger.Accepted())
	return nil
}

// cutPower cuts the power of some members at the same time, and starts them again.
func (r *run) cutPower(who []int) error {
	if !r.checkRunning() {
		return nil
	}
	keep := []float64{0, 0, 0.1, 0.5, 0.9, 1}[r.rng.IntN(6)]
	r.volumes[who[0]].disk.awaitWrites(r.rng.IntN(40))
	after, names := make([]*disk, len(who)), make([]string, len(who))
	for i, k := range who {
		var lost int
		after[i], lost = r.volumes[k].disk.cutPower(r.rng, keep)
		names[i] = fmt.Sprintf("%s (%d pages lost)", r.b.Members[k].Name, lost)
		r.report.Cuts++
	}
	for _, k := range who {
		_ = r.b.Members[k].Signal(syscall.SIGKILL) // it may have ended already, because its disk fails
	}
	r.log("power failure: %s", strings.Join(names, ", "))
	for i, k := range who {
		if err := r.volumes[k].restore(after[i]); err != nil {
			return err
		}
		if err := r.b.Members[k].Start(); err != nil {
			return err
		}
	}
	return nil
}

// checkRunning reports a violation, and returns false, if a member has ended although its disk
// works.
func (r *run) checkRunning() bool {
	for _, m := range r.b.Members {
		if !m.Running() {
			r.violation("%s exited: %s", m.Name, memberlog.LastLine(m))
			return false
		}
	}
	return true
}

// check waits until all mail is delivered, and compares the mailboxes with the ledger.
func (r *run) check() {
	for end := time.Now().Add(deliveryTime); ; time.Sleep(300 * time.Millisecond) {
		queued, err := r.b.CLI(r.ctx, "message", "list", "--limit", "5", "-o", "id")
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
	r.report.Duplicates = a.Duplicates
	if len(a.Lost)+len(a.Damaged) > 0 {
		r.violation("%d messages lost, %d corrupt: %.5q %.5q", len(a.Lost), len(a.Damaged), a.Lost, a.Damaged)
	}
	if n := r.ledger.Refusals(); len(n) > 0 {
		r.violation("%d permanent rejections of valid mail, such as %q", len(n), n[0])
	}
	if out, err := r.b.CLI(r.ctx, "state", "hash"); err != nil {
		r.violation("state differs between members: %v: %s", err, out)
	}
}

// tearDown unmounts everything. If there were violations, it first copies the data of the
// members to the directory kept, because the disks exist only in memory.
func (r *run) tearDown() (err error) {
	for _, v := range r.volumes {
		if len(r.report.Violations) > 0 {
			err = errors.Join(err, command("cp", "-r", v.dir, filepath.Join(r.Dir, "kept-"+v.name)))
		}
		err = errors.Join(err, v.unmount())
	}
	if r.images != nil {
		err = errors.Join(err, r.images.server.Unmount())
	}
	return err
}
