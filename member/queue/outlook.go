package queue

import (
	"slices"
	"time"

	"mailraft/deliver"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Before the deliverer gives up on a message, it has to know whether the sender
// could be told, and whether other mail is getting through. This file reads both
// from the state.

// isOwn returns deliver.Job.IsOwn for m.
func isOwn(v *tables.View, m *tables.Message) bool {
	if !m.IsDSN() {
		return v.IsOwn(m)
	}
	if m.Envelope.Relay {
		return true
	}
	original, ok := v.Message(m.Origin) // version 0.9.0 didn't set Relay in DSNs
	return ok && v.IsOwn(original)
}

// bounceRoute returns the queue that a DSN about m would go to. That's
// mail.FailQueue if it has no route.
func bounceRoute(v *tables.View, m *tables.Message) mail.QueueKey {
	const mayRelay, limit = true, 1 // for a group, go by its first member
	resolved, _ := directory.Resolve(v.DSNDirectory(), []string{m.Envelope.ReversePath}, mayRelay, limit)
	if len(resolved) == 0 {
		return mail.FailQueue
	}
	r := tables.Recipient{Database: resolved[0].Database, NextHop: resolved[0].NextHop}
	return r.Destination()
}

// isSameServer reports whether two queues deliver to the same database or next
// hop, apart from its #LABEL.
func isSameServer(a, b mail.QueueKey) bool {
	hopA, hopB := directory.HopOf(a), directory.HopOf(b)
	return a == b || hopA != "" && hopA.Server() == hopB.Server()
}

// waitsForBounceRoute reports whether m is delayed by the next hop that a delay
// warning would go to. The warning couldn't arrive any sooner than the message.
func waitsForBounceRoute(v *tables.View, m *tables.Message) bool {
	if v.PolicyFor(m).Webhook != "" {
		return false
	}
	route := bounceRoute(v, m)
	return directory.HopOf(route) != "" && slices.ContainsFunc(m.Recipients, func(r tables.Recipient) bool {
		return r.State == tables.Pending && isSameServer(r.Destination(), route)
	})
}

// isBounceBlocked returns deliver.Job.BounceIsBlocked for m's recipient r.
func isBounceBlocked(v *tables.View, m *tables.Message, r *tables.Recipient, outlook deliver.Outlook) bool {
	// A dead domain is nothing unusual, so MX delivery only counts as one
	// destination, and only while all of it is failing.
	isByMX := r.RecordedHop() == directory.AnyMX
	switch {
	case isByMX && !outlook.IsStalled, r.Destination().Kind() == "":
		return false
	case m.SuppressesDSN():
		return m.IsDSN()
	}

	route := bounceRoute(v, m)
	sharesMX := isByMX && directory.HopOf(route).IsMX()
	return route == mail.FailQueue || sharesMX || isSameServer(route, r.Destination())
}

// expiryLookahead is how long before its expiry an attempt may be a message's last.
const expiryLookahead = 2 * time.Hour

// addOutlook sets j.Outlook and j.BounceIsBlocked for m. They only matter if a
// smart host may reject j or if it may expire, so it leaves other jobs alone.
func addOutlook(v *tables.View, m *tables.Message, j *deliver.Job, now mail.Time) {
	mayExpire := j.Expires.Sub(now) < expiryLookahead
	if len(j.Recipients) == 0 || !j.ToSmartHost && !mayExpire {
		return
	}

	r := &m.Recipients[j.Recipients[0].Index]
	if r.Database != "" {
		j.Outlook.HasWorked = v.HasDeliveries(r.Database, lastDeferral(m))
	} else {
		h := v.HopRecord(r.RecordedHop())
		j.Outlook = deliver.Outlook{
			HasWorked:  hasWorked(h.Member(m.Primary), m),
			IsStalled:  mayExpire && isStalled(v, h, m.Primary, now),
			RejectsAll: rejectsAll(v, r.NextHop, j.IsOwn),
		}
	}
	j.BounceIsBlocked = isBounceBlocked(v, m, r, j.Outlook)
}

// hasWorked returns deliver.Outlook.HasWorked for m, given its owner's record.
func hasWorked(own *tables.MemberRecord, m *tables.Message) bool {
	if m.IsDSN() {
		return own.Worked > m.Accepted
	}
	// A server with an hourly limit has always worked since the last attempt, so
	// it must not have deferred anything else since.
	return own.Worked > lastDeferral(m) && !own.IsDeferring
}

// rejectsAll returns deliver.Outlook.RejectsAll. Outsiders could otherwise get
// their mail held by having some of it rejected.
func rejectsAll(v *tables.View, nextHop directory.Addr, isOwnJob bool) bool {
	run, _ := v.RejectionRun(nextHop)
	return run.RejectsAll() && (isOwnJob || slices.ContainsFunc(run.Recipients, func(r tables.RejectedRecipient) bool {
		m, ok := v.Message(r.ID)
		return ok && v.IsOwn(m)
	}))
}

// isStalled returns deliver.Outlook.IsStalled for a member's mail.
func isStalled(v *tables.View, h tables.HopRecord, member mail.MemberID, now mail.Time) bool {
	// The backlog from a long stall tends to get throttled, so give it some time.
	if now < h.StallEnded.Add(tables.GracePeriod) {
		return true
	}
	return slices.ContainsFunc(v.Stalls(h), func(s tables.Stall) bool { return s.Member == nil || s.Member.ID == member })
}

// lastDeferral returns when m was last deferred, or else when it was accepted.
func lastDeferral(m *tables.Message) mail.Time {
	for _, e := range slices.Backward(m.Events) {
		if e.Kind == tables.EventDefer {
			return e.At
		}
	}
	return m.Accepted
}
