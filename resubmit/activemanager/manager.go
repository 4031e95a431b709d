package activemanager

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

const (
	roundInterval        = 500 * time.Millisecond
	refreshInterval      = time.Minute // how often a healthy verdict is reconfirmed
	roundTimeout         = 10 * time.Second
	maxVerdicts          = 200             // per proposal
	activationRetryDelay = 5 * time.Second // before retrying a rejected activation
)

// Manager decides when mailbox databases fail over. It runs on the leader, and
// treats each member's probe results as votes on the health of the copies.
// Twice a second it runs a round, in which it records the majority's verdicts
// in the replicated state ("declares" them), and then replaces any active copy
// that needs it (see chooseActivation).
//
// A copy's health therefore comes in two forms. [Copy] holds the last declared
// verdict, and evaluateCopy returns a tally of the current votes.
//
// Only a steady copy is normally activated. However, if the active copy's
// entire host is dead and a healthy copy was in sync until then, the former
// counts as dead and the latter as steady, without waiting for failover-after.
//
// A copy that is reachable but can't store a test message is unwritable. That's
// one way of failing, so it too ends up dead, but it can only be replaced by a
// copy that has stored a test message, or by Database.ServingCopy.
//
// All state is discarded at the end of a Raft term, so the timers restart under
// a new leader. A Manager is safe for concurrent use.
type Manager struct {
	log hclog.Logger

	mu        sync.Mutex
	termStart time.Time // start of the term, from which votes are timed; zero if this member isn't the leader
	votes     map[copyKey]map[mail.MemberID]vote
	// pressures holds each member's latest report. Old reports are ignored
	// rather than removed.
	pressures         map[mail.MemberID]receivedPressure
	stuck             map[string]Stuck         // by database name
	declaredHealthyAt map[copyKey]time.Time    // when each copy was last declared healthy
	storageChecks     map[string]*storageCheck // evidence that an active copy can't store mail, by database name
}

type copyKey struct{ database, copy string }

// Stuck describes a database that needs a failover but hasn't had one. Its
// active copy is called dead here even if it's up but can't serve any users.
type Stuck struct {
	Database string
	// Activation is the number of the activation that made the dead copy
	// active. The record doesn't apply to later ones.
	Activation        uint64
	Reason            string
	Text              string // details of Reason
	Since             time.Time
	ActivationPending bool      // failover is only delayed, and will happen automatically
	retryAt           time.Time // set after a rejected activation
}

// NewManager returns a Manager, which is idle until Run is called.
func NewManager(log hclog.Logger) *Manager { return &Manager{log: log} }

// Run records verdicts and replaces dead copies until ctx is canceled. The
// caller must cancel ctx when the Raft term ends, and may call Run again for a
// later term.
func (m *Manager) Run(ctx context.Context, b Boundary) {
	m.reset(time.Now())
	defer m.reset(time.Time{})
	ticker := time.NewTicker(roundInterval)
	defer ticker.Stop()
	for ctx.Err() == nil {
		if err := m.runRound(ctx, b); err != nil && ctx.Err() == nil {
			m.log.Debug("database management failed, will retry", "error", err)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

func (m *Manager) reset(termStart time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.termStart = termStart
	m.votes = map[copyKey]map[mail.MemberID]vote{}
	m.pressures = map[mail.MemberID]receivedPressure{}
	m.stuck = map[string]Stuck{}
	m.declaredHealthyAt = map[copyKey]time.Time{}
	m.storageChecks = map[string]*storageCheck{}
}

// Stuck returns the databases whose failover is blocked or delayed, sorted by name.
func (m *Manager) Stuck() []Stuck {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.SortedFunc(maps.Values(m.stuck), func(a, b Stuck) int { return strings.Compare(a.Database, b.Database) })
}

// runRound records new verdicts, then replaces dead copies. The order matters,
// because a copy must be recorded as healthy before it can be activated.
func (m *Manager) runRound(ctx context.Context, b Boundary) error {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()

	s := b.State()
	verdicts := m.newVerdicts(&s)
	for chunk := range slices.Chunk(verdicts, maxVerdicts) {
		if err := b.Declare(ctx, chunk); err != nil {
			return fmt.Errorf("record copy health: %w", err)
		}
		m.recordDeclared(chunk)
	}
	if len(verdicts) > 0 {
		s = b.State()
	}

	m.pruneRemoved(&s)
	var errs error
	for i := range s.Databases {
		m.updateStorageCheck(&s, &s.Databases[i])
		errs = errors.Join(errs, m.replaceDeadCopy(ctx, b, &s, &s.Databases[i]))
	}
	return errs
}

// newVerdicts returns a verdict for each copy whose tally calls for an update
// to its declared health. It also reconfirms each healthy copy once per
// refreshInterval, so that the state machine knows when the copy was last
// receiving all mail.
func (m *Manager) newVerdicts(s *State) (list []Verdict) {
	m.mu.Lock()
	defer m.mu.Unlock()

	now := time.Now()
	for i := range s.Databases {
		d := &s.Databases[i]
		for _, c := range d.Copies {
			k := copyKey{database: d.Name, copy: c.Name}
			tally := m.evaluateCopy(s, d, &c, now)
			// Every case but the default adds v to the list.
			v := Verdict{Database: d.Name, Copy: c.Name, Addr: c.Addr, Healthy: tally.healthy}
			switch {
			case tally.dead && (c.Healthy || !c.HasVerdict || c.Unwritable != tally.unwritable):
				// The copy has just died, or has gone from unreachable to
				// unwritable or vice versa.
				v.Text, v.Unwritable = tally.failureText, tally.unwritable
			// A copy's first healthy verdict is immediate, but a dead copy must
			// be steady before it's declared healthy again.
			case tally.healthy && !c.HasVerdict, tally.steady && !c.Healthy:
			case tally.healthy && c.HasBooted:
				// An announced reboot isn't flapping, so don't wait for the copy
				// to be steady. This verdict clears HasBooted.
			case tally.healthy && c.Healthy && now.Sub(m.declaredHealthyAt[k]) >= refreshInterval:
			default:
				continue
			}
			list = append(list, v)
		}
	}
	return list
}

// recordDeclared is called after verdicts have been committed. It restarts the
// refresh timer for healthy copies and logs the dead ones.
func (m *Manager) recordDeclared(list []Verdict) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, v := range list {
		if v.Healthy {
			m.declaredHealthyAt[copyKey{database: v.Database, copy: v.Copy}] = time.Now()
			continue
		}
		m.log.Warn("copy declared down by a majority of members", "database", v.Database, "copy", v.Copy, "reason", v.Text)
	}
}

// replaceDeadCopy activates another copy if d's active copy is dead, or records
// why it can't.
func (m *Manager) replaceDeadCopy(ctx context.Context, b Boundary, s *State, d *Database) error {
	a, stuck := m.chooseActivation(s, d)
	if a == nil {
		m.recordStuck(d, stuck)
		return nil
	}
	if m.isWaitingToRetry(d) {
		return nil
	}

	err := b.Activate(ctx, *a)
	if r, isRejected := errors.AsType[*mail.Reply](err); isRejected {
		// Either the state has changed since we read it, or the state machine
		// applied a check that we don't.
		m.recordStuck(d, Stuck{Reason: "the activation was rejected", Text: r.String(), retryAt: time.Now().Add(activationRetryDelay)})
		return nil
	}
	if err != nil {
		return fmt.Errorf("activate copy %s of %s: %w", a.Copy, d.Name, err)
	}

	m.recordStuck(d, Stuck{})
	m.log.Warn("activated a copy", "database", d.Name, "copy", a.Copy, "instead_of", a.From, "reason", a.Reason)
	return nil
}

// chooseActivation decides whether d should fail over, and to which copy. If a
// failover is needed but blocked, it returns nil and the reason. If none is
// needed, both results are zero.
//
// There are three reasons to fail over:
//
//   - The active server was reverted to an old disk snapshot.
//   - The active copy is dead.
//   - The active copy is up, but can't serve any users (see
//     Database.ServingCopy).
func (m *Manager) chooseActivation(s *State, d *Database) (*Activation, Stuck) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	active := d.copy(d.Active)
	if active == nil {
		return nil, Stuck{}
	}
	if a := m.planRevertFailover(s, d, now); a != nil {
		return a, Stuck{}
	}
	activeTally := m.evaluateCopy(s, d, active, now)
	servesNobody := !activeTally.dead && d.ServingCopy != ""
	if !activeTally.dead && !servesNobody {
		return nil, Stuck{}
	}

	// Pick the first eligible copy, since d.Copies is in order of preference.
	// Collect the reasons for ruling out the others, in case none is left.
	var best *Copy
	var obstacles []string
	for i := range d.Copies {
		c := &d.Copies[i]
		tally := m.evaluateCopy(s, d, c, now)
		switch {
		case c.Name == d.Active, servesNobody && c.Name != d.ServingCopy:
		case c.Suspended:
			obstacles = append(obstacles, c.Name+": automatic activation is suspended")
		case !tally.steady || !c.Healthy:
			obstacles = append(obstacles, c.Name+": "+tally.obstacle())
		case c.IsUnusable:
			obstacles = append(obstacles, c.Fault) // already names its server
		// The active copy only counts as dead because its host is, and some
		// copy can take over early. That must be one whose replication was
		// working until the host died.
		case activeTally.isDeadEarly && !c.WasInSync:
			obstacles = append(obstacles, c.Name+": was not in sync")
		// ServingCopy justifies a failover by itself, so it needs no test message.
		case activeTally.unwritable && !tally.passedTest && c.Name != d.ServingCopy:
			obstacles = append(obstacles, c.Name+": has not stored the test message either")
		case best == nil:
			best = c
		}
	}

	// Give a newly activated copy time to start up, unless a majority can no
	// longer ping its host.
	earliestFailover := d.ActivatedAt.Add(s.FailoverAfter)
	switch {
	case d.Suspended:
		return nil, Stuck{Reason: "automatic activation is suspended"}
	// The copy has stored mail since it was declared dead for a test's timeout.
	case activeTally.unwritable && m.storageChecks[d.Name].isSlow:
		return nil, Stuck{Reason: "the active server is slow, but is still storing mail"}
	case best == nil && len(obstacles) == 0:
		return nil, Stuck{Reason: "the database has no other copy"}
	case best == nil:
		return nil, Stuck{Reason: "no other copy can be activated", Text: strings.Join(obstacles, "; ")}
	case d.RebootDeadline != 0:
		return nil, Stuck{
			Reason:            "the active server is rebooting and the other copy is impaired",
			Text:              fmt.Sprintf("waiting until %s", d.RebootDeadline),
			ActivationPending: true,
		}
	case s.Now < earliestFailover && !d.IsHostDead:
		return nil, Stuck{
			Reason:            "the last activation was too recent",
			Text:              fmt.Sprintf("waiting until %s", earliestFailover),
			ActivationPending: true,
		}
	}

	fault := "is not responding: " + activeTally.failureText
	switch {
	case servesNobody:
		fault = "is up but cannot serve any users: " + d.UsersError
	case activeTally.unwritable:
		fault = "is up but cannot store mail: " + activeTally.failureText
	}
	return &Activation{
		Database:   d.Name,
		From:       d.Active,
		Activation: d.Activation,
		Copy:       best.Name,
		Reason:     fmt.Sprintf("copy %s %s", d.Active, fault),
	}, Stuck{}
}

// recordStuck records why d's dead active copy can't be replaced, or clears the
// record if s is zero. It only logs when the reason changes.
func (m *Manager) recordStuck(d *Database, s Stuck) {
	m.mu.Lock()
	defer m.mu.Unlock()

	last, known := m.stuck[d.Name]
	known = known && last.Activation == d.Activation
	if s == (Stuck{}) {
		if known {
			m.log.Info("active copy recovered or was replaced", "database", d.Name, "copy", d.Active)
		}
		delete(m.stuck, d.Name)
		return
	}

	s.Database = d.Name
	s.Activation = d.Activation
	s.Since = time.Now()
	if known && last.Reason == s.Reason {
		s.Since = last.Since
	} else {
		m.log.Warn("active copy is down, but failover is blocked",
			"database", d.Name, "copy", d.Active, "why", s.Reason, "text", s.Text)
	}
	m.stuck[d.Name] = s
}

// isWaitingToRetry reports whether d is still waiting to retry a rejected activation.
func (m *Manager) isWaitingToRetry(d *Database) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	s, ok := m.stuck[d.Name]
	return ok && s.Activation == d.Activation && time.Now().Before(s.retryAt)
}

// pruneRemoved drops the state for databases and copies that no longer exist.
func (m *Manager) pruneRemoved(s *State) {
	m.mu.Lock()
	defer m.mu.Unlock()
	databases, copies := map[string]bool{}, map[copyKey]bool{}
	for _, d := range s.Databases {
		databases[d.Name] = true
		for _, c := range d.Copies {
			copies[copyKey{database: d.Name, copy: c.Name}] = true
		}
	}
	maps.DeleteFunc(m.stuck, func(name string, _ Stuck) bool { return !databases[name] })
	maps.DeleteFunc(m.storageChecks, func(name string, _ *storageCheck) bool { return !databases[name] })
	for k := range m.votes {
		if !copies[k] {
			delete(m.votes, k)
			delete(m.declaredHealthyAt, k)
		}
	}
}
