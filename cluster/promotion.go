package cluster

import (
	"slices"

	"github.com/hashicorp/raft"
)

// allowPromoted returns the RPC command to give to Raft, so that we can vote for
// a member whose promotion hasn't reached us yet.
//
// hashicorp/raft won't vote for a candidate that config lists as a non-voter. But
// if the leader fails right after promoting a third voter, only that one may have
// the entry. It can't get the other survivor's vote, and won't vote for a shorter
// log itself, so nobody is ever elected.
//
// We never demote a member, so a candidate that we know as a non-voter has been
// promoted. Raft only uses a request's ID for this check, and records the vote by
// address, so we substitute a voter's ID.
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
	isCandidate := func(s raft.Server) bool { return s.ID == raft.ServerID(id) && s.Suffrage == raft.Nonvoter }
	voter := slices.IndexFunc(config.Servers, func(s raft.Server) bool { return s.Suffrage == raft.Voter })
	if voter < 0 || !slices.ContainsFunc(config.Servers, isCandidate) {
		return id
	}
	return []byte(config.Servers[voter].ID)
}
