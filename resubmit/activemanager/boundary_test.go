package activemanager

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/pressure"
)

// testBoundary is an in-memory Boundary whose members report each copy's health
// to a Manager.
type testBoundary struct {
	t           *testing.T
	mu          sync.Mutex
	start       time.Time
	state       State
	voters      []mail.MemberID
	views       map[mail.MemberID]map[string]*copyView // by member and copy name
	silent      map[mail.MemberID]bool                 // members whose reports don't reach the leader
	needsTest   map[string]bool                        // by copy name; mirrors the state machine's flag
	manager     *Manager
	declared    []string
	activated   []string
	activateErr error
	onActivate  func(d *Database) // called before the activation is checked
	log         hclog.Logger
}

// copyView is one member's view of a copy's health.
type copyView struct {
	healthy bool
	since   time.Time
}

const probeError = "connection refused"

// newTestBoundary returns a cluster with three voters and one database, DB1.
// Copy a is active and the others are passive. All copies start out healthy.
func newTestBoundary(t *testing.T, others ...Copy) *testBoundary {
	b := &testBoundary{t: t, log: hclog.NewNullLogger(), start: time.Now(), voters: []mail.MemberID{1, 2, 3},
		views: map[mail.MemberID]map[string]*copyView{}, silent: map[mail.MemberID]bool{}}
	b.needsTest = map[string]bool{}
	b.state = State{FailoverAfter: failoverAfter,
		Databases: []Database{{Name: "DB1", Active: "a", Activation: 1, Copies: append([]Copy{{Name: "a"}}, others...)}}}
	b.state.Observers = b.voters
	for i := range b.state.Databases[0].Copies {
		c := &b.state.Databases[0].Copies[i]
		c.Addr = directory.Addr("lmtp://" + c.Name)
	}
	for _, v := range b.voters {
		b.views[v] = map[string]*copyView{}
		for _, c := range b.state.Databases[0].Copies {
			b.views[v][c.Name] = &copyView{true, b.start}
		}
	}
	return b
}

func copies(names ...string) (list []Copy) {
	for _, n := range names {
		list = append(list, Copy{Name: n})
	}
	return list
}

// lead runs a Manager until endTerm is called or the test ends.
func (b *testBoundary) lead(t *testing.T) (endTerm func()) {
	ctx, cancel := context.WithCancel(t.Context())
	m := NewManager(b.log)
	b.mu.Lock()
	b.manager = m
	b.mu.Unlock()
	var wg sync.WaitGroup
	wg.Go(func() { m.Run(ctx, b) })
	for _, id := range b.voters {
		wg.Go(func() {
			// The offset makes the order of reports, rounds and changes unambiguous.
			time.Sleep(100 * time.Millisecond)
			for ctx.Err() == nil {
				b.report(m, id)
				select {
				case <-time.After(ProbeInterval(b.State().FailoverAfter)):
				case <-ctx.Done():
				}
			}
		})
	}
	endTerm = func() { cancel(); wg.Wait() }
	t.Cleanup(endTerm)
	sleep(200 * time.Millisecond)
	return endTerm
}

func (b *testBoundary) report(m *Manager, id mail.MemberID) {
	b.mu.Lock()
	var found []Finding
	for _, d := range b.state.Databases {
		for _, c := range d.Copies {
			v := b.views[id][c.Name]
			if v == nil {
				continue
			}
			f := Finding{Database: d.Name, Copy: c.Name, Addr: c.Addr, Healthy: v.healthy, For: mail.Duration(time.Since(v.since).Milliseconds())}
			if !v.healthy {
				f.Text = probeError
			}
			found = append(found, f)
		}
	}
	silent := b.silent[id]
	b.mu.Unlock()
	if !silent {
		m.RecordReport(id, found, pressure.Pressure{})
	}
}

// setHealth changes the given members' view of a copy.
func (b *testBoundary) setHealth(name string, healthy bool, members ...mail.MemberID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, id := range members {
		if v := b.views[id][name]; v == nil || v.healthy != healthy {
			b.views[id][name] = &copyView{healthy, time.Now()}
		}
	}
}

// stop makes every member see the named copies as failing.
func (b *testBoundary) stop(names ...string) {
	for _, name := range names {
		b.setHealth(name, false, b.voters...)
	}
}

// restart makes every member see the named copies as healthy.
func (b *testBoundary) restart(names ...string) {
	for _, name := range names {
		b.setHealth(name, true, b.voters...)
	}
}

func (b *testBoundary) State() State {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.state
	s.Now = b.now()
	s.Databases = slices.Clone(s.Databases)
	for i := range s.Databases {
		s.Databases[i].Copies = slices.Clone(s.Databases[i].Copies)
	}
	return s
}

func (b *testBoundary) now() mail.Time { return mail.Time(1 + time.Since(b.start).Milliseconds()) }

func (b *testBoundary) Declare(_ context.Context, verdicts []Verdict) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, v := range verdicts {
		for i := range b.state.Databases {
			d := &b.state.Databases[i]
			c := d.copy(v.Copy)
			if d.Name != v.Database || c == nil || c.Addr != v.Addr {
				continue
			}
			if !c.HasVerdict || c.Healthy != v.Healthy {
				b.declared = append(b.declared, fmt.Sprintf("%s %s %t %s", time.Since(b.start).Truncate(time.Second), v.Copy, v.Healthy, v.Text))
			} else {
				b.declared = append(b.declared, "again "+v.Copy)
			}
			c.HasVerdict, c.Healthy, c.Unwritable = true, v.Healthy, v.Unwritable
			b.needsTest[c.Name] = !v.Healthy && (b.needsTest[c.Name] || v.Unwritable)
		}
	}
	return nil
}

func (b *testBoundary) Activate(_ context.Context, a Activation) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	d := &b.state.Databases[0]
	if b.onActivate != nil {
		b.onActivate(d)
	}
	if b.activateErr != nil {
		return b.activateErr
	}
	if a.From != d.Active || a.Activation != d.Activation {
		return mail.Replyf(550, "5.5.0", "copy %s is the active one, by activation %d", d.Active, d.Activation)
	}
	b.activated = append(b.activated, fmt.Sprintf("%s %s>%s", time.Since(b.start).Truncate(time.Second), a.From, a.Copy))
	d.Active, d.Activation, d.ActivatedAt, d.IsHostDead = a.Copy, d.Activation+1, b.now(), false
	return nil
}

func (b *testBoundary) set(change func(d *Database)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change(&b.state.Databases[0])
}

// checkActivations compares the activations so far with want, a comma-separated
// list of entries such as "1m35s a>b".
func (b *testBoundary) checkActivations(want string) {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if got := strings.Join(b.activated, ", "); got != want {
		b.t.Errorf("activations = %q, want %q", got, want)
	}
}

// takeDeclared returns the verdicts declared since the last call.
func (b *testBoundary) takeDeclared() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	declared := b.declared
	b.declared = nil
	return declared
}

// stuck returns the reason failover is blocked, or "" if it isn't.
func (b *testBoundary) stuck() string {
	list := b.manager.Stuck()
	if len(list) == 0 {
		return ""
	}
	return strings.TrimSpace(list[0].Reason + " " + list[0].Text)
}
