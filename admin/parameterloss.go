package admin

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize/english"

	"mailraft/admin/api"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
)

// This file guards against parameter changes that destroy mail. Three
// parameters control how long things are kept:
//   - SafetyNetHoldTime: delivered mail, in the Safety Net
//   - MessageExpirationTimeout: undelivered mail, in the queue
//   - TrackingHoldTime: the tracking records of what happened to each message
//
// A typo such as 3s for 3d would irreversibly empty the Safety Net or bounce
// the whole queue, so any change that would cause an immediate loss must be
// confirmed.

const (
	lossWindow     = time.Minute // a loss this soon leaves no time to notice and fix a mistake
	maxLossCount   = 100_000     // stop counting queued or Safety Net messages here
	maxLossRecords = 1000        // stop counting messages with tracking records here
)

// checkLosses checks whether switching to the parameters in next would delete
// or bounce mail, or delete tracking records, within lossWindow. If so, it
// calls requireConfirmation with confirm, the value of --confirm.
func (p *plan) checkLosses(next params.Params, confirm string) error {
	old, soon := p.view.Params(), p.now.Add(lossWindow)
	var losses []string
	addLoss := func(format string, count int, isLowerBound bool) {
		amount := english.Plural(count, "message", "")
		if isLowerBound {
			amount = "at least " + amount
		}
		if count > 0 {
			losses = append(losses, fmt.Sprintf(format, amount))
		}
	}

	if next.SafetyNetHoldTime < old.SafetyNetHoldTime {
		n := countFinishedBefore(p.view, soon.Add(-next.SafetyNetHoldTime))
		addLoss("deletes %s from the Safety Net", n, n == maxLossCount)
	}
	if next.MessageExpirationTimeout < old.MessageExpirationTimeout {
		n := countQueuedBefore(p.view, soon.Add(-next.MessageExpirationTimeout))
		addLoss("bounces %s from the queue after one more attempt", n, n == maxLossCount)
	}
	if next.TrackingHoldTime < old.TrackingHoldTime {
		// Search for the messages whose tracking records would be deleted. The
		// count is a lower bound if the search stopped early or some members
		// didn't respond.
		expiring := api.Filter{OlderThan: api.MomentAt(soon.Add(-next.TrackingHoldTime)), Records: true, Limit: maxLossRecords}
		found, err := p.Tracking(p.ctx, expiring)
		if err != nil {
			return err
		}
		isIncomplete := found.More || len(found.Unreachable) > 0
		addLoss("deletes the tracking records of %s", len(found.Items), isIncomplete)
		if isIncomplete && len(found.Items) == 0 {
			losses = append(losses, "may delete tracking records (the search for them timed out, or a member did not respond)")
		}
	}

	if len(losses) == 0 {
		return nil
	}
	return p.requireConfirmation(confirm, "this change "+english.WordSeries(losses, "and"))
}

// requireConfirmation adds loss, a description of what the change would
// destroy, to the plan's warnings. It also returns loss as an error, unless
// confirm is the cluster's name or this is a dry run.
func (p *plan) requireConfirmation(confirm, loss string) error {
	p.warn(loss)
	p.needsConfirmation = true // lets a client tell from a dry run that it must ask
	name := p.view.Settings().Boundary.Name
	if p.isConfirmed(confirm, name) {
		return nil
	}
	return api.Forbiddenf("%s. No changes made. Check the values, then add %s to proceed",
		loss, phrase.ShellCommand("--confirm", name))
}

// countFinishedBefore counts the messages that finished, or were delivered to a
// mailbox, at or before end. Each of those events normally starts a Safety Net
// hold time. The count may miss mail that has already outlasted its hold time,
// such as mail kept for a resubmit request. It stops at maxLossCount.
func countFinishedBefore(v *tables.View, end mail.Time) int {
	// FinishedBetween can yield a message once for each delivery, so count
	// distinct IDs.
	ids := map[mail.ID]bool{}
	for id := range v.FinishedBetween(0, end) {
		if ids[id] = true; len(ids) == maxLossCount {
			break
		}
	}
	return len(ids)
}

// countQueuedBefore counts the queued messages accepted at or before end. It
// stops at maxLossCount.
func countQueuedBefore(v *tables.View, end mail.Time) (n int) {
	for m := range v.AllActive() {
		if m.Accepted <= end {
			n++
		}
		if n == maxLossCount {
			break
		}
	}
	return n
}
