package tables

import (
	"slices"

	"mailraft/internal/mail"
)

// This file determines which members must store a message's content. The rule
// is the same for any cluster size: the members of a shard store the same mail.
// If too few of them can, a member from outside the shard stores the message as
// a stand-in. Message.Holders lists every stand-in, and may list members of the
// shard too.
//
// A message belongs to the shard of the member that accepted it, and never
// moves. A witness is a member without a shard. It votes, but only stores mail
// as a stand-in.

// Shard identifies a group of members that store the same mail. It's zero-based
// so that a single-shard cluster can omit it from every row. Use Number for
// display.
type Shard uint8

// FirstShard is the shard of the member that created the cluster.
const FirstShard Shard = 0

// Cluster size limits. Every member votes, and the leader has to send each log
// entry to all of them.
const (
	MaxMembers = 17 // including the witness
	MaxShards  = 8  // as many two-member shards as fit in MaxMembers
)

// Number returns the shard's number as used in commands, output and JSON, from
// 1 to MaxShards.
func (s Shard) Number() int { return int(s) + 1 }

// ShardFromNumber is the inverse of Shard.Number.
func ShardFromNumber(number int) Shard { return Shard(number - 1) }

// ShardNumber returns the number of the member's shard. For a witness it
// returns zero, which is omitted from JSON.
func (m *Member) ShardNumber() int {
	if m.Witness {
		return 0
	}
	return m.Shard.Number()
}

// InShard reports whether m belongs to shard, and so stores all its mail.
func (m *Member) InShard(shard Shard) bool { return !m.Witness && m.Shard == shard }

// MustStore reports whether m must store msg's content, fetching it if
// necessary. That's the case if msg belongs to m's shard or m is a stand-in for
// it.
func (m *Member) MustStore(msg *Message) bool {
	return m.InShard(msg.Shard) || slices.Contains(msg.Holders, m.ID)
}

// HasContent reports whether m is known to have msg's content. Either m is
// listed in msg.Holders, or it has reported having all its shard's content up
// to the log entry that created msg. Such a report doesn't cover content that
// was marked as lost.
//
// Member.CompleteActive only covers active messages, so it stops counting once
// msg is finished.
func (m *Member) HasContent(msg *Message) bool {
	if slices.Contains(msg.Holders, m.ID) {
		return true
	}
	created := msg.ID.Index()
	hasFetched := m.Complete >= created || msg.Active() && m.CompleteActive >= created
	return m.InShard(msg.Shard) && hasFetched && !msg.ContentLost
}

// IsBackfilling reports whether m may still be missing mail that its shard
// accepted before since, the time when m joined or returned. A member starts
// voting and accepting mail long before it has fetched all the delivered mail.
func (t Tables) IsBackfilling(m *Member, since mail.Time) bool {
	// IDs sort by creation time, so PlacementsBack first yields the newest
	// message created before since. If m has all content up to that message's
	// log index, it has everything older too.
	for id := range t.PlacementsBack(mail.ID{}, mail.NewID(since, 0 /* index */, 0 /* n */)) {
		return m.Complete < id.Index()
	}
	return false
}

// Shards returns the shards that have at least one unretired member, in
// ascending order.
func (s *Settings) Shards() (shards []Shard) {
	for i := range s.Members {
		if m := &s.Members[i]; !m.IsRetired() && !m.Witness {
			shards = append(shards, m.Shard)
		}
	}
	slices.Sort(shards)
	return slices.Compact(shards)
}

// HoldersNeeded returns how many voters must store a message's content before
// it's accepted into shard. This is a majority of the shard's voters, but at
// least two unless the cluster has only one voter.
func (s *Settings) HoldersNeeded(shard Shard) int {
	size := Count(s.Boundary.Voters, func(id mail.MemberID) bool {
		m := s.Member(id)
		return m != nil && m.InShard(shard)
	})
	return max(size/2+1, min(2, len(s.Boundary.Voters)))
}

// HasEnoughHolders reports whether at least HoldersNeeded voters have the
// content, according to has. Stand-ins count the same as members of the shard.
func (s *Settings) HasEnoughHolders(shard Shard, has func(mail.MemberID) bool) bool {
	return Count(s.Boundary.Voters, has) >= s.HoldersNeeded(shard)
}

// Count returns the number of members for which has returns true.
func Count[M any](members []M, has func(M) bool) (n int) {
	for _, m := range members {
		if has(m) {
			n++
		}
	}
	return n
}
