// Package soak runs a three-member relay under steady mail and recurring faults,
// for as long as you like. It needs Linux, but not root.
//
// A run consists of rounds. In each, applications submit mail while one fault
// is injected. Once the cluster is healthy and its queue is empty, we audit the
// round's mail and measure the resources in use. Then we forget that mail and
// empty the logs, so the test itself doesn't grow. The first failed round ends
// the run, which leaves its logs in place.
package soak

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/ledger"
	"mailraft/lab/internal/provider"
)

// The load is ten messages a second, of 12 KB on average. The allowances in
// growth.go depend on it.
const (
	sessions        = 6
	sessionInterval = 600 * time.Millisecond
	minSize         = 300
	maxSize         = 24_000
)

const (
	// maxFaultTime is twice shadow-resubmit-time-span, so that the others take
	// over the mail of about half of the members that fail.
	maxFaultTime = time.Minute
	// maxStall is how long a fault may keep the relay from accepting mail. It
	// leaves time for an election.
	maxStall = 15 * time.Second
	// settleTimeout outlasts the five minutes that a deferred message may wait.
	settleTimeout = 10 * time.Minute
	// maxDuplicates is how many extra copies an interruption may cause: one for
	// each connection to the provider, plus a second of a member's deliveries
	// that it hadn't recorded yet. See "When a message can arrive twice" in
	// docs/queue/guarantees.md.
	maxDuplicates = providerConnections + providerRate/members
)

// Options configures Run.
type Options struct {
	Exe      string        // path to the mailraft binary
	Dir      string        // absolute path of an empty directory for data and logs
	Time     time.Duration // how long to keep starting rounds
	Interval time.Duration // how long each round sends mail
	Out      io.Writer     // receives a line per round, and the report
}

// Run runs rounds until o.Time has passed or ctx is done, and prints a report.
// A round that's in progress is cut short, but still audited. Run returns an
// error if a check failed. isOverLimit is true if a resource was over its limit
// after the last round, which by itself isn't a failure.
func Run(ctx context.Context, o Options) (isOverLimit bool, err error) {
	r, err := startRelay(ctx, o.Exe, o.Dir)
	if err != nil {
		return false, fmt.Errorf("start the relay: %w", err)
	}
	defer r.stop()

	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, o.Time)
	defer cancel()

	var total tally
	var usage growth
	rounds := 0
	for ; err == nil && ctx.Err() == nil; rounds++ {
		f := faults[rounds%len(faults)]
		var t tally
		t, err = r.runRound(ctx, f, o.Interval)
		total.add(t)
		if err == nil {
			err = usage.measure(r.survivor())
		}
		fmt.Fprintf(o.Out, "%9s  %-15s %s; %s\n", time.Since(began).Round(time.Second), f.name, t, &usage)

		if err != nil {
			err = fmt.Errorf("round %d (%s): %w", rounds+1, f.name, err)
		} else {
			err = r.emptyLogs()
		}
	}

	fmt.Fprintf(o.Out, "\n%d rounds in %s: %s\n\n", rounds, time.Since(began).Round(time.Second), total)
	usage.report(o.Out)
	return usage.isOverLimit(), err
}

// runRound sends mail for the given time or until ctx is done, injects f
// meanwhile, and audits the result.
func (r *relay) runRound(ctx context.Context, f fault, length time.Duration) (tally, error) {
	ctx, cancel := context.WithTimeout(ctx, length)
	defer cancel()

	sent := ledger.New()
	var sending sync.WaitGroup
	sending.Go(func() { r.sendMail(ctx, sent) })

	var err, stallErr error
	wasInjected := await.Sleep(ctx, length/4)
	if wasInjected {
		err = f.inject(r, func() {
			stallErr = f.wait(ctx, rand.N(min(length/2, maxFaultTime)), sent.Accepted)
		})
	}
	sending.Wait()
	if err == nil {
		err = r.settle(!f.noFlush)
	}

	received := r.provider.TakeDeliveries()
	t, auditErr := audit(sent.Entries(), received, f.duplicates, err == nil /* isSettled */)
	if err == nil { // otherwise, events may still be queued
		err = r.events.audit(received)
	}
	if replies := sent.Rejections(); len(replies) > 0 {
		err = errors.Join(err, fmt.Errorf("the relay rejected valid mail: %s", replies[0]))
	}
	if t.accepted == 0 && wasInjected { // a round that was cut short may have sent nothing
		err = errors.Join(err, errors.New("the relay accepted no mail"))
	}
	return t, errors.Join(err, stallErr, auditErr, auditSignatures(received, r.dkimRecord))
}

// wait lets f last for a second plus d, or until ctx is done. It fails if that
// took longer than maxStall, and no mail was accepted.
func (f fault) wait(ctx context.Context, d time.Duration, accepted func() int) error {
	await.Sleep(ctx, time.Second) // replies from before the fault don't count

	began, before := time.Now(), accepted()
	await.Sleep(ctx, d)
	if elapsed := time.Since(began); elapsed > maxStall && accepted() == before && !f.stallsSenders {
		return fmt.Errorf("the relay accepted no mail for %s during the fault", elapsed.Round(time.Second))
	}
	return nil
}

func (r *relay) emptyLogs() (err error) {
	for _, m := range r.Members {
		err = errors.Join(err, os.Truncate(m.LogFile(), 0))
	}
	return err
}

// A tally counts messages by their fate.
type tally struct {
	accepted    int
	lost        int // accepted, but not delivered intact
	undelivered int // like lost, but possibly still queued
	duplicates  int // extra copies, other than those that an application sent
}

func (t *tally) add(other tally) {
	t.accepted += other.accepted
	t.lost += other.lost
	t.undelivered += other.undelivered
	t.duplicates += other.duplicates
}

func (t tally) String() string {
	s := fmt.Sprintf("%d accepted, %d lost, %d duplicates", t.accepted, t.lost, t.duplicates)
	if t.undelivered > 0 {
		s += fmt.Sprintf(", %d undelivered", t.undelivered)
	}
	return s
}

// audit compares what the applications sent with what the provider received. It
// fails if a message is lost, if there are more than the allowed duplicates, or
// if anything else arrived: a bounce, corrupt mail, or mail of an earlier round.
// Missing mail only counts as lost if the relay has settled, with an empty queue.
func audit(sent []ledger.Entry, received []provider.Delivery, allowedDuplicates int, isSettled bool) (t tally, err error) {
	copies := map[[32]byte]int{} // by checksum, which covers the marker
	for _, d := range received {
		_, sum := ledger.Fingerprint([]byte(d.Text))
		copies[sum]++
	}

	var missing []string
	for _, e := range sent {
		n := copies[e.Sum]
		delete(copies, e.Sum)
		t.duplicates += max(0, n-e.Attempts)
		if e.Acked.IsZero() {
			continue
		}
		t.accepted++
		if n == 0 {
			missing = append(missing, e.QueueID)
		}
	}

	switch {
	case len(missing) == 0:
	case isSettled:
		t.lost = len(missing)
		err = fmt.Errorf("%w; queue IDs: %v", errLost, missing)
	default:
		t.undelivered = len(missing)
		err = fmt.Errorf("accepted mail is undelivered, and may still be queued; queue IDs: %v", missing)
	}
	if t.duplicates > allowedDuplicates {
		err = errors.Join(err, fmt.Errorf("%d duplicates, but the fault explains at most %d", t.duplicates, allowedDuplicates))
	}
	for _, d := range received {
		if _, sum := ledger.Fingerprint([]byte(d.Text)); copies[sum] > 0 {
			return t, errors.Join(err, fmt.Errorf("the provider got mail that no application sent in this round:\n%.2000s", d.Text))
		}
	}
	return t, err
}

var errLost = errors.New("accepted mail didn't reach the provider")
