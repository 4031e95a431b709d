package cluster

import (
	"context"
	"errors"
	"sort"
	"time"

	"github.com/hashicorp/raft"

	"mailraft/internal/await"
)

const (
	logCheckInterval = 10 * time.Second
	compactTimeout   = time.Minute // for taking a snapshot
	minTrailingLogs  = 64          // keeping 0 entries doesn't work (hashicorp/raft #86)
)

// limitLog periodically compacts the Raft log so that it can't fill the disk. Raft
// only limits the number of entries, but their size depends on the mail. If
// Config.EntriesToKeep reports that the log takes up too many bytes, we lower
// Raft's limit and take a snapshot, which makes Raft delete the older entries.
func (n *Node) limitLog() {
	for await.Sleep(n.ctx, logCheckInterval) {
		if err := n.limitLogOnce(n.cfg.EntriesToKeep()); err != nil && n.ctx.Err() == nil {
			n.log.Warn("cannot truncate the raft log, will retry", "error", err)
		}
	}
}

// DeleteEntriesOlderThan takes a snapshot and deletes log entries older than
// age, although it always keeps the last minTrailingLogs. Entries contain mail
// addresses and subjects, so they shouldn't be retained indefinitely.
func (n *Node) DeleteEntriesOlderThan(age time.Duration) error {
	return n.limitLogOnce(countRecent(n.raftLog, n.raft.LastIndex(), age), true /* compact */)
}

// countRecent returns the number of entries, counting back from last, that are
// no older than age. Entries dated more than age in the future are treated as
// old, so that a wrong clock can't prevent compaction forever.
func countRecent(log raft.LogStore, last uint64, age time.Duration) uint64 {
	// Binary search for the newest entry that's too old or has already been deleted.
	return uint64(sort.Search(int(last), func(back int) bool {
		var entry raft.Log
		return log.GetLog(last-uint64(back), &entry) != nil || time.Since(entry.AppendedAt).Abs() > age
	}))
}

// limitLogOnce sets the number of entries that Raft keeps after a snapshot (its
// TrailingLogs). If compact is true, it lowers that limit to entries, but not
// below minTrailingLogs, and takes a snapshot immediately. Otherwise it ignores
// entries and restores the configured limit, so a lowered limit only lasts
// until limitLog's next check.
func (n *Node) limitLogOnce(entries uint64, compact bool) error {
	n.compactMu.Lock()
	defer n.compactMu.Unlock()

	keep := n.cfg.TrailingLogs
	if compact {
		keep = min(keep, max(entries, minTrailingLogs))
	}
	if c := n.raft.ReloadableConfig(); c.TrailingLogs != keep {
		c.TrailingLogs = keep
		if err := n.raft.ReloadConfig(c); err != nil {
			return err
		}
	}

	if !compact {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, compactTimeout)
	defer cancel()
	_, err := awaitFuture(ctx, n, n.raft.Snapshot)
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	return err
}
