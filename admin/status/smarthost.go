package status

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file reports smart hosts that reject our mail, and the mail that's held
// as a result (see deliver.Job.Holds). It only uses the replicated
// state, so every member reports the same, even after a restart.

// relayFacts holds the replicated state that this file needs.
type relayFacts struct {
	routed     map[directory.Addr]bool // the next hops that the directory sends mail to, by key
	rejecting  []tables.RejectionRun
	held       map[directory.Addr]*heldMail // by key
	unreturned *tables.Unreturned
	// keepsUnreturned is set if that mail outlasts its hold time, which needs format 2.
	keepsUnreturned bool
}

func loadRelayFacts(v *tables.View, q *queueScan) relayFacts {
	b := &v.Settings().Boundary
	f := relayFacts{routed: v.RoutedHops(), held: q.held, unreturned: b.Unreturned, keepsUnreturned: b.UsesFormat(2)}
	for run := range v.RejectionRuns() {
		if run.RejectsAll() && f.routed[run.NextHop] { // no delivery would end an unused next hop's run
			f.rejecting = append(f.rejecting, run)
		}
	}
	return f
}

// heldMail summarizes a next hop's held mail.
type heldMail struct {
	messages int
	expires  mail.Time  // when the first message expires; zero if they're all suspended
	newest   mail.Time  // when the newest message was accepted
	reply    mail.Reply // from that message's last attempt
	queue    mail.QueueKey
}

// addToHeld counts m once for each next hop that it's held for.
func (q *queueScan) addToHeld(settings *tables.Settings, m *tables.Message) {
	var counted []directory.Addr
	for r := range m.PendingRecipients() {
		queue := r.Destination()
		if !r.Held || r.Reply == nil || directory.HopOf(queue) == "" || slices.Contains(counted, r.NextHop) {
			continue
		}
		counted = append(counted, r.NextHop)

		hop := directory.HopOf(queue).Key()
		if q.held[hop] == nil {
			q.held[hop] = &heldMail{queue: queue}
		}
		h := q.held[hop]
		h.messages++
		if m.Accepted >= h.newest {
			h.newest, h.reply = m.Accepted, *r.Reply
		}
		expires := max(settings.BounceTime(m, queue), settings.Boundary.GraceFor(m.Accepted))
		if m.Suspension == nil && !settings.Holds(m.LaneIn(queue)) && (h.expires == 0 || expires < h.expires) {
			h.expires = expires
		}
	}
}

// heldMailNotes describes the held mail. That alone doesn't affect the cluster's
// health, since the smart host may only have rejected one message.
func (e *evaluator) heldMailNotes() (notes []string) {
	for _, hop := range slices.Sorted(maps.Keys(e.relay.held)) {
		h := e.relay.held[hop]
		expiry := "Suspended mail does not expire."
		if h.expires != 0 {
			expiry = fmt.Sprintf("Held mail starts to expire at %s, unless its bounces could not leave either.", h.expires)
		}
		notes = append(notes, fmt.Sprintf("%s held for %s (%s). %s To send it now, run: %s",
			countMessages(h.messages, "is", "are"), hop, h.reply.String(), expiry,
			phrase.ShellCommand("mailraft queue retry", string(h.queue))))
	}
	return notes
}

// isRejectingAll reports whether evaluateSmartHosts covers the next hop.
func (e *evaluator) isRejectingAll(nextHop directory.Addr) bool {
	key := nextHop.Key()
	return slices.ContainsFunc(e.relay.rejecting, func(run tables.RejectionRun) bool { return run.NextHop == key })
}

// evaluateSmartHosts reports smart hosts that are rejecting all mail.
func (e *evaluator) evaluateSmartHosts() {
	for _, run := range e.relay.rejecting {
		key := "smart host " + run.NextHop.String() + " is rejecting all mail"
		p := problem{key: key, text: key + ": " + run.Reply.String(), stoppedHop: run.NextHop, stoppedSince: run.Since}
		if h := e.relay.held[run.NextHop]; h != nil {
			p.fixes = []fix{
				advise("Fix the account or wait for its limit to reset, then send the held mail", "mailraft queue retry", string(h.queue)),
			}
		} else {
			p.fixes = []fix{
				advise("Check the account, and see which mail has bounced", "mailraft message track --state failed").withEffect(
					"This clears when the server accepts mail other than a bounce. To avoid bounces, give the next hop --retry-rejected."),
			}
		}
		e.add(p)
	}
}

// evaluateUnreturned reports mail that has failed without its senders being told.
func (e *evaluator) evaluateUnreturned() {
	u := e.relay.unreturned
	if u == nil {
		return
	}

	retention := "Its content is kept while this warning remains."
	if !e.relay.keepsUnreturned {
		retention = "Until the upgrade is finished, its content is only kept for " + mail.FormatDuration(e.SafetyNetHoldTime) +
			" after it expired (safety-net-hold-time)."
	}
	fixes := []fix{advise("See which mail has to be sent again", "mailraft message track --state failed,expired").withEffect(retention)}
	if e.relay.keepsUnreturned {
		fixes = append(fixes, advise("Once the next hop works, count it; then repeat with --confirm to send it",
			"mailraft resubmit add --relayed --bounced --dry-run --start", u.From.Std().Format(time.RFC3339)))
	}

	const key = "mail was neither relayed nor returned, so its senders were not notified"
	e.add(problem{
		key:    key,
		extent: u.Recipients,
		text: fmt.Sprintf("%s: %s of mail accepted between %s and %s",
			key, english.Plural(u.Recipients, "recipient", ""), u.From, u.Until),
		fixes: append(fixes, advise("Then dismiss this warning", "mailraft boundary confirm-loss")),
	})
}

// setStoppedRelayAnswers is like setStoppedDeliveryAnswers, for the problems
// whose stoppedHop is one of the directory's routes.
func (e *evaluator) setStoppedRelayAnswers() {
	var affected []*problem
	stopped := map[directory.Addr]bool{}
	for i := range e.problems {
		p := &e.problems[i]
		if e.relay.routed[p.stoppedHop] {
			affected, stopped[p.stoppedHop] = append(affected, p), true
		}
	}

	for _, p := range affected {
		text := "Mail to " + describeHop(p.stoppedHop) + " is not getting through."
		p.delivery = answerPartly("not all", p.stoppedSince, text)
		if len(e.Databases) == 0 && len(stopped) == len(e.relay.routed) {
			p.delivery = answerNo(p.stoppedSince, text)
		}
	}
}

// relayRank is 1 if p stops one of the directory's routes, and otherwise 0. It
// breaks ties, since another problem's headline may say that mail is flowing.
func (e *evaluator) relayRank(p problem) int {
	if e.relay.routed[p.stoppedHop] {
		return 1
	}
	return 0
}

// nextHopOf returns the next hop for an api.UnusableDestination's queue, or ""
// for a database.
func nextHopOf(queue mail.QueueKey) directory.Addr {
	if queue == "" {
		return directory.AnyMX
	}
	return directory.HopOf(queue).Key()
}
