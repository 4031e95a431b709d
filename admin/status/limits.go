package status

import (
	"fmt"
	"strconv"

	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file reports next hops whose limits on rate and connections are too low
// for the cluster or its mail.

// limitedHop describes a next hop that has limits.
type limitedHop struct {
	address string
	// tooFewConnections is set if members have joined since the limit was set.
	tooFewConnections error
	minConnections    int
	dueSince          mail.Time // of the mail that has waited longest, or zero
}

func findLimitedHops(v *tables.View, q *queueScan) (hops []limitedHop) {
	for h := range v.NextHops() {
		if h.IsLimited() {
			hops = append(hops, limitedHop{
				address:           h.Address.String(),
				tooFewConnections: view.CheckConnectionLimit(v, h),
				minConnections:    view.MinConnections(v),
				dueSince:          q.relayDueSince[h.Key()],
			})
		}
	}
	return hops
}

// addToRelayBacklog records how long m has been overdue at each smart host, unless
// its application has a rate that explains it.
func (q *queueScan) addToRelayBacklog(v *tables.View, m *tables.Message) {
	for r := range m.PendingRecipients() {
		if since := q.relayOverdueSince(v.Settings(), m, r); since != 0 && !r.NextHop.IsMX() && v.PolicyFor(m).Rate == "" {
			hop := directory.HopOf(r.Destination()).Key()
			q.relayDueSince[hop] = earliest(q.relayDueSince[hop], since)
		}
	}
}

// relayOverdueSince returns when m's pending recipient r became due, if it's for a
// next hop and has waited maxOverdue since. Otherwise it returns zero.
func (q *queueScan) relayOverdueSince(settings *tables.Settings, m *tables.Message, r *tables.Recipient) mail.Time {
	since := max(r.NextAttempt, m.Accepted, q.quorumSince)
	if r.NextHop == "" || q.now.Sub(since) < maxOverdue || m.Suspension != nil || settings.Holds(m.LaneIn(r.Destination())) {
		return 0
	}
	return since
}

// backlogNotes describes the mail that's waiting for a limit, as a newsletter
// does on a normal day.
func (e *evaluator) backlogNotes() (notes []string) {
	for _, h := range e.limitedHops {
		if h.dueSince != 0 {
			notes = append(notes, fmt.Sprintf("Mail has been waiting %s for %s, which has a limit.", e.formatAge(h.dueSince), h.address))
		}
	}
	return notes
}

func (e *evaluator) evaluateLimits() {
	for _, a := range e.applications {
		if since := e.applicationQueues[a.Name].dueSince; a.Rate != "" && since != 0 && e.now.Sub(since) >= e.MessageExpirationTimeout/2 {
			key := "mail from application " + a.Name + " is backing up"
			e.warnWithKey(key, key+": the oldest has waited "+e.formatAge(since),
				advise("See whether its rate is too low", "mailraft directory application list", a.Name))
		}
	}
	for _, h := range e.limitedHops {
		if h.tooFewConnections != nil {
			e.warn(h.address+" may get too many connections: "+h.tooFewConnections.Error(),
				advise("Raise the limit, if you may", "mailraft directory next-hop set", h.address,
					"--connections-max", strconv.Itoa(h.minConnections)))
		}
		if h.dueSince != 0 && e.now.Sub(h.dueSince) >= e.MessageExpirationTimeout/2 {
			key := "mail for " + h.address + " is backing up"
			e.warnWithKey(key, key+": the oldest has waited "+e.formatAge(h.dueSince),
				advise("If it is accepting mail, see which limit is too low", "mailraft directory next-hop list", h.address))
		}
	}
}
