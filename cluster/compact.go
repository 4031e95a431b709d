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
	logCheckEvery = 10 * time.Second
	compactTime   = time.Minute // limit for taking a snapshot
	trailingLeast = 64          // fewest entries to keep; 0 does not work (hashicorp/raft #86)
)

// limitLog keeps the Raft log from filling the disk. Raft limits the log only by the number of
// entries, but the size of an entry depends on the mail. So when the log has too many bytes,
// limitLog lowers that number and takes a snapshot, after which Raft deletes the older entries.
func (n *Node) limitLog() {
	for await.Sleep(n.ctx, logCheckEvery) {
		if err := n.limitLogOnce(n.cfg.EntriesToKeep()); err != nil && n.ctx.Err() == nil {
			n.log.Warn("cannot truncate the raft log, will retry", "error", err)
		}
	}
}

// DeleteEntriesOlderThan deletes log entries by their age, because they have the addresses and subjects of mail.
func (n *Node) DeleteEntriesOlderThan(age time.Duration) error {
	return n.limitLogOnce(countRecent(n.raftLog, n.raft.LastIndex(), age), true)
}

// countRecent returns how many entries up to the index last are younger than age. An entry from far in the
// future counts as old, so that a wrong clock cannot keep the log for ever.
func countRecent(log raft.LogStore, last uint64, age time.Duration) uint64 {
	return uint64(sort.Search(int(last), func(back int) bool {
		var entry raft.Log
		return log.GetLog(last-uint64(back), &entry) != nil || time.Since(entry.AppendedAt).Abs() > age
	}))
}

// limitLogOnce sets how many entries Raft keeps after a snapshot. If the log is too large
// or its old entries are due for deletion (over), it also takes a snapshot now.
func (n *Node) limitLogOnce(entries uint64, over bool) error {
	n.limiting.Lock()
	defer n.limiting.Unlock()

	keep := n.cfg.TrailingLogs
	if over {
		keep = min(keep, max(entries, trailingLeast))
	}
	if c := n.raft.ReloadableConfig(); c.TrailingLogs != keep {
		c.TrailingLogs = keep
		if err := n.raft.ReloadConfig(c); err != nil {
			return err
		}
	}

	if !over {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, compactTime)
	defer cancel()
	_, err := awaitFuture(ctx, n, n.raft.Snapshot)
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	return err
}
