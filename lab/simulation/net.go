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

// network connects the machines. They are numbered from 0. The mailbox server
// and the clients have the number after the last machine.
type network struct {
	mu      sync.Mutex
	rng     *rand.Rand
	slow    time.Duration   // maximum delay of a message in one direction
	cuts    map[[2]int]bool // directions that are cut, as {from, to}
	rules   map[[2]int]rule // of firewalls, for the connections that one machine opens to another
	changed chan struct{}   // closed when cuts or rules change
	conns   map[*conn]struct{}
	tasks   sync.WaitGroup // requests in flight
}

func newNetwork(seed int64) *network {
	return &network{
		rng:     rand.New(rand.NewPCG(uint64(seed), 0)),
		cuts:    map[[2]int]bool{},
		rules:   map[[2]int]rule{},
		changed: make(chan struct{}),
		conns:   map[*conn]struct{}{},
	}
}

// delay draws the latency of one message: usually below a millisecond, and up to
// slow while the network is slow.
func (n *network) delay() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	d := time.Duration(50+n.rng.IntN(450)) * time.Microsecond
	if n.slow > 0 {
		d += time.Duration(n.rng.Int64N(int64(n.slow))) >> n.rng.IntN(8)
	}
	return d
}

func (n *network) isCut(from, to int) (bool, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cuts[[2]int{from, to}], n.changed
}

// travel delivers a message to another machine, or returns false if it is lost.
func (n *network) travel(from, to int) bool {
	time.Sleep(n.delay())
	cut, _ := n.isCut(from, to)
	return !cut
}

// cut interrupts or restores the given directions.
func (n *network) cut(is bool, ways ...[2]int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, w := range ways {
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

// breakConns resets the connections between two machines, as a restarted firewall
// does. With to < 0 it resets all connections of from.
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
	type answer struct {
		body []byte
		err  error
	}
	home := make(chan answer, 1)
	w, from := p.machine.world, p.machine
	to := w.machineAt(addr)
	w.net.tasks.Go(func() {
		if !w.net.travel(from.i, to.i) {
			home <- answer{nil, link.ErrUnreachable}
			return
		}
		there := to.process()
		if there == nil || p.dead() || !there.enter() {
			home <- answer{nil, link.ErrUnreachable}
			return
		}
		defer there.leave()
		if !there.accepts(p.id) {
			home <- answer{nil, link.ErrUnreachable}
			return
		}
		var a answer
		a.body, a.err = there.engine.Handle(there.ctx, pki.Identity{Role: pki.RoleMember, Member: p.id}, kind, body)
		if !w.net.travel(to.i, from.i) || there.dead() || p.dead() {
			a = answer{nil, link.ErrUnknownOutcome}
		}
		home <- a
	})
	select {
	case a := <-home:
		return a.body, a.err
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", link.ErrUnknownOutcome, ctx.Err())
	}
}

// accepts reports whether the process accepts connections of a member. It rejects
// the certificates of members that were removed or replaced.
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
	_, was := v.Former(id)
	return !was
}

// raftNet is the Raft transport of one process, subject to the faults of network.
type raftNet struct {
	*raft.InmemTransport
	p *process
}

// call performs an RPC, which fails if either direction is cut.
func (r *raftNet) call(id raft.ServerID, target raft.ServerAddress, rpc func(*raft.InmemTransport) error) error {
	w, from := r.p.machine.world, r.p.machine
	to := w.machineAt(string(target))
	if !w.net.travel(from.i, to.i) {
		return link.ErrUnreachable
	}
	there := to.process()
	if there == nil || r.p.dead() || raft.ServerID(there.id.String()) != id || !there.accepts(r.p.id) {
		return link.ErrUnreachable
	}
	r.Connect(target, there.trans)
	err := rpc(r.InmemTransport)
	if !w.net.travel(to.i, from.i) || there.dead() || r.p.dead() {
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
