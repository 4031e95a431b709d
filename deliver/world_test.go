package deliver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// world implements a Deliverer's dependencies on top of an in-memory queue.
type world struct {
	grace   atomic.Int64    // returned by Config.Grace
	asked   atomic.Int64    // calls to Limits.Capacity
	resting map[string]bool // by destination key; only used by Due

	limitsMailboxes bool // Due applies MaxMailboxConcurrency

	mu       sync.Mutex
	keys     []string
	rows     map[string][]*Job // by destination key
	next     map[*Job]mail.Time
	changed  chan struct{}
	reports  []mail.AttemptResult
	calls    int // calls to Report
	attempts map[string]int
	texts    []string // uploaded DSNs
	lease    bool
	runs     atomic.Uint64
	moved    map[Destination]bool // destinations that were replaced
	deaf     bool                 // accept reports without applying them
	slow     time.Duration        // how long a query takes
	report   func([]mail.AttemptResult) error
	upload   error
	damaged  bool // the content is corrupt
	absent   bool // no running member has the content
	deliver  func(context.Context, *Attempt) []RecipientResult
	seq      uint64
	due      []Job // view's last result, reused as a buffer
}

func newWorld() *world {
	w := &world{
		rows: make(map[string][]*Job), next: make(map[*Job]mail.Time), changed: make(chan struct{}),
		attempts: make(map[string]int), resting: make(map[string]bool), moved: make(map[Destination]bool),
		lease: true, deliver: func(_ context.Context, a *Attempt) []RecipientResult { return reply(a, 250, "2.0.0") },
	}
	w.runs.Store(1)
	return w
}

func (w *world) config() Config {
	return Config{
		Self: 7, Host: "m1.example.test", Queue: w, Source: w, Reporter: w, Uploader: w, Lease: w,
		Transports: map[string]Transport{"lmtp": w, "smtp": w, "mx": w}, Now: now, Logger: hclog.NewNullLogger(),
		Grace: func(mail.Time) mail.Time { return mail.Time(w.grace.Load()) },
	}
}

// advance moves virtual time forward by d, then waits until all goroutines are idle.
func advance(d time.Duration) {
	synctest.Sleep(d)
}

func now() mail.Time { return mail.At(time.Now()) }

// start runs a Deliverer until the test ends.
func (w *world) start(t *testing.T) *Deliverer {
	d := Start(w.config())
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		d.Stop(ctx)
	})
	return d
}

func reply(a *Attempt, code int, enhanced string) []RecipientResult {
	return uniformResults(&a.Job, RecipientResult{Reply: mail.Reply{Code: code, Enhanced: enhanced, Text: "scripted"}})
}

func down(a *Attempt) []RecipientResult {
	answers := reply(a, 451, "4.4.1")
	for i := range answers {
		answers[i].Down = true
	}
	return answers
}

// add queues a message with n recipients, due now.
func (w *world) add(key string, n int, change ...func(*Job)) *Job {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seq++
	t := now()
	j := &Job{
		ID: mail.NewID(t, w.seq, 0), ReversePath: "sender@example.org", Accepted: t, Expires: t.Add(48 * time.Hour),
		Destination: Destination{Key: mail.QueueKey(key), Addr: directory.Addr("lmtp://" + key), Database: key, Copy: "c1", Activation: 1},
		Fields:      mail.Fields{MessageID: "<1@example.org>", Subject: "hello"},
	}
	for i := range n {
		j.Recipients = append(j.Recipients, Recipient{Index: i, Address: fmt.Sprintf("r%d@example.test", i)})
	}
	for _, c := range change {
		c(j)
	}
	if _, ok := w.rows[key]; !ok {
		w.keys = append(w.keys, key)
	}
	w.rows[key] = append(w.rows[key], j)
	w.next[j] = t
	w.poke()
	return j
}

func (w *world) poke() { close(w.changed); w.changed = make(chan struct{}) }

func (w *world) set(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
	w.poke()
}

func (w *world) Due(now mail.Time, l Limits) (jobs []Job, next mail.Time, err error) {
	view, next := w.view(now)
	time.Sleep(w.slow)
	if l.Recheck {
		clear(w.resting)
	}
	free := map[string]int{}
	for _, j := range view {
		key := string(j.Destination.Key)
		if _, ok := free[key]; !ok && !w.resting[key] {
			free[key] = l.Capacity(j.Destination)
			w.resting[key] = free[key] == Parked
			w.asked.Add(1)
		}
		if free[key] > 0 && len(jobs) < l.Jobs && !l.Skip(j.ID, j.Destination) && w.claimMailboxes(&j, l) {
			free[key]--
			jobs = append(jobs, j)
		}
	}
	return jobs, next, nil
}

// claimMailboxes removes j's recipients with busy mailboxes, as the real queue
// does, and reports whether any are left.
func (w *world) claimMailboxes(j *Job, l Limits) bool {
	if !w.limitsMailboxes || j.Destination.Database == "" {
		return true
	}
	isBusy := func(r Recipient) bool { return l.Mailboxes[r.Mailbox()] >= MaxMailboxConcurrency }
	j.Recipients = slices.DeleteFunc(slices.Clone(j.Recipients), isBusy)
	for _, r := range j.Recipients[:min(len(j.Recipients), j.TransactionSize())] {
		l.Mailboxes[r.Mailbox()]++
	}
	return len(j.Recipients) > 0
}

// view returns the jobs that are due and the time when the next one will be.
// The slice is only valid until the next call.
func (w *world) view(now mail.Time) (due []Job, next mail.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	due = w.due[:0]
	for _, key := range w.keys {
		for _, j := range w.rows[key] {
			if at := w.next[j]; at <= now {
				due = append(due, *j)
			} else if next == 0 || at < next {
				next = at
			}
		}
	}
	w.due = due
	return due, next
}

func (w *world) Changed() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changed
}

func (w *world) IsCurrent(to Destination) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.moved[to]
}

func (w *world) Started(*Job) {}

func (w *world) IsStillDue(was *Job, now mail.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, j := range w.rows[string(was.Destination.Key)] {
		if j.ID != was.ID {
			continue
		}
		isGone := func(r Recipient) bool {
			return !slices.ContainsFunc(j.Recipients, func(o Recipient) bool { return o.Index == r.Index })
		}
		return w.next[j] <= now && !w.moved[was.Destination] && !slices.ContainsFunc(was.Recipients, isGone)
	}
	return false
}

func (w *world) RunID() uint64 {
	if w.Valid() {
		return w.runs.Load()
	}
	return 0
}

func (w *world) Valid() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lease
}

func (w *world) Report(ctx context.Context, reports []mail.AttemptResult) error {
	time.Sleep(5 * time.Millisecond) // duration of a commit
	w.mu.Lock()
	defer w.mu.Unlock()
	w.calls++
	if w.report != nil {
		if err := w.report(reports); err != nil {
			return err
		}
	}
	for _, r := range reports {
		w.reports = append(w.reports, r)
		if !w.deaf {
			w.apply(r)
		}
	}
	w.poke()
	return nil
}

func (w *world) apply(r mail.AttemptResult) {
	for _, key := range w.keys {
		for n, j := range w.rows[key] {
			if j.ID != r.ID {
				continue
			}
			if len(r.Notified) > 0 {
				w.rows[key] = slices.Delete(w.rows[key], n, n+1)
				delete(w.next, j)
				break
			}
			for _, o := range r.Outcomes {
				i := slices.IndexFunc(j.Recipients, func(r Recipient) bool { return r.Index == o.Recipient })
				if i < 0 || o.Activation != j.Destination.Activation {
					continue // for another destination or an old copy
				}
				j.Recipients = slices.Clone(j.Recipients) // a view still uses the old ones
				if o.Result.Final() {
					j.Recipients = slices.Delete(j.Recipients, i, i+1)
					continue
				}
				j.Recipients[i].Attempts++
				w.next[j] = o.Next
			}
			if len(j.Recipients) == 0 {
				w.rows[key] = slices.Delete(w.rows[key], n, n+1)
				delete(w.next, j)
			}
			break
		}
	}
}

func (w *world) Deliver(ctx context.Context, a *Attempt) []RecipientResult {
	w.mu.Lock()
	w.attempts[string(a.Destination.Key)]++
	deliver := w.deliver
	w.mu.Unlock()
	return deliver(ctx, a)
}

type stored struct{ *bytes.Reader }

func (stored) Close() error { return nil }

func (w *world) Open(mail.ContentID) (io.ReadSeekCloser, error) {
	if w.absent {
		return nil, errors.New("open: no running member has it")
	}
	if w.damaged {
		return nil, fmt.Errorf("open: %w", ErrCorrupt)
	}
	return stored{bytes.NewReader([]byte("Subject: hello\r\nMessage-ID: <1@example.org>\r\n\r\nbody\r\n"))}, nil
}

func (w *world) Upload(_ context.Context, r io.Reader) (mail.Content, []mail.MemberID, error) {
	b, err := io.ReadAll(r)
	w.mu.Lock()
	defer w.mu.Unlock()
	if err = errors.Join(err, w.upload); err != nil {
		return mail.Content{}, nil, err
	}
	w.texts = append(w.texts, string(b))
	return mail.Content{Size: int64(len(b))}, []mail.MemberID{7, 8}, nil
}

// results counts the reported outcomes by result.
func (w *world) results() map[mail.Result]int {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := make(map[mail.Result]int)
	for _, r := range w.reports {
		for _, o := range r.Outcomes {
			m[o.Result]++
		}
	}
	return m
}

// activate changes a queue's address and increments its activation number.
func (w *world) activate(key, addr string) {
	w.set(func() {
		for _, j := range w.rows[key] {
			w.moved[j.Destination] = true
			j.Destination.Addr, j.Destination.Copy, j.Destination.Activation = directory.Addr(addr), "c2", j.Destination.Activation+1
			w.next[j] = now()
		}
	})
}

func (w *world) waiting(key string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.rows[key])
}

func (w *world) tried(key string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.attempts[key]
}
