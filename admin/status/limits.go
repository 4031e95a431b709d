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

// addToRelayBacklog records how long m has been overdue at each next hop.
func (q *queueScan) addToRelayBacklog(settings *tables.Settings, m *tables.Message) {
	if m.Suspension != nil {
		return
	}
	for r := range m.PendingRecipients() {
		since := max(r.NextAttempt, m.Accepted, q.quorumSince)
		isSmartHost := r.NextHop != "" && !r.NextHop.IsMX()
		if !isSmartHost || q.now.Sub(since) < maxOverdue || settings.IsSuspended(r.Destination()) {
			continue
		}
		hop := directory.HopOf(r.Destination()).Key()
		if known, ok := q.relayDueSince[hop]; !ok || since < known {
			q.relayDueSince[hop] = since
		}
	}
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
