package cluster

import "github.com/hashicorp/raft"

// Raft only tells followers about a commit when it sends the next entry, or
// after CommitTimeout. In a quiet cluster, that would hold up delivery of a
// message that a follower has just accepted. To avoid the delay, the leader
// sends an empty AppendEntries request as soon as it has applied the entry. See
// "Announcing a commit" in cluster/DESIGN.md for why this is safe.

// announceCommit is called after a follower accepts a non-empty AppendEntries
// request. It returns immediately, and notifies the follower in the background
// once the entries are committed.
func (n *Node) announceCommit(id raft.ServerID, to raft.ServerAddress, accepted *raft.AppendEntriesRequest) {
	l := n.lead.Load()
	last := accepted.Entries[len(accepted.Entries)-1]
	if l == nil || n.raft.LastIndex() > last.Index { // Raft's next request will carry the commit index
		return
	}
	request := *accepted // copy, since Raft reuses the request
	request.Entries = nil
	request.PrevLogEntry, request.PrevLogTerm = last.Index, last.Term
	request.LeaderCommitIndex = last.Index
	n.work.Go(func() {
		if _, err := n.waitApplied(l.ctx, request.PrevLogEntry); err != nil {
			return
		}
		// Check the term after waiting. If it has changed, the entry applied at
		// this index may have come from another leader.
		if n.raft.CurrentTerm() == request.Term && n.raft.LastIndex() == request.PrevLogEntry {
			_ = n.cfg.Transport.AppendEntries(id, to, &request, &raft.AppendEntriesResponse{}) // best effort
		}
	})
}
