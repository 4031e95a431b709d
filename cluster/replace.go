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

// Raft replaces a leader only after seconds without a heartbeat. That is slow after a crash, and it never
// happens if the leader sends heartbeats but does no work, for example behind a firewall or with a slow disk.
//
// So each follower probes the leader. If the leader fails it, the follower complains, and asks the other
// voters whether they complain too. It begins an election only if a majority does. See DESIGN.md.

const (
	silenceMax    = 400 * time.Millisecond // Raft sends at least one heartbeat and one other request in this time
	probePause    = 200 * time.Millisecond // between two probes of a silent leader
	probeInterval = time.Second            // unless the leader is silent
	probeLimit    = time.Second            // a later answer is late, unless the follower is slow itself
	patience      = 10 * time.Second       // for a leader that answers late, or not at all
	pollTime      = time.Second            // for the answers of the other voters
)

var (
	// probeMethod is answered when the leader has applied the given index.
	probeMethod = link.Method[uint64, link.None]{Kind: 0x30}
	// pollMethod asks a voter whether it complains about the leader of the given term.
	pollMethod = link.Method[uint64, opinion]{Kind: 0x31}
)

// opinion is the answer of a voter to pollMethod.
type opinion struct {
	Complains bool   `json:"complains"`
	LastIndex uint64 `json:"last_index"`
}

// shunning names a leader that has used up the patience of this member, and must not win its role back at once.
type shunning struct {
	leader mail.MemberID
	until  time.Duration // it ends at this boot time
}

// judgeLeaders judges each leader that this member follows, until the node stops.
func (n *Node) judgeLeaders() {
	for n.ctx.Err() == nil {
		e := n.epoch.Load()
		if e.leader != noMember && e.leader != n.cfg.ID {
			n.judgeLeader(e)
		}
		<-e.ctx.Done()
	}
}

// judgeLeader probes the leader until the epoch ends, and has it replaced if a majority complains.
func (n *Node) judgeLeader(e *epoch) {
	var lost time.Duration // time with late answers, less the time with prompt ones
	agreed := 0            // polls in a row in which a majority has complained
	for e.ctx.Err() == nil {
		began := n.Boot()
		err := n.probeLeader(e)
		took := min(n.Boot()-began, patience/2) // a pause of this process is not the leader's fault
		if err == nil {
			took = -took
		}
		lost = clamp(lost+took, 0, 2*patience)

		limps := err != nil && lost >= patience
		crashed := errors.Is(err, link.ErrUnreachable) && n.isLeaderSilent()
		e.complains.Store(limps || crashed)
		if limps {
			n.shunned.Store(&shunning{leader: e.leader, until: n.Boot() + patience})
		}

		term := n.raft.CurrentTerm()
		rank, hasMajority := n.pollVoters(e, term)
		if !hasMajority {
			agreed = 0
			continue
		}
		// Better candidates go first, so that the votes are not split.
		if agreed++; agreed > 2*rank {
			n.log.Warn("leader is not serving a majority of voters, starting an election", "leader", e.leader, "error", err)
			n.campaign(e, term)
			agreed = 0
		}
	}
}

var errLate = errors.New("the leader is lagging far behind this member in writing or applying entries")

func (n *Node) isLeaderSilent() bool { return n.untilSilent() <= 0 }

// untilSilent returns the time after which the leader counts as silent, unless it sends a request.
func (n *Node) untilSilent() time.Duration { return silenceMax - time.Since(n.raft.LastContact()) }

// probeLeader waits until a probe is due, and returns an error unless the leader promptly applies all entries
// that this member has on disk. The limit grows with the delays of this member, so that the leader
// is not blamed if all disks are slow or all processors are busy.
func (n *Node) probeLeader(e *epoch) error {
	due := n.Boot()
	latest := due + probeInterval
	// The follower sleeps in steps, so that it probes early if the leader falls silent.
	pause := probePause
	for pause > 0 && await.Sleep(e.ctx, pause) {
		due += pause
		pause = min(n.untilSilent(), latest-due)
	}
	index := n.raft.LastIndex()
	if _, err := n.waitApplied(e.ctx, n.raft.CommitIndex()); err != nil {
		return err
	}
	sent := n.Boot()
	ownDelay := max(sent-due, 0) + time.Duration(n.raftLog.writeTime.Load())
	limit := probeLimit + 4*ownDelay

	ctx, cancel := context.WithTimeout(e.ctx, 4*limit)
	defer cancel()
	_, err := probeMethod.Call(ctx, n.cfg.Link, e.addr, index)
	if err == nil && n.Boot()-sent > limit {
		return errLate
	}
	return err
}

func (n *Node) answerProbe(ctx context.Context, _ pki.Identity, index uint64) (link.None, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // the follower has given up by then
	defer cancel()
	_, err := n.waitApplied(ctx, index)
	return link.None{}, err
}

// opinionOf returns what this member thinks of the leader of term. A member that could not vote
// in the next election does not complain.
func (n *Node) opinionOf(term uint64) opinion {
	if !n.epoch.Load().complains.Load() || n.raft.CurrentTerm() != term {
		return opinion{}
	}
	mayVote := n.cfg.MayVote == nil || n.cfg.MayVote(term+1, n.transport.LocalAddr()) == nil
	isVoter := slices.Contains(n.Voters(), n.cfg.ID)
	return opinion{Complains: mayVote && isVoter, LastIndex: n.raft.LastIndex()}
}

// pollVoters reports whether this member and a majority of the voters complain. rank is the number of
// those that are better candidates, because they have a longer log, or the same log and a lower id.
func (n *Node) pollVoters(e *epoch, term uint64) (rank int, hasMajority bool) {
	if !n.opinionOf(term).Complains {
		return 0, false
	}
	others := map[mail.MemberID]string{}
	for _, s := range n.Configuration().Servers {
		id := memberOf(s.ID)
		if s.Suffrage == raft.Voter && id != n.cfg.ID && id != e.leader {
			others[id] = string(s.Address)
		}
	}
	ctx, cancel := context.WithTimeout(e.ctx, pollTime)
	defer cancel()
	opinions, _ := pollMethod.CallAll(ctx, n.cfg.Link, others, term)

	complaints, last := 1, n.raft.LastIndex()
	for id, o := range opinions {
		if !o.Complains {
			continue
		}
		complaints++
		if o.LastIndex > last || o.LastIndex == last && id < n.cfg.ID {
			rank++
		}
	}
	return rank, complaints > len(n.Voters())/2
}

// campaign begins an election at once, unless term has ended. Raft has no function for that, so this member
// sends itself the request with which a leader hands over.
func (n *Node) campaign(e *epoch, term uint64) {
	if n.raft.CurrentTerm() != term || e.ctx.Err() != nil {
		return
	}
	if n.isShunned(e.leader) { // do not hand the role back, for example because this member is drained
		n.mu.Lock()
		n.chosen[e.leader] = succession{until: n.Boot() + successionPauseMax}
		n.mu.Unlock()
	}
	request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	select {
	case n.transport.requests <- raft.RPC{Command: request, RespChan: make(chan raft.RPCResponse, 1)}:
	case <-e.ctx.Done():
	}
}

func (n *Node) isShunned(id mail.MemberID) bool {
	s := n.shunned.Load()
	return s != nil && s.leader == id && n.Boot() < s.until
}

// passRequests passes the requests of other members to Raft until Raft has stopped. It refuses pre-votes
// for a shunned leader, which could otherwise win if the first election fails.
func (n *Node) passRequests() {
	for {
		var rpc raft.RPC
		select {
		case rpc = <-n.cfg.Transport.Consumer():
		case <-n.raftCtx.Done():
			return
		}
		request, isPreVote := rpc.Command.(*raft.RequestPreVoteRequest)
		if isPreVote && n.isShunned(memberOf(raft.ServerID(request.ID))) {
			rpc.Respond(&raft.RequestPreVoteResponse{}, nil)
			continue
		}
		select {
		case n.transport.requests <- rpc:
		case <-n.raftCtx.Done():
			return
		}
	}
}
