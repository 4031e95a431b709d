package peering

import (
	"context"
	"strconv"

	"mailraft/internal/mail"
	"mailraft/member/datadir"
)

// If a majority of the members are restored from old disk images, mail accepted
// after the newest image may be lost, and the administrator needs to know. The
// members detect this before they have a leader, so each one saves the report
// in a file in its data directory (MarkMissingFrom) until it can be committed.

// savePossibleLoss saves a report that mail accepted after from may have been
// lost, unless one is already pending. It must be called before voting for a
// new leader, so that a crash can't leave the loss unreported. g.mu must be
// held.
func (g *Greeter) savePossibleLoss(from mail.Time) {
	if g.missingFrom != 0 {
		return
	}
	if err := g.Identity.SetMark(datadir.MarkMissingFrom, strconv.FormatInt(int64(from), 10)); err != nil {
		g.Fatal(err)
		return
	}
	g.missingFrom = from
}

// readPossibleLoss returns the time saved by savePossibleLoss, or zero if there
// isn't one.
func readPossibleLoss(id *datadir.Identity) mail.Time {
	text, isSet := id.Mark(datadir.MarkMissingFrom)
	from, err := strconv.ParseInt(text, 10, 64)
	if isSet && err != nil {
		const earliest = 1
		return earliest // corrupt file, so assume that any mail could be missing
	}
	return mail.Time(from)
}

// commitPossibleLoss commits the saved report, if any, to the replicated state
// and removes its file. [Greeter.Run] calls it again after a failure. The
// timeout is short because Run also has to greet the other members.
func (g *Greeter) commitPossibleLoss(ctx context.Context) {
	g.mu.Lock()
	from := g.missingFrom
	g.mu.Unlock()
	if from == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	err := g.ReportMajorityRollback(ctx, from)
	if err == nil {
		err = g.Identity.ClearMark(datadir.MarkMissingFrom)
	}
	if err != nil {
		g.Logger.Debug("cannot report that mail may be missing, will retry", "error", err)
		return
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	g.missingFrom = 0
}
