package cluster

import (
	"errors"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"mailraft/internal/mail"
)

// guardedTransport wraps Raft's transport, to prove that this member still leads before it
// grants a lease (a permission to deliver mail). For each peer, it records when the last
// AppendEntries request was sent that the peer has answered in the current term. Raft's own
// VerifyLeader is not strict enough: it accepts an answer to a heartbeat that was sent long
// before, for example if this process was paused, and it also counts non-voters.
//
// It also prevents known problems of Raft:
//
//   - Heartbeats are handled by Raft's main loop, not beside it (hashicorp/raft #695).
//   - Requests are not pipelined, because a follower hangs after one failed append (#612).
//   - A leader that was replaced sends no entries or snapshots of a later term.
//   - The commit index never exceeds the entries of the request.
//   - A follower that was away gets entries as soon as it is back.
type guardedTransport struct {
	Transport
	requests   chan raft.RPC // for Raft; see Node.passRequests
	clock      Clock
	isFollower func(raft.ServerID) bool  // reports whether this member leads and the peer is in its configuration
	written    func(index uint64) uint64 // limits an index to what this disk has
	abstains   func(mail.MemberID) bool  // reports whether a member refuses to vote now; nil if all vote
	// onAccepted is called when a follower has accepted entries. It may be nil.
	onAccepted func(raft.ServerID, raft.ServerAddress, *raft.AppendEntriesRequest)

	mu    sync.Mutex
	term  uint64                          // the highest term in which a peer has answered
	sent  map[raft.ServerID]time.Duration // per peer: boot time at which the last request was sent that it answered in term
	moved chan struct{}                   // closed when sent changes
}

func newGuardedTransport(
	t Transport, clock Clock, isFollower func(raft.ServerID) bool, written func(uint64) uint64,
) *guardedTransport {
	return &guardedTransport{
		Transport:  t,
		isFollower: isFollower,
		requests:   make(chan raft.RPC),
		clock:      clock,
		written:    written,
		sent:       map[raft.ServerID]time.Duration{},
		moved:      make(chan struct{}),
	}
}

// Consumer implements raft.Transport.
func (g *guardedTransport) Consumer() <-chan raft.RPC { return g.requests }

// AppendEntries implements raft.Transport. It corrects or refuses requests whose fields do not
// belong together. That can happen because Raft reads the fields one after the other, while a
// new leader may already be changing this member's log.
func (g *guardedTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	term, sent := req.Term, g.clock.Boot()
	n := len(req.Entries)
	hasLaterEntry := n > 0 && req.Entries[n-1].Term > term
	if req.PrevLogTerm > term || hasLaterEntry {
		return errLaterTerm
	}
	// Heartbeats have no commit index. They must not be changed, because Raft sends the
	// same request again while another goroutine may read it.
	// Other requests may name as committed only what is on this disk (see asyncLog), and what the follower will have.
	if req.LeaderCommitIndex > 0 {
		req.LeaderCommitIndex = min(g.written(req.LeaderCommitIndex), lastSent(req))
	}
	if err := g.Transport.AppendEntries(id, to, req, resp); err != nil {
		if heartbeat := req.PrevLogEntry == 0 && len(req.Entries) == 0; !heartbeat {
			g.waitForPeer(id, term, sent)
		}
		return err
	}
	// An answer in our term proves that the peer has not voted in a later one, even if it
	// has rejected the entries.
	if resp.Term == term {
		g.noteAnswer(term, id, sent)
	}
	if resp.Success && n > 0 && g.onAccepted != nil {
		g.onAccepted(id, to, req)
	}
	return nil
}

// lastSent returns the last index up to which the log of a follower is equal to ours after
// it has accepted req. After that index, it may have entries of an earlier leader. Raft's
// follower would count them as committed if the commit index were higher, although section
// 5.3 of the Raft paper limits it to the last new entry.
func lastSent(req *raft.AppendEntriesRequest) uint64 {
	return req.PrevLogEntry + uint64(len(req.Entries))
}

// waitForPeer waits until a peer has answered a request that was sent after since, or does
// not need entries any more. Heartbeats are sent at least once a second.
//
// After each failed request, Raft waits longer before the next one, up to ten seconds, even
// if the peer is back. So a failure is reported only when the next request can succeed.
func (g *guardedTransport) waitForPeer(id raft.ServerID, term uint64, since time.Duration) {
	for g.isFollower(id) && !g.hasAnswered(id, term, since) {
		time.Sleep(50 * time.Millisecond)
	}
}

// hasAnswered reports whether a peer has answered a request that was sent after since, or
// the term is over.
func (g *guardedTransport) hasAnswered(id raft.ServerID, term uint64, since time.Duration) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.term > term || g.term == term && g.sent[id] > since
}

var errLaterTerm = errors.New("not sent: data is from a later term in which this member is not the leader")

// InstallSnapshot implements raft.Transport. A snapshot is read from the current state. If
// another leader was elected meanwhile, the state may have a later term than the request.
// The receiver would then have a state with a later term than its log, and could not start
// again.
func (g *guardedTransport) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	if req.LastLogTerm > req.Term {
		return errLaterTerm
	}
	return g.Transport.InstallSnapshot(id, to, req, resp, data)
}

// SetHeartbeatHandler implements raft.Transport. It does nothing, so that heartbeats are
// handled by the main loop.
func (g *guardedTransport) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntriesPipeline implements raft.Transport. Its error makes Raft use AppendEntries.
func (g *guardedTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// RequestPreVote implements raft.WithPreVote. It ignores the pre-vote of a member that would
// refuse the real vote.
func (g *guardedTransport) RequestPreVote(
	id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	err := g.Transport.RequestPreVote(id, to, req, resp)
	if resp.Granted && g.abstains != nil && g.abstains(memberOf(id)) {
		resp.Granted = false // otherwise this member would begin a term that it cannot win
	}
	return err
}

// noteAnswer records that a peer has answered in term to a request sent at sent.
func (g *guardedTransport) noteAnswer(term uint64, id raft.ServerID, sent time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if term < g.term {
		return
	}
	if term > g.term {
		g.term = term
		clear(g.sent)
	}
	if last, ok := g.sent[id]; !ok || sent > last {
		g.sent[id] = sent
		close(g.moved)
		g.moved = make(chan struct{})
	}
}

// isConfirmed reports whether a majority of the voters has answered in term to requests
// that were sent at since or later. If self is a voter, it counts. The channel is closed
// when that may have changed.
func (g *guardedTransport) isConfirmed(
	term uint64, since time.Duration, self mail.MemberID, voters []mail.MemberID,
) (confirmed bool, changed <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	n := 0
	for _, id := range voters {
		sent, ok := g.sent[raft.ServerID(id.String())]
		answered := g.term == term && ok && sent >= since
		if id == self || answered {
			n++
		}
	}
	return n > len(voters)/2, g.moved
}
