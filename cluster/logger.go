package cluster

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// RaftLogger returns a logger for hashicorp/raft that does not alarm operators without need. Raft
// reports warnings and errors that are normal while members join, restart or change their leader.
// The logger lowers these to the level Info, but keeps the warning about a lost quorum. Nothing is
// hidden by that, because the leader itself warns about members that are down.
//
// Raft gives its messages no codes, so they can be recognized only by their text.
func RaftLogger(l hclog.Logger) hclog.Logger {
	return &raftLogger{Logger: l, repeats: map[string]repeat{}}
}

// repeatInterval is how often a recurring message about one peer is logged.
const repeatInterval = 10 * time.Minute

type raftLogger struct {
	hclog.Logger

	mu      sync.Mutex
	repeats map[string]repeat // by message and peer
}

type repeat struct {
	loggedAt   time.Time
	suppressed int // lines dropped since loggedAt
}

// Warn implements hclog.Logger.
func (l *raftLogger) Warn(msg string, args ...any) {
	if msg == "failed to contact quorum of nodes, stepping down" {
		l.Logger.Warn(msg, args...)
		return
	}
	l.logLimited(hclog.Info, msg, args)
}

// Error implements hclog.Logger.
func (l *raftLogger) Error(msg string, args ...any) {
	if slices.Contains(connectionErrors, msg) {
		l.logLimited(hclog.Info, msg, args)
		return
	}
	l.logLimited(hclog.Error, msg, args)
}

// Info implements hclog.Logger.
func (l *raftLogger) Info(msg string, args ...any) { l.logLimited(hclog.Info, msg, args) }

// logLimited logs each of the retryMessages at most once per repeatInterval and
// peer, with a count of the lines it dropped. Other messages are always logged.
func (l *raftLogger) logLimited(level hclog.Level, msg string, args []any) {
	if !slices.Contains(retryMessages, msg) {
		l.Log(level, msg, args...)
		return
	}

	key := msg
	if len(args) >= 2 && (args[0] == "peer" || args[0] == "server-id") {
		key += fmt.Sprint(args[1])
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	last := l.repeats[key]
	if time.Since(last.loggedAt) < repeatInterval {
		last.suppressed++
		l.repeats[key] = last
		return
	}

	if last.suppressed > 0 {
		args = append(slices.Clip(args), "suppressed", last.suppressed)
	}
	l.repeats[key] = repeat{loggedAt: time.Now()}
	l.Log(level, msg, args...)
}

// retryMessages are logged by the leader on every attempt to reach a dead member.
var retryMessages = []string{
	"failed to appendEntries to",
	"failed to contact",
	"failed to get log",
	"failed to heartbeat to",
	"failed to install snapshot",
	"failed to send snapshot to",
	"installing snapshot on",
	"opening snapshot",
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
