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

// This file adds members to Raft and removes them, without losing mail. The content of a message is not
// in the log, so Raft does not see to it that the remaining members have it. Therefore a new member votes
// only when it has the undelivered mail of its shard, and a member leaves only when other members
// have all that it stores.

const (
	changePause = 30 * time.Second // before another change, if one was refused
	errorPause  = 5 * time.Second  // before another change, if Raft reported an error
)

// departure identifies the removal of a member that is drained or down. If its drain begins anew, or it comes
// back in between, that is another departure.
type departure struct {
	member  mail.MemberID
	drained mail.Time
	since   mail.Time // of the last change of Up
}

// reconcileVoters changes Raft's configuration step by step until it agrees with
// the members in the state. A new member becomes a non-voter, then a voter when
// it has caught up. A removed member leaves the configuration. Only one change
// is made at a time, after the one before was applied here.
func (d *duties) reconcileVoters(ctx context.Context) error {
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
	case d.node.Boot() < d.pauseUntil:
		return nil
	}

	servers := map[raft.ServerID]raft.Server{}
	for _, s := range config.Servers {
		servers[s.ID] = s
	}
	members := d.members()

	// Removals come first, so that a replaced member leaves before its successor joins.
	for _, m := range members {
		if _, ok := servers[raft.ServerID(m.ID.String())]; ok && mustLeave(m) && d.canLeave(m) {
			return d.removeServer(ctx, b, m)
		}
	}

	for _, m := range members {
		s, configured := servers[raft.ServerID(m.ID.String())]
		changed, err := d.reconcileMember(ctx, b, m, s, configured)
		if err != nil && ctx.Err() == nil && !errors.Is(err, cluster.ErrNotLeader) {
			// Other members and duties continue.
			d.pauseUntil = d.node.Boot() + errorPause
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
func (d *duties) reconcileMember(
	ctx context.Context, b tables.Boundary, m tables.Member, s raft.Server, configured bool,
) (changed bool, err error) {
	hasLeftRaft := !configured && m.Drained != 0
	isTakenOver := !m.Up && m.Phase == tables.PhaseDone // other members deliver its messages, but its disk may return
	switch {
	case m.Leaving && (hasLeftRaft || isTakenOver && d.canLeave(m)):
		err = d.proposeChange(ctx, command.KindMemberRemove, command.MemberRemove{Member: m.ID, Now: true})
	case mustLeave(m):
		return false, nil
	case !configured:
		if err = d.node.AddNonvoter(ctx, m.ID, m.Contact(), b.ConfigIndex); err == nil {
			d.log.Info("member joined as a non-voter", "member", m.Name)
		}
	case s.Suffrage == raft.Nonvoter && !m.Leaving && d.canVote(m.ID):
		if err = d.node.AddVoter(ctx, m.ID, m.Contact(), b.ConfigIndex); err == nil {
			d.log.Info("member promoted to voter", "member", m.Name)
		}
	case string(s.Address) != m.Contact():
		setAddress := d.node.AddVoter
		if s.Suffrage == raft.Nonvoter {
			setAddress = d.node.AddNonvoter
		}
		if err = setAddress(ctx, m.ID, m.Contact(), b.ConfigIndex); err == nil {
			d.log.Info("member has a new address", "member", m.Name, "address", m.Addr)
		}
	default:
		return false, nil
	}
	return true, err
}

// proposeChange proposes a change of the members. If the state machine refuses
// it, no change is tried for a while.
func (d *duties) proposeChange(ctx context.Context, k command.Kind, body any) error {
	a, err := d.propose(ctx, k, body)
	if err == nil && a.Refused != nil {
		d.pauseUntil = d.node.Boot() + changePause
		d.log.Warn("membership change rejected, will retry", "reason", a.Refused.String())
	}
	return err
}

// canVote reports whether a non-voter has caught up enough to vote. It must have the state, and
// the content of all undelivered mail, up to the log index at which this term first saw it. It
// copies the content of delivered mail later, as a voter.
func (d *duties) canVote(id mail.MemberID) bool {
	beat, hasReported := d.node.Heartbeats()[id]
	if !hasReported {
		return false
	}
	if _, ok := d.joinedAt[id]; !ok {
		d.joinedAt[id] = beat.Applied + beat.Lag
	}
	return !beat.Stalled && d.node.Boot()-beat.At <= freshTime && beat.Active >= d.joinedAt[id]
}

// canLeave reports whether the boundary can do without the disk of a member that must leave. A retired member
// is shut out already, so waiting would not help. Any other voter may have stood in for any shard, so each shard
// must have its content without this member, up to the log index at which this term first saw the departure.
func (d *duties) canLeave(leaving tables.Member) bool {
	v := d.state.View()
	defer v.Close()
	after := *v.Settings()
	if leaving.Retired != 0 || !after.Voter(leaving.ID) {
		return true
	}
	key := departure{member: leaving.ID, drained: leaving.Drained, since: leaving.Since}
	if _, ok := d.drainedAt[key]; !ok {
		d.drainedAt[key] = v.Tables.Applied().Index
	}
	after.Boundary.Voters = slices.DeleteFunc(slices.Clone(after.Boundary.Voters), func(id mail.MemberID) bool { return id == leaving.ID })
	return isMailSafe(&after, &leaving, d.node.Heartbeats(), d.drainedAt[key])
}

// isMailSafe reports whether enough voters of each shard have all its content up to a log index. The settings
// have the voters that remain. If a shard keeps fewer voters than new mail needs holders, an operator has consented,
// and all of them must be complete. If all members of the leaving member's shard are being drained, the shard is being
// removed: its members leave together, when it has no more mail. Until then one of them is not drained. That may be
// the leaving member itself if it is down, or a retired member whose messages no other member has taken over.
func isMailSafe(s *tables.Settings, leaving *tables.Member, beats cluster.Heartbeats, index uint64) bool {
	isComplete := func(m tables.Member) bool {
		beat, hasReported := beats[m.ID]
		return hasReported && !beat.Stalled && beat.Complete >= index
	}
	for _, shard := range s.Shards() {
		voters := slices.DeleteFunc(slices.Clone(s.Members), func(m tables.Member) bool {
			return !m.InShard(shard) || !s.Voter(m.ID) || m.Retired != 0
		})
		isSafe := tables.Count(voters, isComplete) >= min(s.HoldersNeeded(shard), len(voters))
		if leaving.InShard(shard) && tables.Count(voters, func(m tables.Member) bool { return m.Draining }) == len(voters) {
			isSafe = !slices.ContainsFunc(s.Members, func(m tables.Member) bool { return m.InShard(shard) && !m.IsEmptied() })
		}
		if !isSafe {
			return false
		}
	}
	return true
}

// removeServer removes a member from Raft's configuration. If the member leads, yield makes another member the
// leader first.
func (d *duties) removeServer(ctx context.Context, b tables.Boundary, m tables.Member) error {
	if m.ID == d.node.ID() {
		return nil
	}
	if err := d.node.RemoveServer(ctx, m.ID, b.ConfigIndex); err != nil {
		return err
	}
	d.log.Info("member is no longer a voter", "member", m.Name)
	return nil
}
