package peering

import (
	"context"
	"fmt"
	"math/rand/v2"

	"mailraft/fsm/command"
	"mailraft/member/datadir"
)

// When a member's disk is reverted to a snapshot, the mailboxes on the same
// host usually are too, so the cluster needs to know. The member finds out
// before it has a leader, so it saves the report in a file until it can be
// committed.
//
// This doesn't apply to a member that heals a corrupt log. It starts out in the
// rolledBack condition, rather than entering it because of a peer's greeting.

// markRevert saves the report to disk. It must be called before any new entries
// are applied, while the state's timestamp is still that of the snapshot.
func (g *Greeter) markRevert() error {
	v := g.State.View()
	defer v.Close()
	return g.Identity.SetMark(datadir.MarkReverted, fmt.Sprint(rand.Uint64(), int64(v.Applied().Time)))
}

// reportRevert commits the saved report, if any. Run retries after a failure.
func (g *Greeter) reportRevert(ctx context.Context) {
	text, isSet := g.Identity.Mark(datadir.MarkReverted)
	if !isSet || g.ReportRevert == nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()

	report := command.Rollback{Member: g.Identity.ID}
	_, err := fmt.Sscan(text, &report.RevertID, &report.From)
	if err == nil {
		err = g.ReportRevert(ctx, report)
	}
	if err == nil {
		err = g.Identity.ClearMark(datadir.MarkReverted)
	}
	if err != nil {
		g.Logger.Debug("cannot report that the disk was reverted, will retry", "error", err)
	}
}
