package torture

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/ledger"
	"mailraft/lab/internal/memberlog"
)

// This file tests whether mail keeps flowing during a partial failure. Run
// can't show that, because its faults overlap and are cleared too quickly.
//
// A scenario starts a new cluster with default parameters, injects one fault
// into one member (the victim), and leaves it in place until the other members
// have taken over. Simulated clients and monitoring record what they see, and
// verdict.go evaluates it. The load is kept light so that the outcome doesn't
// depend on the machine's speed.

const (
	sendInterval      = time.Second      // between messages to each member
	sendTimeout       = 45 * time.Second // must exceed commit-timeout
	statusInterval    = 3 * time.Second  // between status requests to each member
	statusTimeout     = 10 * time.Second // same as "mailraft check"
	warmUpTime        = 2 * time.Second  // lets some mail arrive before the fault
	superviseInterval = 50 * time.Millisecond
)

// Outcome holds a scenario's measurements and violations. In the fields below,
// a healthy member is any member other than the victim.
type Outcome struct {
	Scenario
	Outage      time.Duration // longest period in which a healthy member accepted nothing within PromptLimit
	NotAccepted int           // number of messages that healthy members failed to accept
	Wait        time.Duration // longest delay between a message's acceptance and its delivery
	Warned      bool          // whether "mailraft check" reported a problem on a healthy member
	WarnedAt    time.Duration // time from the start of the fault to the first such report
	Elections   uint64        // number of new Raft terms during the fault
	Violations  []string
}

// scenarioRun is the state of a running scenario.
type scenarioRun struct {
	*run
	fault  partialFault
	leader int // index of the member that was leader before the fault
	victim int
	undo   func() // clears the fault

	watchers sync.WaitGroup
	mu       sync.Mutex
	attempts []attempt // guarded by mu
	samples  []sample  // guarded by mu
}

// RunScenario injects a partial fault for at least o.Time, clears it, and then
// checks the same guarantees as Run. Failed checks are listed in
// Outcome.Violations. An error means that the test itself couldn't be set up,
// completed or cleaned up.
//
// It must be called in a process started by RunInNamespaces, and only once per
// process.
func RunScenario(ctx context.Context, o Options, which Scenario) (Outcome, error) {
	i := slices.IndexFunc(partialFaults, func(f partialFault) bool { return f.name == which.Fault })
	if i < 0 {
		return Outcome{}, fmt.Errorf("unknown fault %q", which.Fault)
	}
	e := &scenarioRun{run: newRun(ctx, o), fault: partialFaults[i], undo: func() {}}
	// Use a single copy. A second, unreplicated one would itself trigger a warning.
	if err := e.setUp(nil, "a"); err != nil {
		return Outcome{}, err
	}
	defer e.b.Stop()
	if e.net == nil {
		return Outcome{}, errors.New("partial faults require root and network namespaces")
	}
	seen, err := e.injectAndObserve(which.On)
	if err != nil {
		return Outcome{}, err
	}
	outcome := seen.evaluate()
	outcome.Scenario = which
	for _, text := range outcome.Violations {
		e.violation("%s", text)
	}
	e.heal()
	e.check()
	outcome.Violations = e.result.Violations
	return outcome, e.finish()
}

// chooseVictim sets e.leader, and sets e.victim to a member with the given
// role. It first waits for every member to report that it's healthy, so that
// any later warning can be attributed to the fault.
func (e *scenarioRun) chooseVictim(role Role) error {
	e.eventually("all members are healthy before the fault", func() error {
		for i, m := range e.b.Members {
			st, err := e.b.Status(e.ctx, m)
			if err != nil {
				return err
			}
			if api.HealthCode(st.Health) != api.Healthy {
				return fmt.Errorf("%s: %s", m.Name, st.Headline.Text)
			}
			if st.Member.Role == api.RaftLeader {
				e.leader = i
			}
		}
		if e.Topology.IsWitness(e.leader) {
			return errors.New("the witness is the leader")
		}
		return nil
	})
	if len(e.result.Violations) > 0 {
		return errors.New(e.result.Violations[0])
	}
	switch role {
	case Leader:
		e.victim = e.leader
	case Follower:
		e.victim = (e.leader + 1) % e.Topology.Members()
	case Witness:
		e.victim = e.Topology.Members()
	}
	return nil
}

// highestTerm returns the highest Raft term reported by a member other than the victim.
func (e *scenarioRun) highestTerm() (term uint64) {
	for i := range e.Topology.Hosts() {
		if i != e.victim {
			term = max(term, e.sampleStatus(e.ctx, i).term)
		}
	}
	return term
}

// injectAndObserve starts the clients and monitoring, injects the fault into a
// member with the given role, and returns what they observed. The fault is
// cleared before it returns.
func (e *scenarioRun) injectAndObserve(role Role) (observation, error) {
	ctx, stop := context.WithCancel(e.ctx)
	defer e.watchers.Wait()
	defer stop()
	for i := range e.Topology.Members() {
		e.watchers.Go(func() { e.sendMail(ctx, i) })
	}
	for i := range e.Topology.Hosts() {
		e.watchers.Go(func() { e.monitor(ctx, i) })
	}
	e.sleep(warmUpTime)
	if err := e.chooseVictim(role); err != nil {
		return observation{}, err
	}
	release := func() {}
	if e.fault.hold > 0 {
		release = e.sinks[0].hold(hostAddr(e.victim))
	}
	defer release()
	e.sleep(warmUpTime)
	term := e.highestTerm()

	e.log("injecting %s on %s; leader is %s", e.fault.name, e.Topology.Name(e.victim), e.Topology.Name(e.leader))
	began := time.Now()
	defer time.AfterFunc(e.fault.hold, release).Stop()
	defer func() {
		e.log("clearing %s", e.fault.name)
		e.undo()
		e.mayStop[e.victim] = true
		e.events = append(e.events, event{at: began, until: time.Now(), fault: Fault(e.fault.name), member: e.victim})
	}()
	if e.fault.inject != nil {
		if err := e.fault.inject(e); err != nil {
			return observation{}, err
		}
	}
	seen := e.supervise(began)
	seen.elections = max(e.highestTerm(), term) - term
	return seen, e.ctx.Err()
}

// supervise acts like systemd, restarting the victim whenever it exits. It also
// kills the victim on the schedule in the fault's uptimes, if any. After
// e.Time, it returns the observations as soon as the cluster has settled,
// waiting at most another deliverLimit.
func (e *scenarioRun) supervise(began time.Time) observation {
	m := e.b.Members[e.victim]
	killAt, kills := began, 0
	for {
		if uptimes := e.fault.uptimes; len(uptimes) > 0 && time.Now().After(killAt) {
			e.kill(e.victim)
			killAt = time.Now().Add(uptimes[kills%len(uptimes)])
			kills++
		}
		if !m.Running() {
			e.log("%s stopped: %.200s", m.Name, memberlog.LastLine(m))
			e.logError(m.Start())
		}
		e.sleep(superviseInterval)
		due := began.Add(e.Time)
		if time.Now().Before(due) && e.ctx.Err() == nil {
			continue
		}
		seen := e.observe(began)
		if seen.isSettled(due) || time.Since(due) > deliverLimit || e.ctx.Err() != nil {
			return seen
		}
	}
}

// observe returns a snapshot of what the clients, monitoring and mailbox
// servers have seen so far.
func (e *scenarioRun) observe(began time.Time) observation {
	e.mu.Lock()
	defer e.mu.Unlock()
	o := observation{topology: e.Topology, began: began, ended: time.Now(), victim: e.victim}
	o.attempts = slices.Clone(e.attempts)
	o.samples = slices.DeleteFunc(slices.Clone(e.samples), func(s sample) bool { return e.fault.leavesCluster && s.member == e.victim })
	for i := range o.attempts {
		a := &o.attempts[i]
		for _, s := range e.sinks {
			if got := s.deliveries(a.marker); len(got) > 0 && a.arrived.IsZero() {
				a.arrived = got[0].at
			}
		}
	}
	return o
}

// sendMail sends a message to member every sendInterval until ctx is canceled.
// It doesn't wait for earlier replies, and never retries.
func (e *scenarioRun) sendMail(ctx context.Context, member int) {
	sender := &ledger.Sender{
		Ledger:    e.ledger,
		From:      "sender@example.org",
		Timeout:   sendTimeout,
		Recipient: func(n int) string { return fmt.Sprintf("user%d@example.test", n%7) },
		Size:      func(int) int { return 2000 },
	}
	for sleep(ctx, sendInterval) {
		e.mu.Lock()
		n := len(e.attempts)
		e.attempts = append(e.attempts, attempt{member: member, begin: time.Now()})
		e.mu.Unlock()
		e.watchers.Go(func() {
			marker, err := sender.SendOnce(e.ctx, e.b.Members[member].SMTP, n)
			e.mu.Lock()
			defer e.mu.Unlock()
			a := &e.attempts[n]
			a.marker, a.err, a.end = marker, err, time.Now()
			if !a.isPrompt() {
				e.log("message %d to %s took %.1fs: %v", n, e.Topology.Name(member), a.end.Sub(a.begin).Seconds(), err)
			}
		})
	}
}

// monitor polls member's status until ctx is canceled, recording each sample
// and logging changes to the headline.
func (e *scenarioRun) monitor(ctx context.Context, member int) {
	last := ""
	for sleep(ctx, statusInterval) {
		s := e.sampleStatus(ctx, member)
		if s.headline != last && ctx.Err() == nil {
			e.log("status of %s is %s: %s", e.Topology.Name(member), api.HealthName(s.health), s.headline)
			last = s.headline
		}
		e.mu.Lock()
		e.samples = append(e.samples, s)
		e.mu.Unlock()
	}
}

// sampleStatus fetches the status document behind "mailraft status" and
// "mailraft check" from member. If the request fails, the sample's headline
// holds the error.
func (e *scenarioRun) sampleStatus(ctx context.Context, member int) sample {
	client := api.NewClient(e.b.Members[member].Socket)
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var st api.Status
	s := sample{member: member, begin: time.Now()}
	if err := client.Get(ctx, "/v1/status", nil, &st); err != nil {
		st.Headline.Text = err.Error()
	}
	s.end = time.Now()
	s.health = api.HealthCode(st.Health)
	s.headline = st.Headline.Text
	// Match on the text, since what the operator reads is what we're testing. A
	// plain "No" applies to the whole cluster, unlike "Not on m1".
	s.reportsStopped = st.Answers.Accepted.Short == "No" || st.Answers.Delivered.Short == "No"
	s.term = st.Member.Term
	return s
}

// sleep waits for d and returns true, or returns false if ctx is canceled first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
