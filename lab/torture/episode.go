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
	"mailraft/lab/memberlog"
)

// The random faults show that no mail is lost, but they overlap and end too soon to show whether mail flows
// meanwhile. An episode gives one partial fault to one member of a new boundary with the default parameters, and
// keeps it until the other members have done the work. Clients and monitoring watch, and verdict.go judges
// their observations. The load is light, so that the result does not depend on the speed of the machine.

const (
	sendInterval  = time.Second      // between two messages to a member
	sendTimeout   = 45 * time.Second // longer than commit-timeout
	askInterval   = 3 * time.Second  // between two requests for the status of a member
	askTimeout    = 10 * time.Second // as for "mailraft check"
	warmUpTime    = 2 * time.Second  // for some mail to arrive
	superviseStep = 50 * time.Millisecond
)

// Outcome has the times that an episode has measured.
type Outcome struct {
	Episode
	Outage     time.Duration // longest time in which a healthy member accepted no message promptly
	Refused    int           // messages that healthy members did not accept
	Wait       time.Duration // longest time from the acceptance of a message to its delivery
	Warned     bool          // "check" was not OK on a healthy member
	WarnedAt   time.Duration // when that happened first
	Elections  uint64        // terms that began during the fault
	Violations []string
}

// episode is the state of an episode.
type episode struct {
	*run
	fault  partialFault
	leader int // index of the member that led before the fault
	victim int
	undo   func() // ends the fault

	watchers sync.WaitGroup
	mu       sync.Mutex
	attempts []attempt // guarded by mu
	samples  []sample  // guarded by mu
}

// RunEpisode keeps a partial fault for at least o.Time, ends it, and then checks the same guarantees as Run.
// It works only inside of RunInNamespaces, and only once there.
func RunEpisode(ctx context.Context, o Options, which Episode) (Outcome, error) {
	i := slices.IndexFunc(partialFaults, func(f partialFault) bool { return f.name == which.Fault })
	if i < 0 {
		return Outcome{}, fmt.Errorf("unknown fault %q", which.Fault)
	}
	e := &episode{run: newRun(ctx, o), fault: partialFaults[i], undo: func() {}}
	if err := e.setUp(nil, "a"); err != nil { // a second copy without replication would be a warning of its own
		return Outcome{}, err
	}
	defer e.b.Stop()
	if e.net == nil {
		return Outcome{}, errors.New("partial faults require root and network namespaces")
	}
	seen, err := e.play(which.On)
	if err != nil {
		return Outcome{}, err
	}
	outcome := seen.judge()
	outcome.Episode = which
	for _, text := range outcome.Violations {
		e.violation("%s", text)
	}
	e.heal()
	e.check()
	outcome.Violations = e.report.Violations
	return outcome, e.finish()
}

// chooseVictim first waits until "check" is OK on all members, so that any later warning is due to the fault.
func (e *episode) chooseVictim(role Role) error {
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
		if e.Shape.IsWitness(e.leader) {
			return errors.New("the witness is the leader")
		}
		return nil
	})
	if len(e.report.Violations) > 0 {
		return errors.New(e.report.Violations[0])
	}
	switch role {
	case Leader:
		e.victim = e.leader
	case Follower:
		e.victim = (e.leader + 1) % e.Shape.Members()
	case Witness:
		e.victim = e.Shape.Members()
	}
	return nil
}

// findTerm returns the highest term of the healthy members.
func (e *episode) findTerm() (term uint64) {
	for i := range e.Shape.Hosts() {
		if i != e.victim {
			term = max(term, e.ask(e.ctx, i).term)
		}
	}
	return term
}

// play injects the fault while clients and monitoring run, ends it, and returns their observations.
func (e *episode) play(role Role) (observation, error) {
	ctx, stop := context.WithCancel(e.ctx)
	defer e.watchers.Wait()
	defer stop()
	for i := range e.Shape.Members() {
		e.watchers.Go(func() { e.sendMail(ctx, i) })
	}
	for i := range e.Shape.Hosts() {
		e.watchers.Go(func() { e.monitor(ctx, i) })
	}
	e.pause(warmUpTime)
	if err := e.chooseVictim(role); err != nil {
		return observation{}, err
	}
	release := func() {}
	if e.fault.hold > 0 {
		release = e.sinks[0].hold(hostAddr(e.victim))
	}
	defer release()
	e.pause(warmUpTime)
	term := e.findTerm()

	e.log("injecting %s on %s; leader is %s", e.fault.name, e.Shape.Name(e.victim), e.Shape.Name(e.leader))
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
	seen.elections = max(e.findTerm(), term) - term
	return seen, e.ctx.Err()
}

// supervise starts the victim whenever it has stopped, as systemd does, and kills it if the fault asks for that.
// It returns when the fault has lasted long enough.
func (e *episode) supervise(began time.Time) observation {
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
		e.pause(superviseStep)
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

// observe returns what clients, monitoring and mailbox servers have seen so far.
func (e *episode) observe(began time.Time) observation {
	e.mu.Lock()
	defer e.mu.Unlock()
	o := observation{shape: e.Shape, began: began, ended: time.Now(), victim: e.victim}
	o.attempts = slices.Clone(e.attempts)
	o.samples = slices.DeleteFunc(slices.Clone(e.samples), func(s sample) bool { return e.fault.isStranger && s.member == e.victim })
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

// sendMail sends a message to a member at each interval, even if earlier ones have no reply yet. It never retries.
func (e *episode) sendMail(ctx context.Context, member int) {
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
				e.log("message %d to %s took %.1fs: %v", n, e.Shape.Name(member), a.end.Sub(a.begin).Seconds(), err)
			}
		})
	}
}

// monitor asks a member for its status again and again, and logs each new headline.
func (e *episode) monitor(ctx context.Context, member int) {
	last := ""
	for sleep(ctx, askInterval) {
		s := e.ask(ctx, member)
		if s.headline != last && ctx.Err() == nil {
			e.log("status of %s is %s: %s", e.Shape.Name(member), api.HealthName(s.health), s.headline)
			last = s.headline
		}
		e.mu.Lock()
		e.samples = append(e.samples, s)
		e.mu.Unlock()
	}
}

// ask requests the document that the commands "status" and "check" print.
func (e *episode) ask(ctx context.Context, member int) sample {
	client := api.NewClient(e.b.Members[member].Socket)
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var st api.Status
	s := sample{member: member, begin: time.Now()}
	if err := client.Get(ctx, "/v1/status", nil, &st); err != nil {
		st.Headline.Text = err.Error()
	}
	s.end = time.Now()
	s.health = api.HealthCode(st.Health)
	s.headline = st.Headline.Text
	// The episode judges the words that an operator reads. "No" is about the whole boundary, unlike "Not on m1".
	s.saysStopped = st.Answers.Accepted.Short == "No" || st.Answers.Delivered.Short == "No"
	s.term = st.Member.Term
	return s
}

// sleep waits for d, and returns false if ctx ends before.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
