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
	"strconv"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/ledger"
)

// This file judges a run after its last fault. Each message that got 250 must be in a mailbox unchanged, and each duplicate
// needs a cause that the guarantees allow. Anything else is called a violation.

// heal ends all faults, and waits until the boundary has recovered and all mail is
// delivered.
func (r *run) heal() {
	r.log("healing: %d steps, %d messages accepted", r.report.Steps, r.ledger.Accepted())
	for _, s := range r.sinks {
		r.logError(s.start())
	}
	r.startStopped()
	if err := r.awaitRecovery(); err != nil {
		r.violation("members did not recover: %v", err)
	}
	r.eventually("the queues are empty and all resubmit requests have finished", func() error {
		var l api.List[api.Message]
		if err := r.read(&l, "message", "list", "--limit", "5"); err != nil {
			return err
		}
		if len(l.Items) > 0 {
			return fmt.Errorf("messages still queued, including %s: %s", l.Items[0].ID, l.Items[0].Reason)
		}
		var q api.List[api.Request]
		if err := r.read(&q, "resubmit", "list"); err != nil {
			return err
		}
		if len(q.Items) > 0 {
			return fmt.Errorf("request %s is %s", q.Items[0].ID, q.Items[0].State)
		}
		return nil
	})
}

// settleTime limits each step of the recovery.
const settleTime = 90 * time.Second

// eventually retries f for settleTime, and then reports its error as a violation.
func (r *run) eventually(what string, f func() error) {
	end := time.Now().Add(settleTime)
	for {
		err := f()
		if err == nil {
			return
		}
		if time.Now().After(end) || r.ctx.Err() != nil {
			r.violation("timed out after %s waiting until %s: %v", settleTime, what, err)
			return
		}
		r.pause(300 * time.Millisecond)
	}
}

// check compares the state of the boundary with its guarantees.
func (r *run) check() {
	r.report.Accepted = r.ledger.Accepted()
	r.checkMail()
	r.eventually("all members have the same state hash", func() error {
		var h api.Hashes
		if err := r.read(&h, "state", "hash"); err != nil {
			return err
		}
		if len(h.Items) != r.Shape.Hosts() || !h.Equal {
			return fmt.Errorf("%+v", h.Items)
		}
		return nil
	})
	if err := r.awaitRecovery(); err != nil {
		r.violation("some members are missing content: %v", err)
	}
	for i, was := range r.baseline {
		r.eventually("resource usage is back to normal", func() error { return r.measureOne(i).compare(was, r.b.Members[i].Name) })
	}
	for _, m := range r.b.Members {
		r.checkLog(m)
	}
	if n := r.ledger.Refusals(); len(n) > 0 {
		r.violation("%d permanent rejections of valid mail, such as %q", len(n), n[0])
	}
}

// checkMail checks that each acknowledged message is in the active copy, with its
// original content, and that every duplicate has a cause.
func (r *run) checkMail() {
	active, err := r.active()
	if err != nil {
		r.violation("cannot find the active copy: %v", err)
		return
	}
	c := api.NewClient(r.b.Members[0].Socket)
	defer c.Close()
	for _, e := range r.ledger.Entries() {
		if len(r.report.Violations) > 20 {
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

// checkState checks that the mailbox server has the message if the state says "delivered".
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

// slack is the time after a fault in which it can still cause duplicates, by a
// takeover, an expired lease or a retry.
const slack = 20 * time.Second

// countDuplicates counts the duplicates of a message by cause.
func (r *run) countDuplicates(s *sink, e ledger.Entry) {
	first := time.Time{}
	for _, d := range s.deliveries(e.Marker) {
		switch {
		case d.resent:
			r.report.Resent++
		case first.IsZero():
			first = d.at
		case e.Attempts > 1:
			r.report.Duplicates["the client sent it again"]++
		default:
			r.explainDuplicate(s, e, first, d.at)
		}
	}
}

// explainDuplicate finds the fault that caused a duplicate. Without one it is a violation.
func (r *run) explainDuplicate(s *sink, e ledger.Entry, first, again time.Time) {
	for _, v := range r.events {
		if v.at.Before(again) && v.until.Add(slack).After(first) {
			r.report.Duplicates["in flight during: "+string(v.fault)]++
			return
		}
	}
	r.violation("message %s (%s) was delivered to %s at %s and again at %s, but no fault explains it",
		e.Marker, e.QueueID, s.name, first.Format(time.TimeOnly), again.Format(time.TimeOnly))
}

// checkLog reports a violation if a member has panicked.
func (r *run) checkLog(m *loopback.Member) {
	text, err := os.ReadFile(filepath.Join(m.Dir, "mailraft.log"))
	r.logError(err)
	for _, trace := range []string{"\npanic: ", "\nfatal error: "} {
		// Pebble panics if it cannot create a new write-ahead log on a full disk. This is
		// harmless, because the process has to stop in this case.
		if i := bytes.Index(text, []byte(trace)); i >= 0 && !bytes.Contains(text[i:], []byte("rotateWAL")) {
			r.violation("%s crashed: %.300q", m.Name, text[i:])
		}
	}
}

// usage is the resource usage of a process.
type usage struct{ goroutines, descriptors float64 }

func (l usage) String() string {
	return fmt.Sprintf("%.0f goroutines, %.0f file descriptors", l.goroutines, l.descriptors)
}

// A member may use somewhat more than at the start, because it has more segments and
// tables, and keeps some connections open.
const (
	moreGoroutines  = 60
	moreDescriptors = 200
)

func (l usage) compare(was usage, name string) error {
	if l.goroutines == 0 || l.goroutines > was.goroutines+moreGoroutines || l.descriptors > was.descriptors+moreDescriptors {
		return fmt.Errorf("%s is using %s; baseline was %s", name, l, was)
	}
	return nil
}

func (r *run) measure() (all []usage) {
	for i := range r.b.Members {
		all = append(all, r.measureOne(i))
	}
	return all
}

// measureOne reads the metrics of a member. All values are zero if it does not answer.
func (r *run) measureOne(i int) (l usage) {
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

// finish stops the boundary. If there were violations, it keeps the directories for
// analysis. Otherwise the caller removes them.
func (r *run) finish() (err error) {
	r.b.Stop()
	if len(r.report.Violations) > 0 {
		r.report.Kept = r.Dir
	}
	if !r.disks {
		return nil
	}
	if r.report.Kept != "" {
		r.report.Kept = filepath.Join(r.Dir, "kept")
		err = keepDisks(r.Dir, r.report.Kept, r.Shape)
	}
	return errors.Join(err, unmountDisks(r.Dir, r.Shape))
}
