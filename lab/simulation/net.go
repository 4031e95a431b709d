package simulation

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// network simulates the network between machines, including latency, partitions
// and firewalls. Nodes are identified by machine index, starting at 0. The
// mailbox server and the clients share the index after the last machine.
type network struct {
	mu      sync.Mutex
	rng     *rand.Rand
	slow    time.Duration   // maximum extra one-way latency
	distant int             // the machine behind the slow link, or noMachine; set before any machine starts
	cuts    map[[2]int]bool // partitioned directions, keyed by {from, to}
	rules   map[[2]int]rule // firewall rules, keyed by {dialing node, accepting node}
	changed chan struct{}   // closed and replaced when cuts or rules change
	conns   map[*conn]struct{}
	tasks   sync.WaitGroup // requests in flight
}

const (
	noMachine     = -1
	slowLinkDelay = 15 * time.Millisecond // one way
)

func newNetwork(seed int64) *network {
	return &network{
		rng:     rand.New(rand.NewPCG(uint64(seed), 0)),
		distant: noMachine,
		cuts:    map[[2]int]bool{},
		rules:   map[[2]int]rule{},
		changed: make(chan struct{}),
		conns:   map[*conn]struct{}{},
	}
}

// delay returns a random one-way latency. It's normally under a millisecond,
// plus up to n.slow while the network is slow.
func (n *network) delay() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	d := time.Duration(50+n.rng.IntN(450)) * time.Microsecond
	if n.slow > 0 {
		d += time.Duration(n.rng.Int64N(int64(n.slow))) >> n.rng.IntN(8)
	}
	return d
}

// delayBetween is like delay, but includes the slow link. The member behind it
// always responds last, so a healthy majority never waits for its response.
func (n *network) delayBetween(from, to int) time.Duration {
	if from != to && (from == n.distant || to == n.distant) {
		return n.delay() + slowLinkDelay
	}
	return n.delay()
}

func (n *network) isCut(from, to int) (bool, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cuts[[2]int{from, to}], n.changed
}

// transmit simulates sending one packet. It sleeps for the network latency and
// reports whether the packet arrived.
func (n *network) transmit(from, to int) bool {
	time.Sleep(n.delayBetween(from, to))
	cut, _ := n.isCut(from, to)
	return !cut
}

// setCut partitions or restores the given {from, to} directions.
func (n *network) setCut(is bool, directions ...[2]int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, w := range directions {
		n.cuts[w] = is
	}
	close(n.changed)
	n.changed = make(chan struct{})
}

func (n *network) setSlow(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.slow = d
}

func (n *network) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.cuts)
	clear(n.rules)
	n.slow = 0
	close(n.changed)
	n.changed = make(chan struct{})
}

// breakConns resets all connections between two machines, as a firewall restart
// would. If to is negative, it resets all of from's connections.
func (n *network) breakConns(from, to int) {
	n.mu.Lock()
	var all []*conn
	for c := range n.conns {
		if c.from == from && (to < 0 || c.to == to) || c.to == from && (to < 0 || c.from == to) {
			all = append(all, c)
		}
	}
	n.mu.Unlock()
	for _, c := range all {
		c.reset()
	}
}

// Call implements link.Caller.
func (p *process) Call(ctx context.Context, addr string, kind byte, body []byte) ([]byte, error) {
	type response struct {
		body []byte
		err  error
	}
	done := make(chan response, 1)
	w, from := p.machine.world, p.machine
	to := w.machineAt(addr)
	w.net.tasks.Go(func() {
		if !w.net.transmit(from.i, to.i) {
			done <- response{nil, link.ErrUnreachable}
			return
		}
		peer := to.process()
		if peer == nil || p.dead() || !peer.enter() {
			done <- response{nil, link.ErrUnreachable}
			return
		}
		defer peer.leave()
		if !peer.accepts(p.id) {
			done <- response{nil, link.ErrUnreachable}
			return
		}
		var a response
		a.body, a.err = peer.engine.Handle(peer.ctx, pki.Identity{Role: pki.RoleMember, Member: p.id}, kind, body)
		if !w.net.transmit(to.i, from.i) || peer.dead() || p.dead() {
			a = response{nil, link.ErrUnknownOutcome}
		}
		done <- a
	})
	select {
	case a := <-done:
		return a.body, a.err
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", link.ErrUnknownOutcome, ctx.Err())
	}
}

// accepts reports whether p accepts connections from the given member. It
// mimics the rejection of certificates belonging to removed or replaced
// members.
func (p *process) accepts(id mail.MemberID) bool {
	if !p.enter() {
		return false
	}
	defer p.leave()
	if p.engine.State().Settings().Member(id) != nil {
		return true
	}
	v := p.engine.State().View()
	defer v.Close()
	_, isFormer := v.FormerMember(id)
	return !isFormer
}

// raftNet is a process's Raft transport. It applies the simulated network's
// faults to an in-memory transport.
type raftNet struct {
	*raft.InmemTransport
	p *process
}

// call performs an RPC, which fails if either direction is partitioned.
func (r *raftNet) call(id raft.ServerID, target raft.ServerAddress, rpc func(*raft.InmemTransport) error) error {
	w, from := r.p.machine.world, r.p.machine
	to := w.machineAt(string(target))
	if !w.net.transmit(from.i, to.i) {
		return link.ErrUnreachable
	}
	peer := to.process()
	if peer == nil || r.p.dead() || raft.ServerID(peer.id.String()) != id || !peer.accepts(r.p.id) {
		return link.ErrUnreachable
	}
	r.Connect(target, peer.trans)
	err := rpc(r.InmemTransport)
	if !w.net.transmit(to.i, from.i) || peer.dead() || r.p.dead() {
		return link.ErrUnknownOutcome
	}
	return err
}

func (r *raftNet) AppendEntries(
	id raft.ServerID,
	to raft.ServerAddress,
	req *raft.AppendEntriesRequest,
	resp *raft.AppendEntriesResponse,
) error {
	return r.call(id, to, func(t *raft.InmemTransport) error { return t.AppendEntries(id, to, req, resp) })
}

func (r *raftNet) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return r.call(id, to, func(t *raft.InmemTransport) error { return t.RequestVote(id, to, req, resp) })
}

func (r *raftNet) RequestPreVote(
	id raft.ServerID,
	to raft.ServerAddress,
	req *raft.RequestPreVoteRequest,
	resp *raft.RequestPreVoteResponse,
) error {
	return r.call(id, to, func(t *raft.InmemTransport) error { return t.RequestPreVote(id, to, req, resp) })
}

func (r *raftNet) TimeoutNow(id raft.ServerID, to raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return r.call(id, to, func(t *raft.InmemTransport) error { return t.TimeoutNow(id, to, req, resp) })
}

func (r *raftNet) InstallSnapshot(
	id raft.ServerID,
	to raft.ServerAddress,
	req *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	err := r.call(id, to, func(t *raft.InmemTransport) error { return t.InstallSnapshot(id, to, req, resp, data) })
	if err == nil && resp.Success {
		r.p.machine.world.count.snapshots.Add(1)
	}
	return err
}
