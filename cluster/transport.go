package cluster

import (
	"errors"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"mailraft/internal/mail"
)

// guardedTransport wraps Raft's transport for two purposes.
//
// First, it lets the leader prove that it's still the leader before granting a
// delivery lease. For each peer, it records when we sent the latest AppendEntries
// request that the peer responded to in the current term, as a boot time. Raft's
// VerifyLeader isn't strict enough for this: it counts non-voters, and accepts
// responses to heartbeats sent long ago, such as before this process was paused.
//
// Second, it works around problems in hashicorp/raft (the numbers refer to its
// issue tracker) by ensuring that:
//
//   - Heartbeats go through Raft's main loop rather than its fast path (#695).
//   - Requests aren't pipelined, which hangs a follower after a failed append
//     (#612).
//   - A deposed leader doesn't send entries or snapshots from a later term.
//   - A request's commit index never exceeds its last entry.
//   - A follower that has been down receives entries as soon as it's back.
type guardedTransport struct {
	Transport
	requests       chan raft.RPC // incoming RPCs for Raft; see Node.relayRPCs
	clock          Clock
	isFollower     func(raft.ServerID) bool  // reports whether we're the leader and the peer is in our configuration
	limitToWritten func(index uint64) uint64 // caps an index to the entries on the local disk
	// abstains, if non-nil, reports whether a member is withholding its vote,
	// as it does after a disk rollback.
	abstains func(mail.MemberID) bool
	// onAccepted, if non-nil, is called when a follower accepts new entries, so
	// that we can tell it promptly once they're committed
	// (Node.announceCommit).
	onAccepted func(raft.ServerID, raft.ServerAddress, *raft.AppendEntriesRequest)

	mu        sync.Mutex
	term      uint64                          // highest term in which a peer has responded
	lastAcked map[raft.ServerID]time.Duration // per peer, send time of the latest request it responded to in term
	lastHeard map[raft.ServerID]time.Duration // like lastAcked, but for responses in any term
	changed   chan struct{}                   // closed and replaced when lastAcked changes
}

func newGuardedTransport(
	t Transport, clock Clock, isFollower func(raft.ServerID) bool, limitToWritten func(uint64) uint64,
) *guardedTransport {
	return &guardedTransport{
		Transport:      t,
		isFollower:     isFollower,
		requests:       make(chan raft.RPC),
		clock:          clock,
		limitToWritten: limitToWritten,
		lastAcked:      map[raft.ServerID]time.Duration{},
		lastHeard:      map[raft.ServerID]time.Duration{},
		changed:        make(chan struct{}),
	}
}

// Consumer implements raft.Transport.
func (g *guardedTransport) Consumer() <-chan raft.RPC { return g.requests }

// AppendEntries implements raft.Transport. It corrects or rejects inconsistent
// requests. These can occur because Raft reads a request's fields one at a
// time, while a new leader may already be changing our log.
func (g *guardedTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	term, sent := req.Term, g.clock.SinceBoot()
	n := len(req.Entries)
	hasLaterEntry := n > 0 && req.Entries[n-1].Term > term
	if req.PrevLogTerm > term || hasLaterEntry {
		return errLaterTerm
	}
	// Only advertise a commit index that is covered by both the entries the
	// follower will have and our own disk. The leader writes its log in the
	// background, so Raft may count an entry as committed too early (see
	// asyncLog).
	//
	// Heartbeats have no commit index and must be left untouched, because Raft
	// reuses the request while another goroutine may be reading it.
	if req.LeaderCommitIndex > 0 {
		req.LeaderCommitIndex = min(g.limitToWritten(req.LeaderCommitIndex), lastMatchingIndex(req))
	}
	if err := g.Transport.AppendEntries(id, to, req, resp); err != nil {
		if heartbeat := req.PrevLogEntry == 0 && len(req.Entries) == 0; !heartbeat {
			g.waitForPeer(id, sent)
		}
		return err
	}
	g.recordResponse(id, term, resp.Term, sent)
	if resp.Success && n > 0 && g.onAccepted != nil {
		g.onAccepted(id, to, req)
	}
	return nil
}

// lastMatchingIndex returns the index up to which a follower's log is known to
// match ours once it accepts req. Beyond that, it may have entries from an
// earlier leader. Section 5.3 of the Raft paper caps the follower's commit
// index at the last new entry, but hashicorp/raft doesn't, so a higher commit
// index would commit those stale entries.
func lastMatchingIndex(req *raft.AppendEntriesRequest) uint64 {
	return req.PrevLogEntry + uint64(len(req.Entries))
}

// waitForPeer blocks until the peer responds to a request sent after since, or
// is no longer our follower.
//
// AppendEntries calls it before returning an error. Raft would otherwise back
// off for up to ten seconds, and wouldn't cut that wait short when the peer
// returns. Heartbeats must not wait here, because they're how we notice that
// the peer is back. Raft sends them on another goroutine at least once a
// second.
//
// A response in a later term ends the wait too. Raft ignores the term in
// heartbeat responses, so it only learns of it once replication resumes.
func (g *guardedTransport) waitForPeer(id raft.ServerID, since time.Duration) {
	isBack := func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return g.lastHeard[id] > since
	}
	for g.isFollower(id) && !isBack() {
		time.Sleep(50 * time.Millisecond)
	}
}

// hasResponded reports whether the peer has responded in term to a request sent
// after the boot time since. It also returns true once any peer has responded
// in a later term, since we no longer know who responded in this one.
func (g *guardedTransport) hasResponded(id raft.ServerID, term uint64, since time.Duration) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.term > term || g.term == term && g.lastAcked[id] > since
}

var errLaterTerm = errors.New("not sent: data is from a later term in which this member is not the leader")

// InstallSnapshot implements raft.Transport. It rejects a snapshot from a later
// term than the request's, which can happen because snapshots are read from the
// live state and a new leader may have been elected. The receiver would end up
// with a state from a later term than its log, and be unable to restart.
func (g *guardedTransport) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	if req.LastLogTerm > req.Term {
		return errLaterTerm
	}
	return g.Transport.InstallSnapshot(id, to, req, resp, data)
}

// SetHeartbeatHandler implements raft.Transport. It ignores the handler so that
// heartbeats go through Raft's main loop.
func (g *guardedTransport) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntriesPipeline implements raft.Transport. It always fails, which makes
// Raft fall back to AppendEntries.
func (g *guardedTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// RequestPreVote implements raft.WithPreVote. A member that's withholding its
// vote (Config.MayVote) only refuses real votes. We discard its pre-vote, so
// that we don't start an election we can't win.
func (g *guardedTransport) RequestPreVote(
	id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	err := g.Transport.RequestPreVote(id, to, req, resp)
	if resp.Granted && g.abstains != nil && g.abstains(memberOf(id)) {
		resp.Granted = false
	}
	return err
}

// recordResponse records that a peer responded in peerTerm to a request that we
// sent in term, at the given boot time.
func (g *guardedTransport) recordResponse(id raft.ServerID, term, peerTerm uint64, sent time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.lastHeard[id] = max(g.lastHeard[id], sent)

	// A response in our term proves that the peer hasn't voted in a later one,
	// even if it rejected the entries.
	if peerTerm != term || term < g.term {
		return
	}
	if term > g.term {
		g.term = term
		clear(g.lastAcked)
	}
	if last, ok := g.lastAcked[id]; !ok || sent > last {
		g.lastAcked[id] = sent
		close(g.changed)
		g.changed = make(chan struct{})
	}
}

// isConfirmed reports whether a majority of the voters have responded in term
// to requests sent at or after since. self counts toward the majority if it's a
// voter. The returned channel is closed when the result may have changed.
func (g *guardedTransport) isConfirmed(
	term uint64, since time.Duration, self mail.MemberID, voters []mail.MemberID,
) (confirmed bool, changed <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	n := 0
	for _, id := range voters {
		sent, ok := g.lastAcked[raft.ServerID(id.String())]
		responded := g.term == term && ok && sent >= since
		if id == self || responded {
			n++
		}
	}
	return n > len(voters)/2, g.changed
}
