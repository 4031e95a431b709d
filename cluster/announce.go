package cluster

import "github.com/hashicorp/raft"

// Raft tells a follower that an entry is committed only with the next entry, or after its CommitTimeout. On a quiet
// boundary, a follower would wait that long before it delivers a message that it has accepted. So the leader sends
// Raft's next request early. DESIGN.md explains why that is safe.

// announceCommit is called when a follower has accepted entries. It returns at once, and tells the follower later that
// the entries are committed.
func (n *Node) announceCommit(id raft.ServerID, to raft.ServerAddress, accepted *raft.AppendEntriesRequest) {
	l := n.lead.Load()
	last := accepted.Entries[len(accepted.Entries)-1]
	if l == nil || n.raft.LastIndex() > last.Index { // Raft sends the later entries next, with its commit index
		return
	}
	request := *accepted // a copy, because Raft uses its request again
	request.Entries = nil
	request.PrevLogEntry, request.PrevLogTerm = last.Index, last.Term
	request.LeaderCommitIndex = last.Index
	n.work.Go(func() {
		if _, err := n.waitApplied(l.ctx, request.PrevLogEntry); err != nil {
			return
		}
		// The term must be read after the wait. In a later term, the applied entry may be that of another leader.
		if n.raft.CurrentTerm() == request.Term && n.raft.LastIndex() == request.PrevLogEntry {
			_ = n.cfg.Transport.AppendEntries(id, to, &request, &raft.AppendEntriesResponse{}) // best effort
		}
	})
}
