package leader

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// This file adds members to Raft and removes them, without losing mail. The content of a message
// is not in the log; it is only known to be on a majority of the voters that accepted it. A plain
// Raft change could leave the new voters without a majority that has the content. So voters change
// in two steps. A log entry announces the new voters, and from then on new content must reach a
// majority of the old and of the new voters. When a majority of the new voters has fetched all
// older content too, changeVoters makes the change in Raft.

const (
	// changeTimeout is how long an announced change of voters waits until a
	// majority of the new voters has all content. Meanwhile each new message needs
	// a majority of the old and of the new voters.
	changeTimeout = time.Minute
	changePause   = 30 * time.Second // before another change, if one was refused or aborted
	errorPause    = 5 * time.Second  // before another change, if Raft reported an error
)

// voterChange is the progress of the announced change of voters in this term.
type voterChange struct {
	announced  uint64        // log index of the announcement
	since      time.Duration // boot time when this term first saw it
	proposed   bool          // Raft may have made the change, so it must not be aborted
	pauseUntil time.Duration // boot time
}

// reconcileVoters changes Raft's configuration step by step until it agrees with
// the members in the state. A new member becomes a non-voter, then a voter when
// it has caught up. A removed member leaves the configuration. Only one change
// is made at a time, after the one before was applied here.
func (d *Duties) reconcileVoters(ctx context.Context, term uint64) error {
	ctx, cancel := context.WithTimeout(ctx, proposalTime)
	defer cancel()
	v := d.state.View()
	b, _ := v.Boundary()
	v.Close()
	config := d.node.Configuration() // read after the state, so that it is not older
	switch {
	case b.ConfigIndex == 0:
		return nil // no configuration is applied yet
	case !slices.Equal(config.Servers, raft.DecodeConfiguration(b.Config).Servers):
		return nil // the last change is not applied here yet
	case b.NextVotersIndex != 0:
		return d.changeVoters(ctx, term, b) // a change is announced
	case d.node.Boot() < d.change.pauseUntil:
		return nil
	}
	servers := map[raft.ServerID]raft.Server{}
	for _, s := range config.Servers {
		servers[s.ID] = s
	}
	members := d.members()
	// Removals come first, so that a replaced member leaves before its successor joins.
	for _, m := range members {
		if s, ok := servers[raft.ServerID(m.ID.String())]; ok && mustLeave(m) {
			return d.removeServer(ctx, term, b, m, s)
		}
	}
	for _, m := range members {
		s, configured := servers[raft.ServerID(m.ID.String())]
		changed, err := d.reconcileMember(ctx, term, b, m, s, configured)
		if err != nil && ctx.Err() == nil && !errors.Is(err, cluster.ErrNotLeader) {
			// Other members and duties continue.
			d.change.pauseUntil = d.node.Boot() + errorPause
			d.log.Warn("cannot change Raft membership, will retry", "member", m.Name, "address", m.Addr, "error", err)
			continue
		}
		if changed || err != nil {
			return err
		}
	}
	return nil
}

// mustLeave reports whether a member does not belong into Raft's configuration.
func mustLeave(m tables.Member) bool {
	return m.Retired != 0 || m.Leaving && m.Drained != 0
}

// reconcileMember makes the next change that a member needs. It returns false
// if no change is needed.
func (d *Duties) reconcileMember(
	ctx context.Context, term uint64, b tables.Boundary, m tables.Member, s raft.Server, configured bool,
) (changed bool, err error) {
	hasLeftRaft := !configured && m.Drained != 0
	isTakenOver := !m.Up && m.Phase == tables.PhaseDone // it died, and other members have its messages
	votersWithMember := append(slices.Clone(b.Voters), m.ID)
	switch {
	case m.Leaving && (hasLeftRaft || isTakenOver):
		err = d.proposeChange(ctx, term, command.KindMemberRemove, command.MemberRemove{Member: m.ID, Now: true})
	case mustLeave(m):
		return false, nil
	case !configured:
		if _, err = d.node.AddNonvoter(ctx, m.ID, m.Contact(), b.ConfigIndex); err == nil {
			d.log.Info("member joined as a non-voter", "member", m.Name)
		}
	case s.Suffrage == raft.Nonvoter && !m.Leaving && d.canVote(m.ID, votersWithMember):
		announcement := command.VotersChange{Voters: votersWithMember, ConfigIndex: b.ConfigIndex}
		err = d.proposeChange(ctx, term, command.KindVotersChange, announcement)
	case string(s.Address) != m.Contact():
		setAddress := d.node.AddVoter
		if s.Suffrage == raft.Nonvoter {
			setAddress = d.node.AddNonvoter
		}
		if _, err = setAddress(ctx, m.ID, m.Contact(), b.ConfigIndex); err == nil {
			d.log.Info("member has a new address", "member", m.Name, "address", m.Addr)
		}
	default:
		return false, nil
	}
	return true, err
}

// proposeChange proposes a change of the members. If the state machine refuses
// it, no change is tried for a while.
func (d *Duties) proposeChange(ctx context.Context, term uint64, k command.Kind, body any) error {
	a, err := d.propose(ctx, term, k, body)
	if err == nil && a.Refused != nil {
		d.change.pauseUntil = d.node.Boot() + changePause
		d.log.Warn("change of members refused, will retry", "reason", a.Refused.String())
	}
	return err
}

// canVote reports whether a non-voter has caught up enough to vote. It must have the state, and
// the content of all undelivered mail, up to the log index at which this term first saw it. It
// copies the content of delivered mail later, as a voter. The new voters also need a majority
// with all content, because changeVoters waits for such a majority.
func (d *Duties) canVote(id mail.MemberID, voters []mail.MemberID) bool {
	beats := d.node.Heartbeats()
	i := slices.IndexFunc(beats, func(beat cluster.Heartbeat) bool { return beat.Member == id })
	if i < 0 {
		return false
	}
	beat := beats[i]
	if _, ok := d.joinedAt[id]; !ok {
		d.joinedAt[id] = beat.Applied + beat.Lag
	}
	if beat.Stalled || d.node.Boot()-beat.At > freshTime || beat.Active < d.joinedAt[id] {
		return false
	}
	return majorityComplete(beats, voters, d.joinedAt[id])
}

// majorityComplete reports whether a majority of the voters has all content that
// was accepted up to a log index.
func majorityComplete(beats []cluster.Heartbeat, voters []mail.MemberID, index uint64) bool {
	n := 0
	for _, beat := range beats {
		if slices.Contains(voters, beat.Member) && !beat.Stalled && beat.Complete >= index {
			n++
		}
	}
	return n > len(voters)/2
}

// removeServer takes the next step to remove a member from Raft's configuration.
// If the member leads, yield makes another member the leader first.
func (d *Duties) removeServer(ctx context.Context, term uint64, b tables.Boundary, m tables.Member, s raft.Server) error {
	switch {
	case m.ID == d.node.ID():
		return nil
	case s.Suffrage != raft.Voter:
		_, err := d.node.RemoveServer(ctx, m.ID, b.ConfigIndex)
		return err
	}
	rest := slices.DeleteFunc(slices.Clone(b.Voters), func(id mail.MemberID) bool { return id == m.ID })
	announcement := command.VotersChange{Voters: rest, ConfigIndex: b.ConfigIndex}
	return d.proposeChange(ctx, term, command.KindVotersChange, announcement)
}

// changeVoters carries out the announced change once a majority of the new
// voters has all content that was accepted before the announcement. Content
// accepted later was stored on a majority of both sets.
//
// If that takes too long, the change is aborted. This is safe only here, where
// Raft's latest configuration is the committed one, and only if this term has not
// proposed the change to Raft.
func (d *Duties) changeVoters(ctx context.Context, term uint64, b tables.Boundary) error {
	now := d.node.Boot()
	if d.change.announced != b.NextVotersIndex {
		d.change = voterChange{announced: b.NextVotersIndex, since: now}
	}
	if !majorityComplete(d.node.Heartbeats(), b.NextVoters, b.NextVotersIndex) {
		if d.change.proposed || now-d.change.since < changeTimeout {
			return nil
		}
		d.change.pauseUntil = now + changePause
		d.log.Warn("change of voters aborted: too few of the new voters have all content", "voters", len(b.NextVoters))
		abort := command.VotersAbort{ChangeIndex: b.NextVotersIndex, Term: term}
		_, err := d.propose(ctx, term, command.KindVotersAbort, abort)
		return err
	}
	err := d.proposeVoters(ctx, b)
	if !errors.Is(err, cluster.ErrNotLeader) { // after any other error, the change may still take effect
		d.change.proposed = true
	}
	return err
}

// proposeVoters proposes the announced change to Raft. Raft refuses it if its
// configuration is not the one for which the change was announced.
func (d *Duties) proposeVoters(ctx context.Context, b tables.Boundary) error {
	if id, ok := firstMissing(b.Voters, b.NextVoters); ok {
		if _, err := d.node.RemoveServer(ctx, id, b.NextVotersBase); err != nil {
			return err
		}
		d.log.Info("member is no longer a voter", "member", id)
		return nil
	}
	id, _ := firstMissing(b.NextVoters, b.Voters)
	for _, m := range d.members() {
		if m.ID != id {
			continue
		}
		if _, err := d.node.AddVoter(ctx, m.ID, m.Contact(), b.NextVotersBase); err != nil {
			return err
		}
		d.log.Info("member is a voter", "member", m.Name)
	}
	return nil
}

// firstMissing returns the first member of ids that is not in others. It returns
// false if there is none.
func firstMissing(ids, others []mail.MemberID) (mail.MemberID, bool) {
	for _, id := range ids {
		if !slices.Contains(others, id) {
			return id, true
		}
	}
	return 0, false
}
