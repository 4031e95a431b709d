package fsm

import (
	"iter"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// recoverBoundary applies Recover, with which an operator continues with one surviving member after the
// majority was lost for good. The cluster gets the next generation number, which counts such recoveries.
// All other members are retired, so they are shut out if they return. Their messages are taken over when
// their last leases (permissions to deliver) have expired.
func recoverBoundary(t *tables.Tx, c command.Recover) command.Answer {
	b, _ := t.Boundary()
	self, ok := t.Member(c.Survivor)
	switch {
	case !ok || self.Retired != 0:
		return command.NoMember(c.Survivor)
	case c.Generation != b.Generation+1:
		return command.Refuse(550, "5.5.0", "generation %d does not follow %d", c.Generation, b.Generation)
	case !slices.Equal(b.Voters, []mail.MemberID{c.Survivor}):
		return command.Refuse(550, "5.5.0", "%s is not the only voter", self.Name)
	}

	b.Generation = c.Generation
	b.Recovery = &tables.Recovery{
		Generation:   c.Generation,
		At:           t.Now(),
		Index:        t.At.Index,
		CertainIndex: c.CertainIndex,
		Survivor:     c.Survivor,
		By:           c.By,
		Reason:       c.Reason,
		Config:       c.Config,
	}
	t.PutBoundary(b)

	beginHistory(t, c.LastIndex+1, c.Nonce) // from here on, the log may differ from those of the lost members
	if self.Draining {                      // its mail was being moved to other members, but none is left
		queue.StopDrain(&self)
		t.PutMember(self)
	}
	retireLost(t, c.Survivor, c.By, c.Reason)
	return command.Changed
}

// retireLost retires all members except the one with which the boundary continues.
func retireLost(t *tables.Tx, survivor mail.MemberID, by, reason string) {
	for _, m := range slices.Collect(t.Members()) {
		if m.ID != survivor && m.Retired == 0 {
			retireMember(t, m, tables.FormerMember{Cause: tables.CauseLost, By: by, Reason: reason})
		}
	}
}

// Replay applies entries of a log that Raft does not apply, because it belongs to a
// stopped member whose boundary is being recovered or restored.
func (f *FSM) Replay(logs iter.Seq[*raft.Log]) {
	const entriesPerCommit = 1000
	t, n := f.begin(), 0
	for l := range logs {
		replayEntry(t, l)
		n++
		if n%entriesPerCommit == 0 {
			f.commit(t)
			t = f.begin()
		}
	}
	f.commit(t)
	f.Sync()
}

// replayEntry applies an entry as Raft would, unless the state includes it already.
func replayEntry(t *tables.Tx, l *raft.Log) {
	if l.Index > t.At.Index && (l.Type == raft.LogCommand || l.Type == raft.LogConfiguration) {
		t.At.Index, t.At.Term = l.Index, l.Term
		applyLog(t, l)
	}
}
