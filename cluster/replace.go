package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// Raft only replaces a leader after several seconds without a heartbeat. That's
// slow after a crash, and doesn't help at all if the leader keeps sending
// heartbeats but can't do any work, for example because of a firewall or a slow
// disk.
//
// Each follower therefore probes the leader. If the probes fail, the follower
// "complains" and polls the other voters. It starts an election only if a
// majority are complaining. The poll takes the place of Raft's pre-vote, the
// trial election that a candidate normally has to win first. A false complaint
// can cause an unnecessary election, but nothing worse. See "Replacing a
// leader" in cluster/DESIGN.md.

const (
	// maxSilence is how long the leader can go without contacting us before it
	// counts as silent. Raft sends at least one heartbeat and one other request
	// in this time.
	maxSilence          = 400 * time.Millisecond
	silentProbeInterval = 200 * time.Millisecond // time between probes while the leader is silent
	probeInterval       = time.Second            // time between probes otherwise
	probeLateAfter      = time.Second            // slower responses are late; extended if we're slow too
	leaderGracePeriod   = 10 * time.Second       // how long we tolerate late or failed probes
	pollTimeout         = time.Second            // for polling the other voters
)

var (
	// probeMethod returns once the leader has applied the given log index.
	probeMethod = link.Method[uint64, link.None]{Kind: 0x30}
	// pollMethod asks a voter whether it's complaining about the given term's leader.
	pollMethod = link.Method[uint64, pollResponse]{Kind: 0x31}
)

// pollResponse is a voter's response to pollMethod.
type pollResponse struct {
	Complains bool   `json:"complains"`
	LastIndex uint64 `json:"last_index"`
}

// leaderBan temporarily keeps a stalled leader from being reelected. While it
// lasts, this member rejects that leader's pre-votes.
type leaderBan struct {
	leader mail.MemberID
	until  time.Duration // expiry, in boot time
}

// replaceFailedLeaders runs monitorLeader for each leader that this member
// follows, until the node stops.
func (n *Node) replaceFailedLeaders() {
	for n.ctx.Err() == nil {
		e := n.epoch.Load()
		if e.leader != noMember && e.leader != n.cfg.ID {
			n.monitorLeader(e)
		}
		<-e.ctx.Done()
	}
}

// monitorLeader probes e.leader until the leader changes, and starts an
// election if a majority of the voters complain about it. The wait in
// probeLeader paces the loop. This member complains in two cases:
//
//   - The leader has crashed: it's silent, and we can't connect to it.
//   - The leader has stalled: we've spent leaderGracePeriod longer on failed or
//     late probes than on good ones.
func (n *Node) monitorLeader(e *epoch) {
	var penalty time.Duration // time spent on bad probes minus good ones; capped so that a recovered leader is soon forgiven
	majorityPolls := 0        // consecutive polls in which a majority complained
	for e.ctx.Err() == nil {
		began := n.SinceBoot()
		err := n.probeLeader(e)
		took := min(n.SinceBoot()-began, leaderGracePeriod/2) // don't blame the leader if our own process was paused
		if err == nil {
			took = -took
		}
		penalty = clamp(penalty+took, 0, 2*leaderGracePeriod)

		stalled := err != nil && penalty >= leaderGracePeriod
		crashed := errors.Is(err, link.ErrUnreachable) && n.isLeaderSilent()
		e.complains.Store(stalled || crashed)
		if stalled {
			n.bannedLeader.Store(&leaderBan{leader: e.leader, until: n.SinceBoot() + leaderGracePeriod})
		}

		term := n.raft.CurrentTerm()
		rank, hasMajority := n.pollVoters(e, term)
		if !hasMajority {
			majorityPolls = 0
			continue
		}
		// Let better candidates go first, to avoid a split vote. We wait two
		// more polls for each voter that ranks ahead of us, and only campaign
		// if its election hasn't ended the epoch by then.
		if majorityPolls++; majorityPolls > 2*rank {
			n.log.Warn("leader is not serving a majority of voters, starting an election", "leader", e.leader, "error", err)
			n.campaign(e, term)
			majorityPolls = 0
		}
	}
}

var errLate = errors.New("the leader is lagging far behind this member in writing or applying entries")

func (n *Node) isLeaderSilent() bool { return n.untilSilent() <= 0 }

// untilSilent returns how much longer the leader can go without contacting us
// before we consider it silent.
func (n *Node) untilSilent() time.Duration { return maxSilence - time.Since(n.raft.LastContact()) }

// probeLeader waits until the next probe is due, then checks that the leader
// promptly commits and applies every entry on this member's disk. It returns
// errLate if the leader responds too slowly. The time allowed grows with our
// own delays, so that the leader isn't blamed when every disk is slow or every
// CPU is busy.
func (n *Node) probeLeader(e *epoch) error {
	plannedWake := n.SinceBoot()
	latestWake := plannedWake + probeInterval
	// Sleep in steps so that we can probe early if the leader goes silent.
	// plannedWake advances to when each step should end.
	delay := silentProbeInterval
	for delay > 0 && await.Sleep(e.ctx, delay) {
		plannedWake += delay
		delay = min(n.untilSilent(), latestWake-plannedWake)
	}
	// Measure our own slowness: how late we are after waking up and applying
	// the committed entries, plus the duration of our last disk write.
	lastOnDisk := n.raft.LastIndex()
	if err := n.waitForCommitted(e.ctx); err != nil {
		return err
	}
	sent := n.SinceBoot()
	ownDelay := max(sent-plannedWake, 0) + time.Duration(n.raftLog.lastWriteDuration.Load())
	limit := probeLateAfter + 4*ownDelay

	// A response that takes longer than limit is late, but we keep waiting for
	// a while before the probe fails outright.
	ctx, cancel := context.WithTimeout(e.ctx, 4*limit)
	defer cancel()
	_, err := probeMethod.Call(ctx, n.cfg.Link, e.addr, lastOnDisk)
	if err == nil && n.SinceBoot()-sent > limit {
		return errLate
	}
	return err
}

// waitForCommitted waits until the local state has reached the commit index,
// unless that's a new leader's no-op entry. The no-op never reaches the state
// machine, and nothing will follow it if the leader has stalled.
func (n *Node) waitForCommitted(ctx context.Context) error {
	index := n.raft.CommitIndex()
	if applied, _ := n.cfg.Machine.Applied(); applied >= index {
		return nil
	}

	var entry raft.Log
	if n.raftLog.GetLog(index, &entry) == nil && entry.Type == raft.LogNoop {
		return nil
	}
	_, err := n.waitApplied(ctx, index)
	return err
}

func (n *Node) handleProbe(ctx context.Context, _ pki.Identity, index uint64) (link.None, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // the follower will have timed out by then
	defer cancel()
	_, err := n.waitApplied(ctx, index)
	return link.None{}, err
}

// complaintStatus reports whether this member is complaining about the leader
// of term. A member never complains unless it could vote for itself in the next
// term. It can't if, for example, its disk was rolled back.
func (n *Node) complaintStatus(term uint64) pollResponse {
	if !n.epoch.Load().complains.Load() || n.raft.CurrentTerm() != term {
		return pollResponse{}
	}
	mayVote := n.cfg.MayVote == nil || n.cfg.MayVote(term+1, n.transport.LocalAddr()) == nil
	isVoter := slices.Contains(n.Voters(), n.cfg.ID)
	return pollResponse{Complains: mayVote && isVoter, LastIndex: n.raft.LastIndex()}
}

// pollVoters reports whether a majority of the voters, including this member,
// are complaining about the leader. rank is the number of them that would make
// better candidates, because they have a longer log, or an equally long log and
// a lower ID.
func (n *Node) pollVoters(e *epoch, term uint64) (rank int, hasMajority bool) {
	if !n.complaintStatus(term).Complains {
		return 0, false
	}
	others := map[mail.MemberID]string{}
	for _, s := range n.Configuration().Servers {
		id := memberOf(s.ID)
		if s.Suffrage == raft.Voter && id != n.cfg.ID && id != e.leader {
			others[id] = string(s.Address)
		}
	}
	ctx, cancel := context.WithTimeout(e.ctx, pollTimeout)
	defer cancel()
	responses, _ := pollMethod.CallAll(ctx, n.cfg.Link, others, term)

	complaints, last := 1, n.raft.LastIndex()
	for id, resp := range responses {
		if !resp.Complains {
			continue
		}
		complaints++
		if resp.LastIndex > last || resp.LastIndex == last && id < n.cfg.ID {
			rank++
		}
	}
	return rank, complaints > len(n.Voters())/2
}

// campaign starts an election immediately, unless term is already over. Raft
// has no API for this, so we send ourselves the TimeoutNow request that a
// leader uses to transfer leadership.
func (n *Node) campaign(e *epoch, term uint64) {
	if n.raft.CurrentTerm() != term || e.ctx.Err() != nil {
		return
	}
	// If we win, don't hand leadership back to the stalled leader for a while,
	// even if we'd normally give it up because we're being drained.
	if n.isBannedLeader(e.leader) {
		n.mu.Lock()
		n.transferBackoffs[e.leader] = transferBackoff{until: n.SinceBoot() + maxTransferBackoff}
		n.mu.Unlock()
	}
	request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	select {
	case n.transport.requests <- raft.RPC{Command: request, RespChan: make(chan raft.RPCResponse, 1)}:
	case <-e.ctx.Done():
	}
}

func (n *Node) isBannedLeader(id mail.MemberID) bool {
	ban := n.bannedLeader.Load()
	return ban != nil && ban.leader == id && n.SinceBoot() < ban.until
}

// relayRPCs passes RPCs from the network (n.cfg.Transport) to the channel that
// Raft reads (n.transport.requests) until Raft stops. It rejects pre-votes for
// a leader that we've banned for stalling, which could otherwise be reelected
// if the first election fails. Other vote requests go through allowPromoted.
func (n *Node) relayRPCs() {
	for {
		var rpc raft.RPC
		select {
		case rpc = <-n.cfg.Transport.Consumer():
		case <-n.raftCtx.Done():
			return
		}
		request, isPreVote := rpc.Command.(*raft.RequestPreVoteRequest)
		if isPreVote && n.isBannedLeader(memberOf(raft.ServerID(request.ID))) {
			// The zero response denies the pre-vote.
			rpc.Respond(&raft.RequestPreVoteResponse{}, nil)
			continue
		}

		rpc.Command = allowPromoted(rpc.Command, n.Configuration())
		select {
		case n.transport.requests <- rpc:
		case <-n.raftCtx.Done():
			return
		}
	}
}
