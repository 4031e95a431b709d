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

// This file adds members to the Raft configuration and removes them without
// losing mail. Message content isn't stored in the log, so Raft alone doesn't
// guarantee that the remaining members have it. A new member therefore becomes
// a voter only once it has the undelivered mail of its shard, and a member
// leaves only once the others have everything it stores.
//
// A graceful removal sets these fields of tables.Member, in order:
//
//   - Leaving: an administrator has requested the removal. Draining is set too,
//     so the member's messages are being moved to others.
//   - DrainedAt: the messages have been moved, so it can be dropped from Raft.
//   - RetiredAt: it's no longer a member. A forced removal goes straight to
//     this step, as does a leaving member that goes down, once the others have
//     its mail. In those cases, it's dropped from Raft afterward.

const (
	rejectedChangeDelay = 30 * time.Second // after the state machine rejects a membership change
	failedChangeDelay   = 5 * time.Second  // after a membership change fails in Raft
)

// departure identifies one attempt to remove a member that is drained or down.
// If the drain is restarted or the member comes back up, that's a new
// departure, since the member may have stored more mail in between.
type departure struct {
	member  mail.MemberID
	drained mail.Time
	since   mail.Time // when the member last went down or came up
}

// reconcileVoters brings the Raft configuration one step closer to the member
// list in the replicated state. New members are added as non-voters and
// promoted once they've caught up, and removed members are dropped. It makes
// one change at a time, and only after the previous change has been applied
// locally. Each change carries the log index of the last applied configuration
// (ConfigIndex), so that Raft refuses it if the configuration has changed
// since.
func (d *duties) reconcileVoters(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, proposalTimeout)
	defer cancel()

	v := d.state.View()
	b, _ := v.Boundary()
	v.Close()
	config := d.node.Configuration() // read after the state, so it's at least as recent
	switch {
	case b.ConfigIndex == 0:
		return nil // no configuration has been applied yet
	case !slices.Equal(config.Servers, raft.DecodeConfiguration(b.Config).Servers):
		return nil // the previous change hasn't been applied yet
	case d.node.SinceBoot() < d.nextMembershipChange:
		return nil
	}

	servers := map[raft.ServerID]raft.Server{}
	for _, s := range config.Servers {
		servers[s.ID] = s
	}
	members := d.members()

	// Handle removals first, so that a replaced member leaves before its
	// replacement joins.
	for _, m := range members {
		if _, ok := servers[raft.ServerID(m.ID.String())]; ok && mustLeave(m) && d.canLeave(m) {
			return d.removeServer(ctx, b, m)
		}
	}

	for _, m := range members {
		s, configured := servers[raft.ServerID(m.ID.String())]
		changed, err := d.reconcileMember(ctx, b, m, s, configured)
		if err != nil && ctx.Err() == nil && !errors.Is(err, cluster.ErrNotLeader) {
			// Move on to the other members, then pause all membership changes,
			// so that repeated failures don't hold up the leader's other tasks.
			d.nextMembershipChange = d.node.SinceBoot() + failedChangeDelay
			d.log.Warn("cannot change Raft membership, will retry", "member", m.Name, "address", m.Addr, "error", err)
			continue
		}
		if changed || err != nil {
			return err
		}
	}
	return nil
}

// mustLeave reports whether a member should be dropped from the Raft configuration.
func mustLeave(m tables.Member) bool {
	return m.IsRetired() || m.Leaving && m.DrainedAt != 0
}

// reconcileMember makes the next membership change that m needs, and reports
// whether it attempted one. If configured is true, s is m's entry in the Raft
// configuration.
func (d *duties) reconcileMember(
	ctx context.Context, b tables.Boundary, m tables.Member, s raft.Server, configured bool,
) (changed bool, err error) {
	hasLeftRaft := !configured && m.DrainedAt != 0
	isTakenOver := !m.Up && m.Phase == tables.PhaseDone // Phase tracks the takeover of a down member's messages
	switch {
	// Finish the removal. With SkipDrain, MemberRemove sets RetiredAt instead
	// of starting a drain.
	case m.Leaving && (hasLeftRaft || isTakenOver && d.canLeave(m)):
		err = d.proposeChange(ctx, command.KindMemberRemove, command.MemberRemove{Member: m.ID, SkipDrain: true, Finishes: true})
	// It's waiting for reconcileVoters to drop it from Raft, or has been
	// dropped, so don't add or promote it.
	case mustLeave(m):
		return false, nil
	case !configured:
		if err = d.node.AddNonvoter(ctx, m.ID, m.Contact(), b.ConfigIndex); err == nil {
			d.log.Info("member joined as a non-voter", "member", m.Name)
		}
	case s.Suffrage == raft.Nonvoter && !m.Leaving && d.canPromote(m.ID) && d.hasQuorum(append(d.node.Voters(), m.ID)):
		if err = d.node.AddVoter(ctx, m.ID, m.Contact(), b.ConfigIndex); err == nil {
			d.log.Info("member promoted to voter", "member", m.Name)
		}
	case string(s.Address) != m.Contact():
		// Adding an existing server again updates its address, which Raft
		// stores in Contact's ID@ADDRESS form.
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

// proposeChange proposes a membership change. If the state machine rejects it,
// further changes are delayed by rejectedChangeDelay.
func (d *duties) proposeChange(ctx context.Context, k command.Kind, body any) error {
	result, err := d.propose(ctx, k, body)
	if err == nil && result.Rejected != nil {
		d.nextMembershipChange = d.node.SinceBoot() + rejectedChangeDelay
		d.log.Warn("membership change rejected, will retry", "reason", result.Rejected.String())
	}
	return err
}

// canPromote reports whether a non-voter has caught up enough to become a
// voter. It must have the content of all undelivered mail, up to a target log
// index. The target is set when this leader first considers the member, and
// stays fixed for the term so that new mail can't keep it out of reach.
// Delivered mail can be copied after the promotion.
func (d *duties) canPromote(id mail.MemberID) bool {
	beat, hasReported := d.node.Heartbeats()[id]
	if !hasReported {
		return false
	}
	if _, ok := d.promotionIndex[id]; !ok {
		// This sum is the leader's applied index when the heartbeat arrived.
		d.promotionIndex[id] = beat.Applied + beat.Lag
	}
	return !beat.Stalled && d.node.SinceBoot()-beat.At <= maxHeartbeatAge && beat.CompleteActive >= d.promotionIndex[id]
}

// canLeave reports whether the cluster can do without a departing member's
// disk and vote.
//
// A non-voter can always leave, because it doesn't count toward the members
// that must store a message. So can a retired member, since it's already locked
// out and waiting wouldn't help. Any other voter must wait until enough of the
// remaining voters have their shard's content, up to the log index at which
// this term first saw the departure. That applies to every shard, not just its
// own, because a voter may also store mail for any shard that's short of
// members.
func (d *duties) canLeave(leaving tables.Member) bool {
	v := d.state.View()
	defer v.Close()
	after := *v.Settings()
	if leaving.IsRetired() || !after.IsVoter(leaving.ID) {
		return true
	}
	key := departure{member: leaving.ID, drained: leaving.DrainedAt, since: leaving.Since}
	if _, ok := d.departureIndex[key]; !ok {
		d.departureIndex[key] = v.Tables.Applied().Index
	}
	// Check the voters as they'd be after the member has left.
	after.Boundary.Voters = slices.DeleteFunc(slices.Clone(after.Boundary.Voters), func(id mail.MemberID) bool { return id == leaving.ID })
	return isMailSafe(&after, &leaving, d.node.Heartbeats(), d.departureIndex[key]) && d.hasQuorum(after.Boundary.Voters)
}

// hasQuorum reports whether the cluster would keep working with these voters.
func (d *duties) hasQuorum(voters []mail.MemberID) bool {
	return d.node.ConfirmQuorum(voters, func(id mail.MemberID) bool {
		return !slices.ContainsFunc(d.members(), func(m tables.Member) bool { return m.ID == id && !m.IsRetired() })
	})
}

// isMailSafe reports whether, in every shard, enough voters have all the
// message content up to the log index. The voters in s must already exclude the
// leaving member.
//
// Normally, "enough" is the number of members that must store a new message
// before it's accepted. If a shard is left with fewer voters than that, an
// administrator has confirmed the removal, and we require all of them.
//
// If the leaving member's shard has no voters left that aren't draining, the
// shard itself is being removed, and its mail has to move to other shards. For
// that shard, we require instead that every member has been emptied, even of
// delivered mail (IsFullyDrained). That includes the leaving member, which may
// have gone down before it was emptied, and any retired ones that are still
// listed.
func isMailSafe(s *tables.Settings, leaving *tables.Member, beats cluster.Heartbeats, index uint64) bool {
	isComplete := func(m tables.Member) bool {
		beat, hasReported := beats[m.ID]
		return hasReported && !beat.Stalled && beat.Complete >= index
	}
	for _, shard := range s.Shards() {
		voters := slices.DeleteFunc(slices.Clone(s.Members), func(m tables.Member) bool {
			return !m.InShard(shard) || !s.IsVoter(m.ID) || m.IsRetired()
		})
		isSafe := tables.Count(voters, isComplete) >= min(s.HoldersNeeded(shard), len(voters))
		if leaving.InShard(shard) && tables.Count(voters, func(m tables.Member) bool { return m.Draining }) == len(voters) {
			isSafe = !slices.ContainsFunc(s.Members, func(m tables.Member) bool { return m.InShard(shard) && !m.IsFullyDrained() })
		}
		if !isSafe {
			return false
		}
	}
	return true
}

// removeServer removes a member from the Raft configuration. It does nothing if
// the member is the leader, since yieldLeadership will hand over to another
// member first.
func (d *duties) removeServer(ctx context.Context, b tables.Boundary, m tables.Member) error {
	// canLeave can take seconds, during which the removal may have been canceled.
	isCanceled := slices.ContainsFunc(d.members(), func(now tables.Member) bool { return now.ID == m.ID && !mustLeave(now) })
	if m.ID == d.node.ID() || isCanceled {
		return nil
	}
	if err := d.node.RemoveServer(ctx, m.ID, b.ConfigIndex); err != nil {
		return err
	}
	d.log.Info("member is no longer a voter", "member", m.Name)
	return nil
}
