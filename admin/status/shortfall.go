package status

import (
	"fmt"
	"maps"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// After a failover, a request sends the new copy the mail that it lacks. If that fails, no sender gets a notice, and the user does
// not know what is missing. So the status reports it, until a later request has succeeded or an administrator dismisses it.

// refusedScanMax limits the refused deliveries that a status reads for one request. The others follow once these were repeated.
const refusedScanMax = 5000

// shortfall is the mail that the request of one activation could not restore.
type shortfall struct {
	safetynet.Shortfall
	request tables.Request

	// These fields describe the refused mail that is still in the Safety Net.
	mailboxes []string         // sorted
	first     tables.Recipient // the earliest refusal
	lastAt    mail.Time
}

// findShortfalls returns the shortfalls of all requests that have one.
func findShortfalls(v *tables.View) (all []shortfall) {
	for r := range v.Requests(0) {
		if found := safetynet.FindShortfall(v.Tables, r); found.Exists() {
			s := shortfall{Shortfall: found, request: r}
			s.readRefusals(v)
			all = append(all, s)
		}
	}
	return all
}

func (s *shortfall) readRefusals(v *tables.View) {
	mailboxes, count := map[string]bool{}, 0
	for _, id := range append([]uint64{s.request.ID}, s.request.Children...) {
		for m := range v.Unrestored(id) {
			for _, r := range m.Recipients {
				if !r.Unrestored || !r.Held() {
					continue
				}
				if count == 0 || r.Done < s.first.Done {
					s.first = r
				}
				s.lastAt = max(s.lastAt, r.Done)
				mailboxes[r.Address] = true
				count++
			}
			if count >= refusedScanMax {
				break
			}
		}
	}
	s.mailboxes = slices.Sorted(maps.Keys(mailboxes))
}

// judgeShortfalls reports refused mail, mail for aliases, and gaps.
func (j *judgement) judgeShortfalls() {
	for _, s := range j.shortfalls {
		r := &s.request
		subject := fmt.Sprintf("database %s: after the activation at %s, request %d", r.Database, r.Created, r.ID)
		report := func(kind, text string, remedies ...remedy) {
			if !safetynet.Pins(r) { // otherwise the command would also keep the request from sending the other mail
				dismiss := advise("If no user misses this mail, dismiss the warning", "mailraft resubmit cancel", r.Name())
				remedies = append(remedies, dismiss)
			}
			j.warnWithKey(fmt.Sprintf("request %d %s", r.ID, kind), subject+" "+text, remedies...)
		}

		refused := "could not restore " + english.Plural(s.Refused, "message", "")
		switch {
		case len(s.mailboxes) > 0:
			expiry := s.first.Done.Add(j.SafetyNetHoldTime)
			text := fmt.Sprintf("%s for %s: %s; this mail leaves the Safety Net at %s",
				refused, listMailboxes(s.mailboxes), s.first.Reply, expiry)
			report("has refused mail", text, s.adviseRepeat())
		case s.Refused > 0:
			report("has refused mail", refused+"; this mail has left the Safety Net",
				advise("See who lacks it", "mailraft message track --state undelivered --start", r.Created.String()))
		}

		for _, a := range s.Aliases {
			text := fmt.Sprintf("has left out mail for %s, because that address is an alias now", a.Address)
			report("has left out "+a.Address, text, remedy{Label: "Send the mail to its owner", Command: api.AdviseAlias(a)})
		}

		var intervals []string
		for _, g := range s.Gaps {
			intervals = append(intervals, fmt.Sprintf("from %s to %s", g.Start, g.End))
		}
		if len(intervals) > 0 {
			text := "has a gap: users may lack mail that was delivered " + english.WordSeries(intervals, "and")
			report("has a gap", text,
				advise("See why; only the former copy or a backup may have this mail", "mailraft resubmit show", r.Name()))
		}
	}
}

// adviseRepeat returns the command that sends the refused mail again. A refusal is in the Safety Net under its own time, so the
// interval includes little other mail, which users may have deleted.
func (s *shortfall) adviseRepeat() remedy {
	var words []string
	for _, address := range s.mailboxes {
		words = append(words, "--recipient", address)
	}
	if len(s.mailboxes) > tables.NamedMax {
		words = []string{"--database", s.request.Database}
	}
	return remedy{Label: "Repair the cause, and then send this mail again", Command: api.AdviseResubmit(s.first.Done, s.lastAt, words...)}
}
