package simulation

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/deliver"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/lab/internal/shape"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// This file sets up a simulation's machines, bootstraps the cluster on them,
// and provides the helpers shared by faults, clients and checks.

// Options configures the cluster and faults for [Run] or [RunScenario].
type Options struct {
	Seed     int64
	Topology shape.Topology
	Clients  int
	Length   time.Duration // how long to inject faults, in virtual time
	Span     time.Duration // shadow-resubmit-time-span; if 0, it's derived from Seed
	Dir      string        // real directory for scratch files, such as incoming snapshots
	Log      hclog.Logger
	// Event, if non-nil, is called for each fault and violation, with the
	// virtual time since the start of the run.
	Event func(at time.Duration, text string)
	// Without disables one safeguard, to prove that the checks catch the
	// resulting violations. It's "lease" (leases never expire), "sync" (content
	// isn't synced), "linearize" (any member serves reads from its local
	// state), or empty.
	Without string
	Only    string // name of a single fault to repeat; if empty, faults are random

	scenario string // fault name; set by RunScenario
}

// world holds the state of one simulation: the cluster, its clients, the
// network and the mailbox server.
type world struct {
	Options
	log      hclog.Logger
	began    time.Time
	dir      string
	span     time.Duration
	machines []*machine
	// spare is the machine that's currently outside the cluster, or nil.
	// Two-member shards need one, because a new member must join before an old
	// one leaves in order to keep mail on two disks.
	spare atomic.Pointer[machine]
	hold  time.Duration // safety-net-hold-time
	// shortLogs makes members truncate their logs aggressively, so that even a
	// few seconds of downtime requires a snapshot.
	shortLogs  bool
	refillRate string // content.refill-rate; empty for the default
	net        *network
	mailbox    *mailbox
	ledger     *ledger
	history    *history
	checker    deliveryChecker
	lastID     atomic.Int64 // highest member ID in use
	disksGone  atomic.Int64 // number of disks lost or removed along with their members
	count      counts
	tasks      sync.WaitGroup
	ops        operator
	lmtp       lmtpServer              // only used in scenarios
	intruder   atomic.Pointer[machine] // only used in scenarios; see images.go

	// These are only set for hosts that form the cluster on their own.
	addrSuffix string                      // follows a machine's name in its address
	onStored   func(*process, []*raft.Log) // called once entries are on disk, before Raft learns of that

	mu         sync.Mutex
	rng        *rand.Rand
	violations []string
	maxSkew    time.Duration // furthest that a majority's clocks have ever been ahead
}

func newWorld(o Options) *world {
	if o.Log == nil {
		o.Log = hclog.NewNullLogger()
	}
	w := &world{
		Options: o,
		log:     o.Log,
		began:   time.Now(),
		dir:     o.Dir,
		net:     newNetwork(o.Seed + 1),
		mailbox: newMailbox(),
		ledger:  newLedger(),
		rng:     rand.New(rand.NewPCG(uint64(o.Seed+2), 0)),
	}
	w.checker, w.history = deliveryChecker{w}, newHistory(w.began)
	w.ops = operator{world: w, rng: rand.New(rand.NewPCG(uint64(o.Seed+3), 0))}
	w.hold, w.shortLogs = 2*days, o.Seed%3 != 0 && o.scenario == ""
	if o.Seed%5 == 1 {
		w.hold = time.Minute
	}
	if o.Seed%7 > 3 {
		w.net.distant = o.Topology.Hosts() - 1
	}
	w.span = o.Span
	if w.span == 0 {
		w.span = []time.Duration{6, 10, 30}[w.randIntN(3)] * time.Second
	}
	for i := range o.Topology.Hosts() {
		w.addMachine(o.Topology.Name(i)).role = w.roleOf(i)
	}
	if o.Topology.Size == 2 && o.scenario == "" {
		spare := w.addMachine("spare")
		spare.detached = true
		w.spare.Store(spare)
	}
	w.lastID.Store(int64(len(w.machines)))
	return w
}

func (w *world) addMachine(name string) *machine {
	i := len(w.machines)
	m := &machine{
		world: w,
		i:     i,
		id:    mail.MemberID(i + 1),
		name:  name,
		clock: &clock{start: w.began.Add(-time.Duration(i+1) * time.Hour), rate: 1 + 0.005*float64(i%3-1)},
		disk:  newDisk(w.Seed + 10 + int64(i)),
	}
	w.machines = append(w.machines, m)
	return m
}

// outside returns the network node shared by the mailbox server and the clients.
func (w *world) outside() int { return len(w.machines) }

func (w *world) machineAt(contact string) *machine {
	_, addr := mail.SplitContact(contact)
	m := w.lookupMachine(addr)
	if m == nil {
		panic("no machine has the address " + addr)
	}
	return m
}

// lookupMachine returns the machine that currently has addr, or nil if there isn't one.
func (w *world) lookupMachine(addr string) *machine {
	addr = strings.TrimSuffix(addr, w.addrSuffix)
	if m := w.intruder.Load(); m != nil && m.name == addr {
		return m
	}
	for _, m := range w.machines {
		if m.name == addr {
			return m
		}
	}
	return nil
}

func (w *world) randIntN(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rng.IntN(n)
}

// oneIn returns true with probability 1/n.
func (w *world) oneIn(n int) bool { return w.randIntN(n) == 0 }

// deliveryDelay returns a random duration for one step of a delivery. It's
// usually a few milliseconds, but occasionally far longer than a lease.
func (w *world) deliveryDelay() time.Duration {
	d := time.Duration(1+w.randIntN(20)) * time.Millisecond
	rare := 100
	if w.Without != "" {
		rare = 10 // make the races that the disabled safeguard prevents more likely
	}
	if w.oneIn(rare) {
		d = time.Duration(w.randIntN(int(2 * w.span)))
	}
	return d
}

func (w *world) violate(format string, a ...any) {
	text := fmt.Sprintf("%v: %s", time.Since(w.began).Round(time.Millisecond), fmt.Sprintf(format, a...))
	w.mu.Lock()
	if len(w.violations) < maxViolations {
		w.violations = append(w.violations, text)
	}
	w.mu.Unlock()
	w.event("VIOLATION %s", text)
}

const maxViolations = 20

func (w *world) hasViolations() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.violations) > 0
}

func (w *world) event(format string, a ...any) {
	if w.Event != nil {
		w.Event(time.Since(w.began), fmt.Sprintf(format, a...))
	}
}

// lease returns the lease to use for deliveries. That's own, unless the lease
// safeguard is disabled.
func (w *world) lease(own deliver.Lease) deliver.Lease {
	if w.Without == "lease" {
		return permanentLease{own}
	}
	return own
}

// permanentLease is a lease that never expires.
type permanentLease struct{ deliver.Lease }

func (permanentLease) Valid() bool   { return true }
func (permanentLease) RunID() uint64 { return 1 }

var errTimeout = errors.New("timeout")

// waitFor polls cond until it returns true, or returns an error after timeout.
// It backs off between polls, because some conditions scan every member's
// entire state.
func (w *world) waitFor(what string, timeout time.Duration, cond func() bool) error {
	end := time.Now().Add(timeout)
	for interval := 200 * time.Millisecond; !cond(); interval = min(interval+interval/4, 5*time.Second) {
		if time.Now().After(end) {
			return fmt.Errorf("%s: %w", what, errTimeout)
		}
		time.Sleep(interval)
	}
	return nil
}

// propose submits a command through a running member, preferring one with a
// valid lease. A rejection is returned as an error.
func (w *world) propose(k command.Kind, body any) (a command.Result, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	for _, leased := range []bool{true, false} {
		for _, m := range w.machines {
			p := m.process()
			if p == nil || !p.enter() {
				continue
			}
			defer p.leave()
			if leased && !p.engine.Node().Lease().Valid() {
				continue
			}
			if a, err = p.engine.Propose(ctx, k, body); err == nil && a.Rejected != nil {
				err = a.Rejected
			}
			return a, err
		}
	}
	return a, errors.New("no members are running")
}

// expiration is the message-expiration-timeout. It's long enough that no
// message expires during a run, even when clocks jump by several days.
const expiration = 30 * days

// createBoundary bootstraps the cluster on the first machine, joins the others
// using tokens, and waits until all members are ready.
func (w *world) createBoundary() error {
	first := w.machines[0]
	if err := first.start(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	server := raft.Server{ID: raft.ServerID(first.id.String()), Address: raft.ServerAddress(first.id.Contact(first.name))}
	err := first.process().engine.Node().Bootstrap(ctx, []raft.Server{server})
	if err != nil {
		return err
	}
	found := command.Found{Boundary: boundaryName, Name: boundaryName, First: first.row(), Set: w.parameters(), Format: fsm.Format}
	db := command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "a", Addr: "lmtp://mailbox:24"}}}
	domain := directory.Domain{Name: "example.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"}
	steps := []func() error{
		w.step(command.KindCreate, found),
		w.step(command.KindDatabase, db),
		w.step(command.KindDirectory, command.Directory{Domains: []directory.Domain{domain}}),
	}
	for _, m := range w.members()[1:] {
		token := m.newToken("")
		join := command.MemberAdd{Member: m.row(), Token: token.Hash}
		steps = append(steps, w.step(command.KindToken, token), w.step(command.KindMemberAdd, join), m.start)
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return fmt.Errorf("create cluster: %w", err)
		}
	}
	return w.waitFor("all members accept mail", 2*time.Minute, w.ready)
}

const boundaryName = "simulated"

// parameters returns the cluster's parameters. Scenarios use the default
// timeouts, because the timing guarantees are stated for those.
func (w *world) parameters() map[string]string {
	minVoters := fmt.Sprint(w.Topology.Hosts())
	if w.scenario != "" {
		return map[string]string{"min-voters": minVoters}
	}
	return map[string]string{
		"min-voters":                 minVoters,
		"safety-net-hold-time":       mail.FormatDuration(w.hold),
		"message-expiration-timeout": mail.FormatDuration(expiration),
		"commit-timeout":             "10s",
		"shadow-heartbeat-frequency": "2s",
		"shadow-resubmit-time-span":  mail.FormatDuration(w.span),
	}
}

func (w *world) step(k command.Kind, body any) func() error {
	return func() error { _, err := w.propose(k, body); return err }
}

func (m *machine) row() tables.Member {
	m.mu.Lock()
	defer m.mu.Unlock()
	return tables.Member{ID: m.id, Name: m.name, Addr: m.name, Site: m.role.site, Host: m.name + ".example.test"}
}

// newToken returns the command that creates a join token for m. If replaced
// isn't empty, m will inherit the role of the member with that name.
func (m *machine) newToken(replaced string) command.TokenAdd {
	token := command.TokenAdd{
		Hash:    sha256.Sum256([]byte(m.row().ID.String())),
		Role:    tables.RoleMember,
		Until:   mail.At(time.Now().Add(1000 * days)),
		Uses:    1,
		Replace: replaced,
	}
	if r := m.currentRole(); replaced == "" {
		token.Shard, token.Witness = r.shard, r.isWitness
	}
	return token
}

// ready reports whether every member is running and ready.
func (w *world) ready() bool {
	for _, m := range w.members() {
		p := m.process()
		if p == nil || !p.enter() {
			return false
		}
		isReady := p.isReady()
		p.leave()
		if !isReady {
			return false
		}
	}
	return true
}
