package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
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
	t := time.NewTicker(logCheckEvery)
	defer t.Stop()
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-t.C:
		}
		err := n.limitLogOnce(n.cfg.EntriesToKeep())
		if err != nil && n.ctx.Err() == nil {
			n.log.Warn("cannot shorten the raft log, will retry", "error", err)
		}
	}
}

// limitLogOnce sets how many entries Raft keeps after a snapshot. If the log is too large
// (over), it also takes a snapshot now.
func (n *Node) limitLogOnce(entries uint64, over bool) error {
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
