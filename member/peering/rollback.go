package peering

import (
	"context"
	"strconv"

	"mailraft/internal/mail"
	"mailraft/member/datadir"
)

// If a majority of the members was restored from older disk images (a rollback), mail that was accepted after
// the newest image may be lost, and the operator must learn that. The members notice the rollback before they have a
// leader, so they cannot write it to the replicated state yet. They keep it in a file until they can.

// markRollback records on disk that mail may be missing that was accepted after a time. It is called before the
// members elect a leader. The caller must hold mu.
func (g *Greeter) markRollback(from mail.Time) {
	if g.rollback != 0 {
		return
	}
	if err := g.Identity.SetMark(datadir.MarkMissingFrom, strconv.FormatInt(int64(from), 10)); err != nil {
		g.Fatal(err)
		return
	}
	g.rollback = from
}

// readRollback returns the time that markRollback has recorded, or zero.
func readRollback(id *datadir.Identity) mail.Time {
	text, isSet := id.Mark(datadir.MarkMissingFrom)
	from, err := strconv.ParseInt(text, 10, 64)
	if isSet && err != nil {
		const earliest = 1
		return earliest // the file is damaged, so any mail may be missing
	}
	return mail.Time(from)
}

// reportRollback tells the boundary about the mail that may be missing, and then removes the file. If that
// fails, Run calls it again.
func (g *Greeter) reportRollback(ctx context.Context) {
	g.mu.Lock()
	from := g.rollback
	g.mu.Unlock()
	if from == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, surveyTime)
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
	g.rollback = 0
}
