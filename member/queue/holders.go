package queue

import (
	"slices"

	"mailraft/cluster/replica"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Holders decides which members must store a message's content before the
// message is proposed. Content bypasses the Raft log, so it needs its own
// replication rules.
//
// A holder is a member that has the content on disk, including this member.
// There are two rules:
//   - The holders must include as many Raft voters as make a majority of this
//     member's shard, and at least two unless the cluster has only one voter.
//     If too few of the shard's members are available, a member from outside it
//     can serve as a stand-in.
//   - One holder must be eligible to be the shadow server. That means another
//     running member, at a site that the shadow-message-preference parameter
//     allows.
//
// If shadow redundancy is enabled, we try to follow these rules. If
// RejectMessageOnShadowFailure is also set, Params.RequiresShadow is true, and
// the state machine rejects messages that break them.
//
// The methods are callbacks for package replica. MinCount and MeetsShadowRule
// decide whether an upload succeeds, NeedsNoStandIn whether to recruit a
// stand-in, and Preferred whether it's worth waiting a little longer for more
// holders.
type Holders struct {
	self  mail.MemberID
	state Settings
}

// Settings provides the cluster's current members, voters and parameters.
type Settings interface {
	Settings() *tables.Settings
}

// NewHolders returns the replication rules for messages received by the member self.
func NewHolders(self mail.MemberID, s Settings) *Holders { return &Holders{self: self, state: s} }

// Peers returns the other members that content can be replicated to, omitting
// retired ones. It returns nil until this member has applied its own join,
// because until then its state may list members that have since been removed.
func (h *Holders) Peers() []replica.Peer {
	s := h.state.Settings()
	self := s.Member(h.self)
	if self == nil {
		return nil
	}
	ps := make([]replica.Peer, 0, len(s.Members))
	for i := range s.Members {
		if p := &s.Members[i]; p.ID != h.self && !p.IsRetired() {
			ps = append(ps, replica.Peer{ID: p.ID, Name: p.Name, Addr: p.Contact(), Voter: s.IsVoter(p.ID), Rank: rankOf(p, self.Shard)})
		}
	}
	return ps
}

// rankOf returns m's place in the order of preference for storing content: our
// own shard first, then other shards, and finally witnesses.
func rankOf(m *tables.Member, ownShard tables.Shard) replica.Rank {
	switch {
	case m.Witness:
		return replica.Witness
	case m.Shard != ownShard:
		return replica.OtherShard
	}
	return replica.OwnShard
}

// shardOf returns a member's shard. The fallback for an unknown member is
// arbitrary, since a member doesn't accept mail until it has applied its own
// join.
func shardOf(s *tables.Settings, id mail.MemberID) tables.Shard {
	if m := s.Member(id); m != nil {
		return m.Shard
	}
	return tables.FirstShard
}

// MinCount returns the number of voters that must store a message's content
// before it's proposed. This is 1 if the parameters allow mail without a shadow
// server. The argument, the total number of voters, is ignored because the
// result depends on the shard's size.
func (h *Holders) MinCount(int) int {
	s := h.state.Settings()
	if !s.Params.RequiresShadow() {
		return 1
	}
	return s.HoldersNeeded(shardOf(s, h.self))
}

// MeetsShadowRule reports whether one of holders can be the shadow server, or
// the parameters don't require one. If no member at all can be, it returns true
// and leaves the rejection to the state machine. The caller must separately
// check the count against [Holders.MinCount].
func (h *Holders) MeetsShadowRule(holders []mail.MemberID) bool {
	s := h.state.Settings()
	if !s.Params.RequiresShadow() {
		return true
	}
	anyMember := func(*tables.Member) bool { return true }
	return h.hasShadowIfAny(s, holders, anyMember)
}

// NeedsNoStandIn reports whether holders is sufficient without recruiting a
// stand-in. It's always true if shadow redundancy is disabled.
//
// Otherwise it's stricter than MinCount and MeetsShadowRule, because it applies
// both rules even if the parameters don't require them. It also wants a shadow
// server that's in service (up and not draining), since a draining member would
// never be emptied if it kept getting more mail. If no member in service is
// eligible, MeetsShadowRule may still require a draining one.
func (h *Holders) NeedsNoStandIn(holders []mail.MemberID) bool {
	s := h.state.Settings()
	if !s.Params.ShadowRedundancyEnabled {
		return true
	}
	return hasEnoughHolders(s, h.self, holders) && h.MeetsShadowRule(holders) && h.hasShadowIfAny(s, holders, (*tables.Member).InService)
}

// Preferred reports whether holders is ideal: no stand-in is needed, and the
// shadow server can be at another site if the shard has a member there. Uploads
// only wait briefly for this.
func (h *Holders) Preferred(holders []mail.MemberID) bool {
	s := h.state.Settings()
	if !s.Params.ShadowRedundancyEnabled {
		return true
	}
	shard := shardOf(s, h.self)
	atOtherSite := func(m *tables.Member) bool { return m.InService() && m.InShard(shard) && !s.SameSite(m, h.self) }
	return h.NeedsNoStandIn(holders) && h.hasShadowIfAny(s, holders, atOtherSite)
}

// hasEnoughHolders reports whether holders has the number of voters that
// member's shard normally needs, even if MinCount would allow fewer.
func hasEnoughHolders(s *tables.Settings, member mail.MemberID, holders []mail.MemberID) bool {
	return s.HasEnoughHolders(shardOf(s, member), func(id mail.MemberID) bool { return slices.Contains(holders, id) })
}

// hasShadowIfAny reports whether holders includes a member that satisfies
// qualifies and can shadow this member's messages. It also returns true if the
// cluster has no such member, since there would be no point in waiting for one.
func (h *Holders) hasShadowIfAny(s *tables.Settings, holders []mail.MemberID, qualifies func(*tables.Member) bool) bool {
	exists := false
	for i := range s.Members {
		mb := &s.Members[i]
		if !s.CanShadow(mb, h.self) || !qualifies(mb) {
			continue
		}
		if slices.Contains(holders, mb.ID) {
			return true
		}
		exists = true
	}
	return !exists
}
