package directory

import (
	"fmt"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/admin/view"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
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
// requires confirmation.
func checkLosses(p *planning.Plan, c Cluster, next params.Params, confirm planning.Confirmation) error {
	old, soon := c.View.Params(), view.AsOf(c.View).Time.Add(lossWindow)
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
		n := countFinishedBefore(c.View, soon.Add(-next.SafetyNetHoldTime))
		addLoss("deletes %s from the Safety Net", n, n == maxLossCount)
	}
	if next.MessageExpirationTimeout < old.MessageExpirationTimeout {
		n := countQueuedBefore(c.View, soon.Add(-next.MessageExpirationTimeout))
		addLoss("bounces %s from the queue after one more attempt", n, n == maxLossCount)
	}
	if next.TrackingHoldTime < old.TrackingHoldTime {
		// Search for the messages whose tracking records would be deleted. The
		// count is a lower bound if the search stopped early or some members
		// didn't respond.
		expiring := api.Filter{OlderThan: api.MomentAt(soon.Add(-next.TrackingHoldTime)), Records: true, Limit: maxLossRecords}
		found, err := c.Tracking(expiring)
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
	return p.RequireConfirmation(c.View, confirm, "this change "+english.WordSeries(losses, "and"))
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
			return maxLossCount
		}
	}

	// A resubmission isn't another message.
	for origin, id := range v.AllResubmissions() {
		if ids[id] {
			delete(ids, id)
			ids[origin] = true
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
