package fsm

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// The content of each accepted message must be on a majority of the voters. Content is not in the Raft
// log, so Raft does not keep this promise when the voters change. Therefore the leader announces a change
// first. From then on, a new message needs a majority of both the old and the new voters. The leader
// changes Raft's configuration when a majority of the new voters also has all content from before the
// announcement.

// announceVoters applies VotersChange.
func announceVoters(t *tables.Tx, c command.VotersChange) command.Answer {
	b, _ := t.Boundary()
	next := slices.Compact(slices.Sorted(slices.Values(c.Voters)))
	switch {
	case b.NextVotersIndex != 0:
		return command.Refuse(450, "4.3.2", "a change of the voters is under way since entry %d", b.NextVotersIndex)
	case c.ConfigIndex != b.ConfigIndex:
		return command.Refuse(450, "4.3.2",
			"outdated: the voters were changed by entry %d, but this change follows entry %d",
			b.ConfigIndex, c.ConfigIndex)
	case len(next) == 0 || countDifferences(next, b.Voters) != 1:
		return command.Refuse(501, "5.5.4", "voters can only change one at a time")
	}
	for _, id := range next {
		m, ok := t.Member(id)
		isMember := ok && m.Retired == 0
		if !isMember && !slices.Contains(b.Voters, id) {
			return command.Refuse(550, "5.1.0", "there is no member %s to become a voter", id)
		}
	}
	b.NextVoters = next
	b.NextVotersIndex = t.At.Index
	b.NextVotersBase = b.ConfigIndex
	t.PutBoundary(b)
	return command.Answer{Count: 1}
}

// countDifferences returns how many IDs are in only one of the two sets. Neither may have an ID twice.
func countDifferences(a, b []mail.MemberID) int {
	common := tables.Count(a, func(id mail.MemberID) bool { return slices.Contains(b, id) })
	return len(a) + len(b) - 2*common
}

// cancelVoters applies VotersAbort. It must be from the present term, because an
// earlier leader may have appended a configuration that is not committed yet.
func cancelVoters(t *tables.Tx, c command.VotersAbort) command.Answer {
	b, _ := t.Boundary()
	if b.NextVotersIndex == 0 || b.NextVotersIndex != c.ChangeIndex {
		return command.Answer{}
	}
	if c.Term != t.At.Term {
		return command.Refuse(450, "4.3.2", "outdated: decided in term %d, but the current term is %d", c.Term, t.At.Term)
	}
	b.NextVoters, b.NextVotersIndex, b.NextVotersBase = nil, 0, 0
	t.PutBoundary(b)
	return command.Answer{Count: 1}
}
