package queue

import (
	"slices"

	"mailraft/cluster/replica"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Holders decides which members must have stored the content of a message before the message is proposed.
// The content does not pass through the Raft log, so Raft alone does not protect it. A member that has stored it
// is a holder. Usually a majority of this member's shard must be holders, and at least two members. A member outside
// of the shard may stand in for one of them. One holder must be able to be the shadow server, which takes over if
// this member fails. The state machine applies the same rules, and rejects the message otherwise.
type Holders struct {
	self  mail.MemberID
	state Settings
}

// Settings gives the members, the voters and the parameters of the boundary.
type Settings interface {
	Settings() *tables.Settings
}

// NewHolders returns the rules for messages that the member self receives.
func NewHolders(self mail.MemberID, s Settings) *Holders { return &Holders{self: self, state: s} }

// Peers returns the other members, for content replication. It returns none until this
// member has applied its own joining, because its state may list members that have
// been removed since.
func (h *Holders) Peers() []replica.Peer {
	s := h.state.Settings()
	self := s.Member(h.self)
	if self == nil {
		return nil
	}
	ps := make([]replica.Peer, 0, len(s.Members))
	for i := range s.Members {
		if p := &s.Members[i]; p.ID != h.self && p.Retired == 0 {
			ps = append(ps, replica.Peer{ID: p.ID, Name: p.Name, Addr: p.Contact(), Voter: s.Voter(p.ID), Rank: rankOf(p, self.Shard)})
		}
	}
	return ps
}

func rankOf(m *tables.Member, ownShard tables.Shard) replica.Rank {
	switch {
	case m.Witness:
		return replica.Witness
	case m.Shard != ownShard:
		return replica.OtherShard
	}
	return replica.OwnShard
}

// shardOf returns the shard of a member. A member that has not applied its joining accepts no mail, so any will do.
func shardOf(s *tables.Settings, id mail.MemberID) tables.Shard {
	if m := s.Member(id); m != nil {
		return m.Shard
	}
	return tables.FirstShard
}

// Min returns how many voters must have stored a content before its message is
// proposed. The state machine accepts a message on fewer than its shard needs only if a
// parameter allows it.
func (h *Holders) Min(int) int {
	s := h.state.Settings()
	if !s.Params.RequiresShadow() {
		return 1
	}
	return s.HoldersNeeded(shardOf(s, h.self))
}

// Enough reports whether the state machine accepts a message that the holders have stored,
// if they are as many as Min: one of them must be able to be the shadow server. It returns
// true if the parameters do not require that.
func (h *Holders) Enough(holders []mail.MemberID) bool {
	s := h.state.Settings()
	if !s.Params.RequiresShadow() {
		return true
	}
	anyMember := func(*tables.Member) bool { return true }
	return h.hasShadow(s, holders, anyMember)
}

// Suffice reports whether no further member needs to stand in: the holders are as many as the shard needs, even if
// the parameters allow fewer, and one that is in service can be the shadow server. A drained member would do for
// Enough, but new mail would keep its drain from ending.
func (h *Holders) Suffice(holders []mail.MemberID) bool {
	s := h.state.Settings()
	if !s.Params.ShadowRedundancyEnabled {
		return true
	}
	return hasEnoughHolders(s, h.self, holders) && h.Enough(holders) && h.hasShadow(s, holders, (*tables.Member).InService)
}

// Preferred reports whether the holders of a content are as good as possible: they suffice, and
// the shadow server can be at another site if the shard has a member there. An upload waits for
// this only briefly.
func (h *Holders) Preferred(holders []mail.MemberID) bool {
	s := h.state.Settings()
	if !s.Params.ShadowRedundancyEnabled {
		return true
	}
	shard := shardOf(s, h.self)
	atOtherSite := func(m *tables.Member) bool { return m.InService() && m.InShard(shard) && !s.SameSite(m, h.self) }
	return h.Suffice(holders) && h.hasShadow(s, holders, atOtherSite)
}

// hasEnoughHolders reports whether the holders are as many as the shard of a member needs.
func hasEnoughHolders(s *tables.Settings, member mail.MemberID, holders []mail.MemberID) bool {
	return s.HasEnoughHolders(shardOf(s, member), func(id mail.MemberID) bool { return slices.Contains(holders, id) })
}

// hasShadow reports whether a holder can be the shadow server of this member's
// messages. Only members that qualify count. It also returns true if
// the boundary has no such member, because waiting for one would be useless.
func (h *Holders) hasShadow(s *tables.Settings, holders []mail.MemberID, qualifies func(*tables.Member) bool) bool {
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
