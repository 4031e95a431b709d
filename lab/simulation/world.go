package simulation

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/deliver"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/lab/shape"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// A world is everything that one simulation consists of. This file builds it, founds the boundary in it, and has the
// helpers that faults, clients and checks share.

// Options describe the boundary and the faults of a run.
type Options struct {
	Seed    int64
	Shape   shape.Shape
	Clients int
	Length  time.Duration // how long faults are injected
	Span    time.Duration // shadow-resubmit-time-span; 0 lets the seed choose
	Dir     string        // for snapshots while they are received
	Log     hclog.Logger
	// Event receives each fault and each violation. It may be nil.
	Event func(at time.Duration, text string)
	// Without disables one safeguard, to prove that the checks notice: "lease",
	// "sync", or "linearize", which lets readers read from any member.
	Without string
	Only    string // repeats this fault only; "" injects all faults at random

	episode string // set by RunEpisode
}

// world is the simulated boundary with its clients, network and mailbox server.
type world struct {
	Options
	log      hclog.Logger
	began    time.Time
	dir      string
	span     time.Duration
	machines []*machine
	// spare is the machine that is no member now, or nil. Shards of two need it, because their mail stays on
	// two disks only if a new member joins before an old one leaves.
	spare atomic.Pointer[machine]
	hold  time.Duration // safety-net-hold-time
	// shortLogs makes members truncate their logs early, so that a member that
	// was away for a few seconds needs a snapshot.
	shortLogs  bool
	refillRate string // content.refill-rate; empty for the default
	net        *network
	mailbox    *mailbox
	ledger     *ledger
	history    *history
	referee    referee
	lastID     atomic.Int64 // highest member ID in use
	disksGone  atomic.Int64 // disks that were lost, or have left with their members
	count      counts
	tasks      sync.WaitGroup
	ops        operator
	lmtp       lmtpServer              // in episodes
	intruder   atomic.Pointer[machine] // in episodes; see images.go

	mu         sync.Mutex
	rng        *rand.Rand
	violations []string
	ahead      time.Duration // how far the clocks of a majority were ever ahead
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
	w.referee, w.history = referee{w}, newHistory(w.began)
	w.ops = operator{world: w, rng: rand.New(rand.NewPCG(uint64(o.Seed+3), 0))}
	w.hold, w.shortLogs = 2*days, o.Seed%3 != 0 && o.episode == ""
	if o.Seed%5 == 1 {
		w.hold = time.Minute
	}
	w.span = o.Span
	if w.span == 0 {
		w.span = []time.Duration{6, 10, 30}[w.number(3)] * time.Second
	}
	for i := range o.Shape.Hosts() {
		w.addMachine(o.Shape.Name(i)).role = w.roleOf(i)
	}
	if o.Shape.Size == 2 && o.episode == "" {
		spare := w.addMachine("spare")
		spare.away = true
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

// outside returns the network position of the mailbox server and the clients.
func (w *world) outside() int { return len(w.machines) }

func (w *world) machineAt(contact string) *machine {
	_, addr := mail.SplitContact(contact)
	m := w.findMachine(addr)
	if m == nil {
		panic("no machine has the address " + addr)
	}
	return m
}

// findMachine returns the machine that has an address now, or nil.
func (w *world) findMachine(addr string) *machine {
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

func (w *world) number(below int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rng.IntN(below)
}

// chance returns true once in the given number of calls, on average.
func (w *world) chance(in int) bool { return w.number(in) == 0 }

// deliveryDelay draws the duration of one step of a delivery: usually a few
// milliseconds, sometimes far longer than a lease.
func (w *world) deliveryDelay() time.Duration {
	d := time.Duration(1+w.number(20)) * time.Millisecond
	rare := 100
	if w.Without != "" {
		rare = 10 // provoke the situations that the disabled safeguard handles
	}
	if w.chance(rare) {
		d = time.Duration(w.number(int(2 * w.span)))
	}
	return d
}

func (w *world) violate(format string, a ...any) {
	text := fmt.Sprintf("%v: %s", time.Since(w.began).Round(time.Millisecond), fmt.Sprintf(format, a...))
	w.mu.Lock()
	if len(w.violations) < violationsMax {
		w.violations = append(w.violations, text)
	}
	w.mu.Unlock()
	w.event("VIOLATION %s", text)
}

const violationsMax = 20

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

// lease returns the lease that a process uses for its deliveries.
func (w *world) lease(own deliver.Lease) deliver.Lease {
	if w.Without == "lease" {
		return always{own}
	}
	return own
}

// always is a lease that never expires.
type always struct{ deliver.Lease }

func (always) Valid() bool { return true }
func (always) Run() uint64 { return 1 }

var errSlow = errors.New("timeout")

// waitFor polls a condition until it is true, or returns an error after limit. It polls
// less and less often, because some conditions read the whole state of every member.
func (w *world) waitFor(what string, limit time.Duration, is func() bool) error {
	end := time.Now().Add(limit)
	for pause := 200 * time.Millisecond; !is(); pause = min(pause+pause/4, 5*time.Second) {
		if time.Now().After(end) {
			return fmt.Errorf("%s: %w", what, errSlow)
		}
		time.Sleep(pause)
	}
	return nil
}

// propose executes a command on any running member, preferably on the leader.
func (w *world) propose(k command.Kind, body any) (a command.Answer, err error) {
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
			if a, err = p.engine.Propose(ctx, k, body); err == nil && a.Refused != nil {
				err = a.Refused
			}
			return a, err
		}
	}
	return a, errors.New("no members are running")
}

// expiration is long enough that no message expires before the end of a run,
// although clocks jump by days.
const expiration = 30 * days

// createBoundary creates the boundary: the first member, and then the others with a token.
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
	db := command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "a", Addr: "lmtp://mailbox:24"}}}
	domain := directory.Domain{Name: "example.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"}
	steps := []func() error{
		w.step(command.KindFound, command.Found{Boundary: boundaryName, Name: boundaryName, First: first.row(), Set: w.parameters()}),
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

// parameters returns the parameters of the boundary. Episodes keep the defaults, for which the times are promised.
func (w *world) parameters() map[string]string {
	minVoters := fmt.Sprint(w.Shape.Hosts())
	if w.episode != "" {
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

// newToken returns the command that invites the machine. If it replaces a member, it inherits the role from that one.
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

// ready reports whether every member runs and is ready.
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
