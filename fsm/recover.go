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

// recoverBoundary applies Recover, which continues the cluster from a single
// survivor after the permanent loss of a majority. The preceding log entry has
// already made the survivor the only voter.
//
// It advances the cluster's generation and retires every other member, locking
// them out if they return. The survivor takes over their messages once their
// leases have expired.
func recoverBoundary(t *tables.Tx, c command.Recover) command.Result {
	b, _ := t.Boundary()
	self, ok := t.Member(c.Survivor)
	switch {
	case !ok || self.IsRetired():
		return command.MemberNotFound(c.Survivor)
	case c.Generation != b.Generation+1:
		return command.Reject(550, "5.5.0", "generation %d does not follow %d", c.Generation, b.Generation)
	case !slices.Equal(b.Voters, []mail.MemberID{c.Survivor}):
		return command.Reject(550, "5.5.0", "%s is not the only voter", self.Name)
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

	// The recovery appended two entries to the log, which had ended at
	// c.LastIndex: the voter change and this one. They're in a new Raft term,
	// so record where it starts.
	recordTermStart(t, c.LastIndex+1, c.Nonce)
	if self.Draining { // it was moving its mail to other members, but none are left
		queue.StopDrain(&self)
		t.PutMember(self)
	}
	retireLost(t, c.Survivor, c.By, c.Reason)
	return command.ChangedOne
}

func retireLost(t *tables.Tx, survivor mail.MemberID, by, reason string) {
	for _, m := range slices.Collect(t.Members()) {
		if m.ID != survivor && !m.IsRetired() {
			retireMember(t, m, tables.FormerMember{Cause: tables.CauseLost, By: by, Reason: reason})
		}
	}
}

// Replay applies log entries directly, without Raft, and syncs the result. It's
// used on a stopped member while its cluster is being recovered or restored.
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

// replayEntry applies l as Raft would, unless it has already been applied.
func replayEntry(t *tables.Tx, l *raft.Log) {
	if l.Index > t.At.Index && (l.Type == raft.LogCommand || l.Type == raft.LogConfiguration) {
		t.At.Index, t.At.Term = l.Index, l.Term
		applyLog(t, l)
	}
}
