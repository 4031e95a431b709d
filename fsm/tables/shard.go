package tables

import (
	"slices"

	"mailraft/internal/mail"
)

// This file decides on which disks the content of a message must be. One rule serves a boundary of any size: the
// members of a shard store the same mail, and if too few of them can, another member stands in. A message belongs to
// the shard of the member that accepted it, and never moves. A witness is a member without a shard. It votes, and
// stores only the mail for which it has stood in.

// Shard identifies the members that store the same mail. It counts from zero, so that a boundary with a single
// shard stores nothing about shards. People see Number.
type Shard uint8

// FirstShard is the shard of the member that has created the boundary.
const FirstShard Shard = 0

// The limits of a boundary. Each member votes, and the leader sends every entry to each.
const (
	MembersMax = 17 // including the witness
	ShardsMax  = 8  // with two members in each, they fill a boundary
)

// Number returns the number of the shard in commands, texts and JSON, from 1 to ShardsMax.
func (s Shard) Number() int { return int(s) + 1 }

// ShardNumbered is the inverse of Shard.Number.
func ShardNumbered(number int) Shard { return Shard(number - 1) }

// ShardNumber returns the number of the member's shard. A witness has none, so JSON omits the zero that it gets.
func (m *Member) ShardNumber() int {
	if m.Witness {
		return 0
	}
	return m.Shard.Number()
}

// InShard reports whether the member stores all mail of a shard.
func (m *Member) InShard(shard Shard) bool { return !m.Witness && m.Shard == shard }

// Keeps reports whether the member must store the content of a message, and must fetch it if it is missing:
// the message belongs to the member's shard, or the member has stood in for it.
func (m *Member) Keeps(msg *Message) bool {
	return m.InShard(msg.Shard) || slices.Contains(msg.Holders, m.ID)
}

// Has reports whether the member has the content of a message. Either the message lists the member in Holders, or
// the member has reported that it has all content of its shard up to the log entry that created the message. Such a
// report does not cover content that was marked as lost. CompleteActive only counts while the message is active,
// because the member need not have fetched the content of a finished message.
func (m *Member) Has(msg *Message) bool {
	if slices.Contains(msg.Holders, m.ID) {
		return true
	}
	created := msg.ID.Index()
	hasFetched := m.Complete >= created || msg.Active() && m.CompleteActive >= created
	return m.InShard(msg.Shard) && hasFetched && !msg.ContentLost
}

// IsFilling reports whether a member may still lack mail of its shard that was accepted before it joined or returned, at
// the given time. It votes and accepts mail long before it has copied the delivered mail.
func (t Tables) IsFilling(m *Member, since mail.Time) bool {
	for id := range t.MessageContentsBack(mail.ID{}, mail.NewID(since, 0, 0)) {
		return m.Complete < id.Index()
	}
	return false
}

// Shards returns the shards that have a member which is not retired, in ascending order.
func (s *Settings) Shards() (shards []Shard) {
	for i := range s.Members {
		if m := &s.Members[i]; m.Retired == 0 && !m.Witness {
			shards = append(shards, m.Shard)
		}
	}
	slices.Sort(shards)
	return slices.Compact(shards)
}

// HoldersNeeded returns how many voters must have stored a content of a shard before its message is accepted:
// as many as a majority of the shard's voters, and at least two unless the boundary has a single voter.
func (s *Settings) HoldersNeeded(shard Shard) int {
	size := Count(s.Boundary.Voters, func(id mail.MemberID) bool {
		m := s.Member(id)
		return m != nil && m.InShard(shard)
	})
	return max(size/2+1, min(2, len(s.Boundary.Voters)))
}

// HasEnoughHolders reports whether enough voters have a content of a shard. A stand-in counts like a member of the shard.
func (s *Settings) HasEnoughHolders(shard Shard, has func(mail.MemberID) bool) bool {
	return Count(s.Boundary.Voters, has) >= s.HoldersNeeded(shard)
}

// Count returns how many members satisfy has.
func Count[M any](members []M, has func(M) bool) (n int) {
	for _, m := range members {
		if has(m) {
			n++
		}
	}
	return n
}
