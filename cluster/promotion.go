package cluster

import (
	"slices"

	"github.com/hashicorp/raft"
)

// allowPromoted returns the RPC command to give to Raft, so that we can vote for
// a member whose promotion hasn't reached us yet.
//
// hashicorp/raft won't vote for a candidate that our configuration lists as a
// non-voter. But if the leader fails right after a promotion, only the new voter
// may have the entry. It won't vote for our shorter log, so if it needs our vote,
// nobody is ever elected.
//
// Granting the vote is safe, since Raft relies on one vote per term, the comparison
// of logs and the candidate's own quorum. It only uses a request's ID to check
// membership, and records the vote by address, so we substitute a voter's ID.
// Unknown IDs are left for Raft to reject, as they may be removed members.
func allowPromoted(command any, config raft.Configuration) any {
	switch request := command.(type) {
	case *raft.RequestPreVoteRequest:
		allowed := *request
		allowed.ID = asVoter(request.ID, config)
		return &allowed
	case *raft.RequestVoteRequest:
		allowed := *request
		allowed.ID = asVoter(request.ID, config)
		return &allowed
	}
	return command
}

// asVoter returns a voter's ID if id is a non-voter's, and id otherwise.
func asVoter(id []byte, config raft.Configuration) []byte {
	isThatNonvoter := func(s raft.Server) bool { return s.ID == raft.ServerID(id) && s.Suffrage == raft.Nonvoter }
	voter := slices.IndexFunc(config.Servers, func(s raft.Server) bool { return s.Suffrage == raft.Voter })
	if voter < 0 || !slices.ContainsFunc(config.Servers, isThatNonvoter) {
		return id
	}
	return []byte(config.Servers[voter].ID)
}
