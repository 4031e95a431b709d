package fsm

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// This file creates the cluster and copies facts known only to Raft and the
// leader into the replicated state: the current leader, the voters, and how
// much each member has stored. Message commands depend on these facts, but
// aren't allowed to read anything outside the state.

// createBoundary applies Found, the first command in a cluster's log.
func createBoundary(t *tables.Tx, c command.Found) command.Result {
	if b, ok := t.Boundary(); ok && b.Boundary != "" {
		return command.Reject(550, "5.5.0", "cluster %s already exists", b.Boundary)
	}
	if c.Boundary == "" || c.First.ID == 0 {
		return command.Reject(501, "5.5.4", "missing cluster ID or initial member")
	}
	if res := checkMemberStrings(c.First); res.Rejected != nil {
		return res
	}
	if res := setParameters(t, command.Configure{Set: c.Set}); res.Rejected != nil {
		return res
	}
	b, _ := t.Boundary()
	// setParameters treats the initial values as a change from the defaults,
	// and records the old takeover delay (PreviousSpan, SpanChanged) and how
	// far back the old Safety Net hold time reached (HeldFrom). The defaults
	// never applied to this cluster, so discard that history.
	b.PreviousSpan, b.SpanChanged, b.HeldFrom = 0, 0, 0
	b.Boundary, b.Name = c.Boundary, c.Name
	b.CA, b.CAKey = c.CA, c.CAKey
	b.Generation = 1
	b.Created = t.Now()
	b.AwaitsSettings = c.AwaitsSettings
	b.Format = c.Format
	t.PutBoundary(b)
	t.PutMember(resetFirstMember(c.First, t.Now()))
	openIfEnoughVoters(t)
	return command.Result{}
}

// resetFirstMember returns m initialized as the first member of a new or
// restored cluster. It has just joined without a token, isn't up yet, has no
// mail for others to take over (PhaseDone), and hasn't reported storing any
// message content.
func resetFirstMember(m tables.Member, now mail.Time) tables.Member {
	m.Joined = now
	m.Token = nil
	m.Up, m.Draining, m.Lingering = false, false, false
	m.Phase, m.TakeoverCursor = tables.PhaseDone, nil
	m.Complete, m.CompleteActive = 0, 0
	return m
}

// startTerm applies TermStart, a new leader's first command, and records that leader.
func startTerm(t *tables.Tx, c command.TermStart) command.Result {
	b, _ := t.Boundary()
	b.Term, b.Leader = c.Term, c.Leader
	t.PutBoundary(b)
	recordTermStart(t, t.At.Index-1, c.Nonce) // the previous entry is the no-op with which Raft begins each term
	return command.Result{}
}

// recordTermStart records that the current term starts at log index begin. The
// random nonce lets members detect that their logs diverged at this point even
// if the indexes and terms match, as they can when a clone of the cluster has
// run separately. See tables.Term.
func recordTermStart(t *tables.Tx, begin, nonce uint64) {
	t.PutTerm(tables.Term{Term: t.At.Term, Begin: begin, Nonce: nonce})
}

// applyTick applies Tick, the leader's periodic summary of the members'
// reports. It records each member's progress through the log and through
// message content, which is replicated separately. The counters never decrease.
// Reports that refer to a future log index are ignored.
func applyTick(t *tables.Tx, c command.Tick) command.Result {
	// If the members' clocks have jumped far ahead of the log's time, schedule
	// when the log may follow them.
	trackClockJump(t, c.Clocks)
	for _, r := range c.Complete {
		m, ok := t.Member(r.Member)
		if !ok || max(r.Index, r.Commit, r.Active) > t.At.Index {
			continue
		}
		oldSum := m.Complete + m.CompleteActive + m.Commit + m.Starts // changes if any counter increases
		m.Commit = max(m.Commit, r.Commit)                            // highest index it knows is committed
		m.Starts = max(m.Starts, r.Starts)                            // times its data directory has been opened
		m.Complete = max(m.Complete, r.Index)                         // it has all content up to this index
		m.CompleteActive = max(m.CompleteActive, r.Active)            // the same, for unfinished messages only
		if m.Complete+m.CompleteActive+m.Commit+m.Starts != oldSum {
			t.PutMember(m)
		}
	}
	return command.Result{}
}

// applyConfiguration records the voters and non-voters in a Raft configuration.
// raw is the encoded form of c.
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
	openIfEnoughVoters(t)
	// A retired member keeps its row while anything refers to it, and the old
	// configuration may have held the last reference. DeleteIfRetired ignores
	// all other members.
	for _, m := range slices.Collect(t.Members()) {
		queue.DeleteIfRetired(t, m)
	}
}

// openIfEnoughVoters sets Opened, which lets the cluster start accepting mail,
// once the number of voters reaches the min-voters parameter. This is a
// one-time threshold. From then on, a quorum is enough.
func openIfEnoughVoters(t *tables.Tx) {
	b, _ := t.Boundary()
	if !b.Opened && b.Boundary != "" && len(b.Voters) >= t.Params().MinVoters {
		b.Opened = true
		t.PutBoundary(b)
	}
}
