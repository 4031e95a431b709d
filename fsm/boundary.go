package fsm

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// createBoundary applies Found, the first command in the log of a boundary.
func createBoundary(t *tables.Tx, c command.Found) command.Answer {
	if b, ok := t.Boundary(); ok && b.Boundary != "" {
		return command.Refuse(550, "5.5.0", "the boundary %s already exists", b.Boundary)
	}
	if c.Boundary == "" || c.First.ID == 0 {
		return command.Refuse(501, "5.5.4", "the identity or the first member of the boundary is missing")
	}
	if a := setParameters(t, command.Configure{Set: c.Set}); a.Refused != nil {
		return a
	}
	b, _ := t.Boundary()
	b.PreviousSpan, b.SpanChanged, b.HeldFrom = 0, 0, 0 // before there were members there were no leases and no deliveries
	b.Boundary, b.Name, b.Generation, b.CA, b.CAKey, b.Created = c.Boundary, c.Name, 1, c.CA, c.CAKey, t.Now()
	t.PutBoundary(b)
	t.PutMember(resetFirstMember(c.First, t.Now()))
	openBoundary(t)
	return command.Answer{}
}

// resetFirstMember returns the row for the first member of a boundary: it has just joined, is not up yet,
// and has reported no content.
func resetFirstMember(m tables.Member, now mail.Time) tables.Member {
	m.Joined = now
	m.Token = nil
	m.Up, m.Draining = false, false
	m.Phase, m.TakeoverCursor = tables.PhaseDone, nil
	m.Complete, m.CompleteActive = 0, 0
	return m
}

// startTerm applies TermStart.
func startTerm(t *tables.Tx, c command.TermStart) command.Answer {
	b, _ := t.Boundary()
	b.Term, b.Leader = c.Term, c.Leader
	t.PutBoundary(b)
	beginHistory(t, t.At.Index-1, c.Nonce) // Raft's own first entry is not applied
	return command.Answer{}
}

// beginHistory records that from the log index begin on, the boundary has a history that no
// other boundary with the same members has.
func beginHistory(t *tables.Tx, begin, nonce uint64) {
	t.PutTerm(tables.Term{Term: t.At.Term, Begin: begin, Nonce: nonce})
}

// recordProgress applies Tick: it records what members have reported about their
// content and log. Impossible reports are ignored.
func recordProgress(t *tables.Tx, c command.Tick) command.Answer {
	for _, r := range c.Complete {
		m, ok := t.Member(r.Member)
		if !ok || r.Index > t.At.Index || r.Commit > t.At.Index || r.Active > t.At.Index {
			continue
		}
		was := m.Complete + m.CompleteActive + m.Commit + m.Starts
		m.Complete, m.Commit, m.Starts = max(m.Complete, r.Index), max(m.Commit, r.Commit), max(m.Starts, r.Starts)
		m.CompleteActive = max(m.CompleteActive, r.Active)
		if m.Complete+m.CompleteActive+m.Commit+m.Starts != was {
			t.PutMember(m)
		}
	}
	return command.Answer{}
}

// applyConfiguration records the voters and learners of a Raft configuration.
func applyConfiguration(t *tables.Tx, c raft.Configuration, index uint64, raw []byte) {
	b, _ := t.Boundary()
	b.Config, b.ConfigIndex, b.Voters, b.Learners = slices.Clone(raw), index, nil, nil
	// Any configuration ends the announcement of another set of voters. If this is
	// not the announced one, that one was never appended and never will be.
	b.NextVoters, b.NextVotersIndex, b.NextVotersBase = nil, 0, 0
	for _, s := range c.Servers {
		id, err := mail.ParseMemberID(string(s.ID))
		if err != nil {
			t.Fatal(err)
			return
		}
		if s.Suffrage == raft.Voter {
			b.Voters = append(b.Voters, id)
		} else {
			b.Learners = append(b.Learners, id)
		}
	}
	slices.Sort(b.Voters)
	slices.Sort(b.Learners)
	t.PutBoundary(b)
	openBoundary(t)
	// The new configuration may have been the last reference to a removed member.
	for _, m := range slices.Collect(t.Members()) {
		queue.DeleteRetired(t, m)
	}
}

// openBoundary lets the boundary accept mail as soon as it has min-voters voters.
// After that, a majority of the voters is enough.
func openBoundary(t *tables.Tx) {
	b, _ := t.Boundary()
	if !b.Opened && b.Boundary != "" && len(b.Voters) >= t.Params().MinVoters {
		b.Opened = true
		t.PutBoundary(b)
	}
}
