package queue

import (
	"slices"

	"mailraft/cluster/replica"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Holders decides which members must have stored the content of a message before the message is proposed.
// The content does not pass through the Raft log, so Raft alone does not protect it. A member that has stored it
// is a holder. Usually a majority must be holders, and one holder must be able to be the shadow server, which
// delivers the message if this member fails. The state machine applies the same rules, and rejects the
// message otherwise.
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
	if s.Member(h.self) == nil {
		return nil
	}
	ps := make([]replica.Peer, 0, len(s.Members))
	for _, p := range s.Members {
		if p.ID != h.self && p.Retired == 0 {
			voter := s.Voter(p.ID)
			ps = append(ps, replica.Peer{ID: p.ID, Name: p.Name, Addr: p.Contact(), Voter: voter})
		}
	}
	return ps
}

// Min returns how many voters must have stored a content before its message is
// proposed. The state machine accepts a message on fewer than a majority only if a
// parameter allows it.
func (h *Holders) Min(voters int) int {
	p := &h.state.Settings().Params
	if !p.ShadowRedundancyEnabled || !p.RejectMessageOnShadowFailure {
		return 1
	}
	return h.state.Settings().CopiesNeeded(h.shard())
}

// Preferred reports whether the holders of a content are as good as
// possible: a majority even if the parameters allow fewer, a member in service that can be the
// shadow server, and one at another site if there is such a member. An upload waits
// for this only briefly.
func (h *Holders) Preferred(holders []mail.MemberID) bool {
	s := h.state.Settings()
	if !s.Params.ShadowRedundancyEnabled {
		return true
	}
	inService := (*tables.Member).InService
	atOtherSite := func(m *tables.Member) bool { return m.InService() && !s.SameSite(m, h.self) }
	return h.hasCopies(s, holders) && h.hasShadow(s, holders, inService) && h.hasShadow(s, holders, atOtherSite)
}

// Enough reports whether the state machine accepts a message that the
// holders have stored. Min has already counted them, and one of them must be able to be the shadow server. It returns
// true if the parameters require neither.
func (h *Holders) Enough(holders []mail.MemberID) bool {
	s := h.state.Settings()
	if p := &s.Params; !p.ShadowRedundancyEnabled || !p.RejectMessageOnShadowFailure {
		return true
	}
	anyMember := func(*tables.Member) bool { return true }
	return h.hasShadow(s, holders, anyMember)
}

// hasCopies reports whether the holders are as many as the shard of this member needs.
func (h *Holders) hasCopies(s *tables.Settings, holders []mail.MemberID) bool {
	return s.HasCopies(h.shard(), func(id mail.MemberID) bool { return slices.Contains(holders, id) })
}

// shard returns the shard of this member.
func (h *Holders) shard() tables.Shard {
	if self := h.state.Settings().Member(h.self); self != nil {
		return self.Shard
	}
	return tables.FirstShard // the member has not applied its joining, and accepts no mail yet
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
