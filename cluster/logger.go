package cluster

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// RaftLogger wraps l to cut down on noise from hashicorp/raft, which logs
// warnings and errors during routine events such as joins, restarts and
// elections. The wrapper demotes warnings and connection errors to Info, except
// for the warning about losing quorum. It also rate-limits retry messages. Real
// failures remain visible, because the leader logs its own warning when a
// member goes down.
//
// Raft's messages have no codes, so we have to match on their text.
func RaftLogger(l hclog.Logger) hclog.Logger {
	return &raftLogger{Logger: l, repeats: map[string]repeat{}}
}

// repeatInterval is the minimum time between repeats of a retry message about
// the same peer.
const repeatInterval = 10 * time.Minute

type raftLogger struct {
	hclog.Logger

	mu      sync.Mutex
	repeats map[string]repeat // keyed by message and peer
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

// logLimited logs a message. Those in retryMessages are logged at most once per
// repeatInterval for each peer, along with the number of lines suppressed.
func (l *raftLogger) logLimited(level hclog.Level, msg string, args []any) {
	if !slices.Contains(retryMessages, msg) {
		l.Log(level, msg, args...)
		return
	}

	key := msg
	// args holds key-value pairs, and Raft puts the peer first if there is one.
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

// connectionErrors are logged by Raft when a peer is unreachable or has a
// different leader. Any other error indicates a problem with this member.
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
