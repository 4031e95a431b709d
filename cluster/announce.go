package cluster

import "github.com/hashicorp/raft"

// Raft only tells followers about a commit when it sends the next entry, or
// after CommitTimeout. In a quiet cluster, that would hold up delivery of a
// message that a follower has just accepted. To avoid the delay, the leader
// sends an empty AppendEntries request as soon as it has applied the entry. See
// "Announcing a commit" in cluster/DESIGN.md for why this is safe.

// announceCommit is called on the leader after the follower id, at address to,
// has accepted a non-empty AppendEntries request. It returns immediately, and
// notifies the follower in the background once the entries are committed.
func (n *Node) announceCommit(id raft.ServerID, to raft.ServerAddress, acceptedReq *raft.AppendEntriesRequest) {
	lead := n.lead.Load()
	last := acceptedReq.Entries[len(acceptedReq.Entries)-1]
	// If there's a newer entry, Raft will send the commit index along with it.
	if lead == nil || n.raft.LastIndex() > last.Index {
		return
	}
	request := *acceptedReq // copy, since Raft reuses the request
	request.Entries = nil
	request.PrevLogEntry, request.PrevLogTerm = last.Index, last.Term
	request.LeaderCommitIndex = last.Index
	n.work.Go(func() {
		if _, err := n.waitApplied(lead.ctx, request.PrevLogEntry); err != nil {
			return
		}
		// Check the term after waiting. If it has changed, the entry applied at
		// this index may have come from another leader. If the log has grown,
		// Raft will announce the commit itself.
		if n.raft.CurrentTerm() == request.Term && n.raft.LastIndex() == request.PrevLogEntry {
			_ = n.cfg.Transport.AppendEntries(id, to, &request, &raft.AppendEntriesResponse{}) // best effort
		}
	})
}
