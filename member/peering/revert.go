package peering

import (
	"context"
	"fmt"
	"math/rand/v2"

	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/member/datadir"
)

// When a member's disk is reverted to a snapshot (also called a rollback), the
// mailboxes on the same host usually are too. They're then missing recent mail,
// so the cluster needs to know and fail over to other mailbox servers. The
// member learns of the revert from a peer's greeting, before it has a leader,
// so it saves the report until it can be committed.
//
// A member that discards a corrupt log (see heal.go) also counts as rolled
// back, but doesn't send this report, since the rest of its host is unaffected.

// HasUnreportedRevert reports whether member id, which may be this one, has found
// that its disk was reverted and has yet to commit its report. That needs a
// leader, and by then the other members would already be delivering to the
// outdated mailboxes, so greetings carry the news ahead of the report. For a
// peer, the result can remain true for up to greetingTTL after the commit.
func (g *Greeter) HasUnreportedRevert(id mail.MemberID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if id == g.Identity.ID {
		return g.hasUnreportedRevert
	}
	p := g.peers[id]
	return p.HasUnreportedRevert && p.isRecent() && p.mutuallyAccepted()
}

// saveRevertReport saves the report to disk as two numbers: a random ID, which
// lets the cluster ignore repeated reports, and the time of the snapshot. We
// take that time from the last applied entry, so saveRevertReport must be
// called before any new entries are applied. g.mu must be held.
func (g *Greeter) saveRevertReport() error {
	g.hasUnreportedRevert = true
	v := g.State.View()
	defer v.Close()
	return g.Identity.SetMark(datadir.MarkUnreportedRollback, fmt.Sprint(rand.Uint64(), int64(v.Applied().Time)))
}

// commitRevertReport commits the saved report, if any, using the optional
// g.ReportRevert callback. Run retries after a failure.
func (g *Greeter) commitRevertReport(ctx context.Context) {
	// Don't poll the mark instead. It counts as set whenever it can't be read,
	// for example because we've run out of file descriptors.
	if !g.HasUnreportedRevert(g.Identity.ID) || g.ReportRevert == nil {
		return
	}
	text, _ := g.Identity.Mark(datadir.MarkUnreportedRollback)

	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()

	// Our mailboxes are out of service until the report is committed, so don't
	// let a corrupt mark prevent that. Assume the oldest possible snapshot.
	report := command.Rollback{Member: g.Identity.ID}
	if _, err := fmt.Sscan(text, &report.RevertID, &report.From); err != nil {
		g.Logger.Warn("cannot read when the reverted disk was saved, assuming that any mail may be missing", "mark", text)
		report.RevertID, report.From = 1, 1 // zero would mean unset
	}
	if err := g.ReportRevert(ctx, report); err != nil {
		g.Logger.Debug("cannot report that the disk was reverted, will retry", "error", err)
		return
	}

	g.mu.Lock()
	g.hasUnreportedRevert = false
	g.mu.Unlock()
	if err := g.Identity.ClearMark(datadir.MarkUnreportedRollback); err != nil {
		g.Logger.Warn("cannot record that the revert was reported, will report it again after a restart", "error", err)
	}
}
