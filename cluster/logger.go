package cluster

import (
	"slices"

	"github.com/hashicorp/go-hclog"
)

// RaftLogger returns a logger for hashicorp/raft that does not alarm operators without need. Raft
// reports warnings and errors that are normal while members join, restart or change their leader.
// The logger lowers these to the level Info, but keeps the warning about a lost quorum. Nothing is
// hidden by that, because the leader itself warns about members that are down.
//
// Raft gives its messages no codes, so they can be recognized only by their text.
func RaftLogger(l hclog.Logger) hclog.Logger { return raftLogger{l} }

type raftLogger struct{ hclog.Logger }

// Warn implements hclog.Logger.
func (l raftLogger) Warn(msg string, args ...any) {
	if msg == "failed to contact quorum of nodes, stepping down" {
		l.Logger.Warn(msg, args...)
		return
	}
	l.Info(msg, args...)
}

// Error implements hclog.Logger.
func (l raftLogger) Error(msg string, args ...any) {
	if slices.Contains(connectionErrors, msg) {
		l.Info(msg, args...)
		return
	}
	l.Logger.Error(msg, args...)
}

// connectionErrors are the errors that Raft reports if another member cannot be reached, or has
// another leader. All other errors concern this member.
var connectionErrors = []string{
	"failed to appendEntries to",
	"failed to decode incoming command",
	"failed to flush response",
	"failed to heartbeat to",
	"failed to make requestVote RPC",
	"failed to pipeline appendEntries",
	"failed to start pipeline replication to",
	"peer has newer term, stopping replication",
}
