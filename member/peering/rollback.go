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
// in a file until it can be committed.

// markRollback saves a report that mail accepted after from may have been lost,
// unless one is already pending. It must be called before voting for a new
// leader. g.mu must be held.
func (g *Greeter) markRollback(from mail.Time) {
	if g.missingFrom != 0 {
		return
	}
	if err := g.Identity.SetMark(datadir.MarkMissingFrom, strconv.FormatInt(int64(from), 10)); err != nil {
		g.Fatal(err)
		return
	}
	g.missingFrom = from
}

// readRollback returns the time saved by markRollback, or zero if there isn't one.
func readRollback(id *datadir.Identity) mail.Time {
	text, isSet := id.Mark(datadir.MarkMissingFrom)
	from, err := strconv.ParseInt(text, 10, 64)
	if isSet && err != nil {
		const earliest = 1
		return earliest // corrupt file, so assume that any mail could be missing
	}
	return mail.Time(from)
}

// reportRollback commits the saved report, if any, and removes its file. Run
// retries after a failure.
func (g *Greeter) reportRollback(ctx context.Context) {
	g.mu.Lock()
	from := g.missingFrom
	g.mu.Unlock()
	if from == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	err := g.ReportRollback(ctx, from)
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
