package torture

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/ledger"
)

// This file verifies the delivery guarantees once the last fault has been
// cleared. Every message acknowledged with 250 must reach a mailbox unchanged,
// and every duplicate must have a cause that the guarantees allow. A failed
// check is recorded as a violation.

// heal restarts any stopped mailbox servers and members, then waits for the
// cluster to recover and its queues to drain.
func (r *run) heal() {
	r.log("healing: %d steps, %d messages accepted", r.result.Steps, r.ledger.Accepted())
	for _, s := range r.sinks {
		r.logError(s.start())
	}
	r.restartStopped()
	if err := r.awaitRecovery(); err != nil {
		r.violation("members did not recover: %v", err)
	}
	r.eventually("the queues are empty and all resubmit requests have finished", func() error {
		var l api.List[api.Message]
		if err := r.cliJSON(&l, "message", "list", "--limit", "5"); err != nil {
			return err
		}
		if len(l.Items) > 0 {
			return fmt.Errorf("messages still queued, including %s: %s", l.Items[0].ID, l.Items[0].LastError)
		}
		var q api.List[api.Request]
		if err := r.cliJSON(&q, "resubmit", "list"); err != nil {
			return err
		}
		if len(q.Items) > 0 {
			return fmt.Errorf("request %s is %s", q.Items[0].ID, q.Items[0].State)
		}
		return nil
	})
}

// settleTimeout is how long eventually waits for a condition.
const settleTimeout = 90 * time.Second

// eventually polls f until it returns nil. If settleTimeout passes or the run
// is canceled first, it records f's last error as a violation. what describes
// the condition being waited for.
func (r *run) eventually(what string, f func() error) {
	end := time.Now().Add(settleTimeout)
	for {
		err := f()
		if err == nil {
			return
		}
		if time.Now().After(end) || r.ctx.Err() != nil {
			r.violation("timed out after %s waiting until %s: %v", settleTimeout, what, err)
			return
		}
		r.sleep(300 * time.Millisecond)
	}
}

// check runs the final checks on a healed cluster. Besides lost or duplicated
// mail, it looks for diverged state, missing content, resource leaks, panics
// and 5xx replies to valid mail.
func (r *run) check() {
	r.result.Accepted = r.ledger.Accepted()
	r.checkMail()
	r.eventually("all members have the same state hash", func() error {
		var h api.Hashes
		if err := r.cliJSON(&h, "state", "hash"); err != nil {
			return err
		}
		if len(h.Items) != r.Topology.Hosts() || !h.Equal {
			return fmt.Errorf("%+v", h.Items)
		}
		return nil
	})
	if err := r.awaitRecovery(); err != nil {
		r.violation("some members are missing content: %v", err)
	}
	for i, baseline := range r.baseline {
		r.eventually("resource usage is back to normal", func() error {
			return r.memberUsage(i).checkGrowth(baseline, r.b.Members[i].Name)
		})
	}
	for _, m := range r.b.Members {
		r.checkLog(m)
	}
	if n := r.ledger.Rejections(); len(n) > 0 {
		r.violation("%d permanent rejections of valid mail, such as %q", len(n), n[0])
	}
}

// checkMail verifies that every acknowledged message is in the active copy,
// that no message was altered, and that every duplicate has a cause.
func (r *run) checkMail() {
	active, err := r.activeSink()
	if err != nil {
		r.violation("cannot find the active copy: %v", err)
		return
	}
	c := api.NewClient(r.b.Members[0].Socket)
	defer c.Close()
	for _, e := range r.ledger.Entries() {
		if len(r.result.Violations) > 20 {
			r.log("too many violations; skipping the remaining messages")
			return
		}
		for _, s := range r.sinks {
			for _, d := range s.deliveries(e.Marker) {
				if d.sum != e.Sum {
					r.violation("message %s (%s) has different content at %s", e.Marker, e.QueueID, s.name)
				}
			}
			r.countDuplicates(s, e)
		}
		if e.Acked.IsZero() {
			continue
		}
		if len(active.deliveries(e.Marker)) == 0 {
			r.violation("message %s (%s), acknowledged by %s at %s, is not in the active copy %s",
				e.Marker, e.QueueID, e.Target, e.Acked.Format(time.TimeOnly), active.name)
		}
		r.checkState(c, e)
	}
}

// checkState verifies that the cluster records e as delivered, and that the
// copy it names really has the message.
func (r *run) checkState(c *api.Client, e ledger.Entry) {
	var one api.OneMessage
	ctx, cancel := context.WithTimeout(r.ctx, 10*time.Second)
	defer cancel()
	if err := c.Get(ctx, "/v1/messages/"+e.QueueID, nil, &one); err != nil {
		r.violation("message %s (%s) was acknowledged, but looking it up in the cluster failed: %v", e.Marker, e.QueueID, err)
		return
	}
	m := &one.Message
	if m.Detail == nil || len(m.Detail.Recipients) != 1 {
		r.violation("message %s does not have exactly one recipient", e.QueueID)
		return
	}
	rc := m.Detail.Recipients[0]
	for _, s := range r.sinks {
		if s.name == rc.Copy && rc.State == "delivered" && len(s.deliveries(e.Marker)) > 0 {
			return
		}
	}
	r.violation("message %s is recorded as %q on copy %q, but is missing from that copy", e.QueueID, rc.State, rc.Copy)
}

// duplicateWindow is how long after being cleared a fault can still cause
// duplicates through a takeover, lease expiry or retry.
const duplicateWindow = 20 * time.Second

// countDuplicates tallies, by cause, the repeat deliveries of e to s.
// Resubmitted messages are counted separately.
func (r *run) countDuplicates(s *sink, e ledger.Entry) {
	first := time.Time{}
	for _, d := range s.deliveries(e.Marker) {
		switch {
		case d.resubmitted:
			r.result.Resubmitted++
		case first.IsZero():
			first = d.at
		case e.Attempts > 1:
			r.result.Duplicates["the client sent it again"]++
		default:
			r.explainDuplicate(s, e, first, d.at)
		}
	}
}

// explainDuplicate attributes a duplicate to a fault that was active between
// the two deliveries, or within duplicateWindow before the first. If there was
// no such fault, it records a violation.
func (r *run) explainDuplicate(s *sink, e ledger.Entry, first, again time.Time) {
	for _, v := range r.events {
		if v.at.Before(again) && v.until.Add(duplicateWindow).After(first) {
			r.result.Duplicates["in flight during: "+string(v.fault)]++
			return
		}
	}
	r.violation("message %s (%s) was delivered to %s at %s and again at %s, but no fault explains it",
		e.Marker, e.QueueID, s.name, first.Format(time.TimeOnly), again.Format(time.TimeOnly))
}

// crashStart matches the start of a panic or fatal runtime error in a log.
var crashStart = regexp.MustCompile(`(?m)^(panic|fatal error): `)

// checkLog records a violation for each panic or fatal runtime error in m's log.
func (r *run) checkLog(m *loopback.Member) {
	text, err := os.ReadFile(filepath.Join(m.Dir, "mailraft.log"))
	r.logError(err)

	starts := crashStart.FindAllIndex(text, -1)
	for i, start := range starts {
		crash := text[start[0]:]
		if i+1 < len(starts) {
			crash = text[start[0]:starts[i+1][0]]
		}

		// Pebble panics when a full disk prevents it from creating a new
		// write-ahead log. Ignore that, since the process would have to exit
		// anyway. The first goroutine is the one that crashed.
		_, stacks, _ := bytes.Cut(crash, []byte("\ngoroutine "))
		stack, _, _ := bytes.Cut(stacks, []byte("\n\n"))
		if !bytes.Contains(stack, []byte("rotateWAL")) {
			r.violation("%s crashed: %.300q", m.Name, crash)
		}
	}
}

// usage is a snapshot of a member's resource usage, for detecting leaks.
type usage struct{ goroutines, descriptors float64 }

func (l usage) String() string {
	return fmt.Sprintf("%.0f goroutines, %.0f file descriptors", l.goroutines, l.descriptors)
}

// Allowed growth over the baseline. By the end of a run, a member has more
// segments and tables, and is keeping some connections open.
const (
	maxExtraGoroutines  = 60
	maxExtraDescriptors = 200
)

// checkGrowth returns an error if l is too far above baseline, or if the
// measurement failed. name identifies the member in the error.
func (l usage) checkGrowth(baseline usage, name string) error {
	if l.goroutines == 0 || l.goroutines > baseline.goroutines+maxExtraGoroutines ||
		l.descriptors > baseline.descriptors+maxExtraDescriptors {
		return fmt.Errorf("%s is using %s; baseline was %s", name, l, baseline)
	}
	return nil
}

// measureUsage returns each member's current resource usage.
func (r *run) measureUsage() (all []usage) {
	for i := range r.b.Members {
		all = append(all, r.memberUsage(i))
	}
	return all
}

// memberUsage scrapes member i's metrics. It returns the zero value if the
// member doesn't respond.
func (r *run) memberUsage(i int) (l usage) {
	ctx, cancel := context.WithTimeout(r.ctx, 5*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.b.Members[i].HTTP+"/metrics", nil)
	if err != nil {
		return l
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return l
	}
	defer resp.Body.Close()
	for in := bufio.NewScanner(resp.Body); in.Scan(); {
		name, value, _ := strings.Cut(in.Text(), " ")
		switch name {
		case "go_goroutines":
			l.goroutines, _ = strconv.ParseFloat(value, 64)
		case "process_open_fds":
			l.descriptors, _ = strconv.ParseFloat(value, 64)
		}
	}
	return l
}

// finish stops the cluster and unmounts the members' disks. If there were
// violations, it preserves the data for debugging and sets Result.Kept.
// Removing r.Dir is left to the caller.
func (r *run) finish() (err error) {
	r.b.Stop()
	if len(r.result.Violations) > 0 {
		r.result.Kept = r.Dir
	}
	if !r.disks {
		return nil
	}
	if r.result.Kept != "" {
		r.result.Kept = filepath.Join(r.Dir, "kept")
		err = keepDisks(r.Dir, r.result.Kept, r.Topology)
	}
	return errors.Join(err, unmountDisks(r.Dir, r.Topology))
}
