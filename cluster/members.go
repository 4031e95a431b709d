package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"mailraft/internal/mail"
)

// This file reads and changes Raft's configuration: which members get the log, and which of them
// vote. It only carries out a change. Package cluster/leader decides when a change is safe.

// Bootstrap creates the first configuration of a new boundary, which is one Raft cluster.
func (n *Node) Bootstrap(ctx context.Context, servers []raft.Server) error {
	_, err := awaitFuture(ctx, n, func() raft.Future {
		return n.raft.BootstrapCluster(raft.Configuration{Servers: servers})
	})
	if err != nil {
		return fmt.Errorf("bootstrap raft: %w", err)
	}
	return nil
}

// Configuration returns the latest configuration, which may not be committed yet. Raft does
// not return its index.
func (n *Node) Configuration() raft.Configuration {
	return n.raft.GetConfiguration().Configuration() // never blocks
}

// Voters returns the ids of all voters in the latest configuration.
func (n *Node) Voters() []mail.MemberID {
	return n.selectMembers(func(s raft.Server) bool { return s.Suffrage == raft.Voter })
}

// memberIDs returns the ids of all members in the latest configuration.
func (n *Node) memberIDs() []mail.MemberID {
	return n.selectMembers(func(raft.Server) bool { return true })
}

func (n *Node) selectMembers(wanted func(raft.Server) bool) []mail.MemberID {
	var ids []mail.MemberID
	for _, s := range n.Configuration().Servers {
		if id := memberOf(s.ID); id != noMember && wanted(s) {
			ids = append(ids, id)
		}
	}
	return ids
}

// memberOf returns the member that has an id in Raft, or noMember if the id is empty or invalid.
func memberOf(id raft.ServerID) mail.MemberID {
	member, _ := mail.ParseMemberID(string(id))
	return member
}

// AddNonvoter adds a member that receives the log but has no vote. It works only on the
// leader.
//
// If prev is not zero, the change is made only if the index of the current configuration is
// prev. After an error other than ErrNotLeader, the change may still take effect. This also
// applies to AddVoter and RemoveServer.
func (n *Node) AddNonvoter(ctx context.Context, id mail.MemberID, addr string, prev uint64) error {
	return n.changeConfiguration(ctx, "add non-voter", id, func(server raft.ServerID, wait time.Duration) raft.IndexFuture {
		return n.raft.AddNonvoter(server, raft.ServerAddress(addr), prev, wait)
	})
}

// AddVoter makes a member a voter immediately. Its content and state must be complete
// before.
func (n *Node) AddVoter(ctx context.Context, id mail.MemberID, addr string, prev uint64) error {
	return n.changeConfiguration(ctx, "add voter", id, func(server raft.ServerID, wait time.Duration) raft.IndexFuture {
		return n.raft.AddVoter(server, raft.ServerAddress(addr), prev, wait)
	})
}

// RemoveServer removes a member from the configuration.
func (n *Node) RemoveServer(ctx context.Context, id mail.MemberID, prev uint64) error {
	return n.changeConfiguration(ctx, "remove server", id, func(server raft.ServerID, wait time.Duration) raft.IndexFuture {
		return n.raft.RemoveServer(server, prev, wait)
	})
}

// changeFunc asks Raft to change a server. Raft waits at most wait for the previous change.
type changeFunc func(server raft.ServerID, wait time.Duration) raft.IndexFuture

// changeConfiguration makes a change. what names the change in errors.
func (n *Node) changeConfiguration(ctx context.Context, what string, id mail.MemberID, ask changeFunc) error {
	wait := changeTime
	if end, ok := ctx.Deadline(); ok {
		wait = max(time.Until(end), time.Millisecond) // zero would mean no limit
	}
	_, err := awaitFuture(ctx, n, func() raft.IndexFuture { return ask(raft.ServerID(id.String()), wait) })
	if isNotAppended(err) {
		err = ErrNotLeader
	}
	if err != nil {
		return fmt.Errorf("%s %v: %w", what, id, err)
	}
	return nil
}

// changeTime is how long a change waits for the previous one to be committed, if its
// context has no deadline.
const changeTime = 30 * time.Second
