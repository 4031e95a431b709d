package admin

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize/english"

	"mailraft/admin/api"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A wrong unit, such as 3s for 3d, would delete the Safety Net or return all queued mail, and nothing brings
// that mail back. So a change of parameters needs consent if it has such an effect at once.

const (
	atOnce         = time.Minute // too short for an administrator to notice a mistake and to correct it
	lossCountMax   = 100_000     // messages that are counted in the state
	lossRecordsMax = 1000        // tracking records that are counted
)

// checkLosses returns an error if the next parameters delete or return mail at once, and the order has no
// consent. If it has consent, or is a dry run, checkLosses warns of the losses.
func (p *plan) checkLosses(next params.Params, consent string) error {
	old, soon := p.v.Params(), p.now.Add(atOnce)
	var losses []string
	add := func(format string, count int, more bool) {
		amount := english.Plural(count, "message", "")
		if more {
			amount = "at least " + amount
		}
		if count > 0 {
			losses = append(losses, fmt.Sprintf(format, amount))
		}
	}

	if next.SafetyNetHoldTime < old.SafetyNetHoldTime {
		n := countFinishedBefore(p.v, soon.Add(-next.SafetyNetHoldTime))
		add("deletes %s from the Safety Net", n, n == lossCountMax)
	}
	if next.MessageExpirationTimeout < old.MessageExpirationTimeout {
		n := countQueuedBefore(p.v, soon.Add(-next.MessageExpirationTimeout))
		add("bounces %s from the queue after one more attempt", n, n == lossCountMax)
	}
	if next.TrackingHoldTime < old.TrackingHoldTime {
		expiring := api.Filter{Older: api.MomentAt(soon.Add(-next.TrackingHoldTime)), Records: true, Limit: lossRecordsMax}
		found, err := p.Tracking(p.ctx, expiring)
		if err != nil {
			return err
		}
		add("deletes the tracking records of %s", len(found.Items), found.More || len(found.Unreachable) > 0)
	}

	if len(losses) == 0 {
		return nil
	}
	text := "this change " + english.WordSeries(losses, "and")
	p.needsConsent = true
	return p.requireConsent(consent, text)
}

// requireConsent adds a warning about a loss. It returns the loss as an error, unless consent is the name of the boundary.
func (p *plan) requireConsent(consent, loss string) error {
	p.warn(loss)
	name := p.v.Settings().Boundary.Name
	if p.hasConsent(consent, name) {
		return nil
	}
	return api.Forbiddenf("%s. No changes made. Check the values, then add %s to proceed",
		loss, mail.ShellCommand("--confirm", name))
}

// countFinishedBefore counts the messages in the Safety Net of which a hold time began before end.
func countFinishedBefore(v *tables.View, end mail.Time) int {
	ids := map[mail.ID]bool{}
	for id := range v.FinishedBetween(0, end) {
		if ids[id] = true; len(ids) == lossCountMax {
			break
		}
	}
	return len(ids)
}

// countQueuedBefore counts the queued messages that were accepted before end.
func countQueuedBefore(v *tables.View, end mail.Time) (n int) {
	for m := range v.AllActive() {
		if m.Accepted <= end {
			n++
		}
		if n == lossCountMax {
			break
		}
	}
	return n
}
