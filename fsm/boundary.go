package fsm

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// This file creates the boundary, and copies what only Raft and the leader know into the replicated state: who leads, who votes,
// and how much each member has stored. Commands about messages need these facts, and may read nothing but the state.

// createBoundary applies Found, the first command in the log of a boundary.
func createBoundary(t *tables.Tx, c command.Found) command.Answer {
	if b, ok := t.Boundary(); ok && b.Boundary != "" {
		return command.Refuse(550, "5.5.0", "cluster %s already exists", b.Boundary)
	}
	if c.Boundary == "" || c.First.ID == 0 {
		return command.Refuse(501, "5.5.4", "missing cluster ID or initial member")
	}
	if a := checkTexts(c.First); a.Refused != nil {
		return a
	}
	if a := setParameters(t, command.Configure{Set: c.Set}); a.Refused != nil {
		return a
	}
	b, _ := t.Boundary()
	// setParameters has remembered the old values of two parameters for members that are still delivering under
	// them, and for mail that has expired under them. A new boundary has neither.
	b.PreviousSpan, b.SpanChanged, b.HeldFrom = 0, 0, 0
	b.Boundary, b.Name = c.Boundary, c.Name
	b.CA, b.CAKey = c.CA, c.CAKey
	b.Generation = 1 // grows with each recovery from the loss of a majority
	b.Created = t.Now()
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

// startTerm applies TermStart: it records the new leader.
func startTerm(t *tables.Tx, c command.TermStart) command.Answer {
	b, _ := t.Boundary()
	b.Term, b.Leader = c.Term, c.Leader
	t.PutBoundary(b)
	beginHistory(t, t.At.Index-1, c.Nonce) // Raft's own first entry is not applied
	return command.Answer{}
}

// beginHistory records that the present term begins at the log index begin. The random nonce lets members
// notice later that their logs differ from there on, even if indexes and terms are equal. That happens if
// a clone of the boundary was started separately; see tables.Term.
func beginHistory(t *tables.Tx, begin, nonce uint64) {
	t.PutTerm(tables.Term{Term: t.At.Term, Begin: begin, Nonce: nonce})
}

// recordProgress applies Tick: it records what members have reported about their log, and about their content, which
// they fetch separately. The numbers only grow. A report about an entry that does not exist yet is ignored.
func recordProgress(t *tables.Tx, c command.Tick) command.Answer {
	recordClocks(t, c.Clocks)
	for _, r := range c.Complete {
		m, ok := t.Member(r.Member)
		if !ok || max(r.Index, r.Commit, r.Active) > t.At.Index {
			continue
		}
		was := m.Complete + m.CompleteActive + m.Commit + m.Starts // the sum changes if any of the numbers grows
		m.Commit = max(m.Commit, r.Commit)                         // highest log index that it knows to be committed
		m.Starts = max(m.Starts, r.Starts)                         // how often its data directory was opened
		m.Complete = max(m.Complete, r.Index)                      // it has all content up to this log index
		m.CompleteActive = max(m.CompleteActive, r.Active)         // likewise, for unfinished messages only
		if m.Complete+m.CompleteActive+m.Commit+m.Starts != was {
			t.PutMember(m)
		}
	}
	return command.Answer{}
}

// applyConfiguration records the voters and learners of a Raft configuration.
func applyConfiguration(t *tables.Tx, c raft.Configuration, index uint64, raw []byte) {
	b, _ := t.Boundary()
	b.Config, b.ConfigIndex = slices.Clone(raw), index
	b.Voters, b.Learners = nil, nil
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
