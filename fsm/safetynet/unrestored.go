package safetynet

import (
	"cmp"
	"slices"
	"strings"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file determines which deliveries are unrestored, meaning that users may
// still be missing them after a failover or remount. That happens if the
// automatic resubmit request:
//
//   - resubmitted the message, but the delivery failed (Recipient.Unrestored),
//   - ended with mail still unsent, starting at Request.UnsentFrom, for example
//     because it was canceled or no member had the content, or
//   - skipped the recipient because its address has become an alias or been
//     reused, and so may lead to someone else.
//
// The status warning about missing mail, the retention of that mail and
// "resubmit add --unrestored" all use isMissing, so they can't disagree.

// maxUnrestoredRetention limits how long unrestored mail is kept after its
// request has ended.
const maxUnrestoredRetention = 30 * params.Day

// An activation wraps a monitored resubmit request, usually that of a
// failover, and checks which deliveries that request failed to restore. It embeds
// the request's decider, so that it selects deliveries by the same rules as the
// request did. The decider embeds tables.Tables, so an activation also serves
// as a directory.Lookup.
type activation struct {
	*decider
	skippedAliases bool // the request skipped aliases or reused addresses

	// wasResubmitted caches its results for one originally accepted message, so
	// that a large row isn't decoded once per recipient.
	cachedOrigin mail.ID
	redelivered  map[string]bool // keyed by lowercase address
}

// loadActivation returns the activation for root, which must not be a shadow
// request.
func loadActivation(t tables.Tables, root tables.Request, now mail.Time) *activation {
	d, _ := newDecider(t, &root, now) // a rejection only matters for sending
	skippedAliases := slices.ContainsFunc(withChildren(t, root), func(r tables.Request) bool { return len(r.Aliases) > 0 })
	return &activation{decider: d, skippedAliases: skippedAliases}
}

// withChildren returns root followed by its shadow requests.
func withChildren(t tables.Tables, root tables.Request) []tables.Request {
	return slices.AppendSeq([]tables.Request{root}, tables.LoadEach(slices.Values(root.Children), t.Request))
}

// isMissing reports whether m's i-th recipient may be missing the message, and
// the activation's request won't make another attempt.
func (a *activation) isMissing(m *tables.Message, i int) bool {
	r, rc := a.request, &m.Recipients[i]
	// If m is a resubmission created by the request or one of its shadow
	// requests, rc itself records whether the delivery failed.
	if r.HasCreated(m) {
		return rc.Unrestored && rc.InSafetyNet()
	}
	// Ignore mail that the request doesn't cover, or that the activated copy is
	// known to have, with a safety margin (isExempt) or without one
	// (isReplicated).
	if !r.IsAutomatic() || !matches(a.Tables, r, m, i) || a.isExempt(rc) || a.isReplicated(rc) {
		return false
	}

	// UnsentFrom is zero if the request left nothing unsent. It's also zero
	// while the request is open, unless ComputeShortfall has set it in its own
	// copy.
	isUnsent := r.UnsentFrom != 0 && rc.Done >= r.UnsentFrom
	// The request skips aliases and reused addresses, so their mail can be
	// missing even if the scan got past it.
	lookup := directory.ForResolved(a, rc.IsSubaddress)
	if directory.IsAlias(lookup, rc.Address) || a.IsReused(m, rc.Address, rc.IsSubaddress) {
		return (isUnsent || a.skippedAliases) && !a.wasResubmitted(m, rc)
	}
	// Unsent mail doesn't count if the mailbox has since been removed or moved
	// to another database.
	database, _ := a.currentDatabase(rc)
	return isUnsent && tables.SameName(database, rc.Database) && !a.wasResubmitted(m, rc)
}

// wasResubmitted reports whether any request has redelivered m to rc since
// this activation or remount. The activation's own attempts count even if
// they failed, because Recipient.Unrestored tracks those failures.
func (a *activation) wasResubmitted(m *tables.Message, rc *tables.Recipient) bool {
	if origin := tables.OriginOf(m); origin != a.cachedOrigin {
		a.cachedOrigin, a.redelivered = origin, map[string]bool{}
		for resubmission := range a.Resubmissions(origin) {
			for _, other := range resubmission.Recipients {
				hasArrived := other.State == tables.Delivered && other.Activation >= a.request.Activation && other.Done >= a.request.Created
				if hasArrived || a.request.HasCreated(resubmission) {
					a.redelivered[strings.ToLower(other.Address)] = true
				}
			}
		}
	}
	return a.redelivered[strings.ToLower(rc.Address)]
}

// retainingActivations returns the activations whose unrestored mail must not
// expire. The candidates are the incomplete requests, those that may have left
// users missing mail. Their mail is kept until an administrator dismisses the
// warning, or until RetainedUntil once the request has ended.
func retainingActivations(t tables.Tables, now mail.Time) (all []*activation) {
	for r := range tables.LoadEach(t.IncompleteRequestIDs(), t.Request) {
		if !r.Dismissed && (r.IsOpen() || now < RetainedUntil(t.Params(), &r)) {
			all = append(all, loadActivation(t, r, now))
		}
	}
	return all
}

// UnrestoredFilter returns a function that reports whether a failover may have
// left any of a message's recipients without it. Failovers are ignored once
// their warning has been dismissed or their retention has ended.
func UnrestoredFilter(t tables.Tables, now mail.Time) func(*tables.Message) bool {
	retaining := retainingActivations(t, now)
	return func(m *tables.Message) bool {
		for i := range m.Recipients {
			if slices.ContainsFunc(retaining, func(a *activation) bool { return a.isMissing(m, i) }) {
				return true
			}
		}
		return false
	}
}

// RetainedUntil returns the time at which an ended request's unrestored mail
// can expire.
func RetainedUntil(p params.Params, r *tables.Request) mail.Time {
	return r.Ended.Add(min(p.RequestRetention, maxUnrestoredRetention))
}

// limitToUnrestored narrows the interval of r, a new "resubmit add
// --unrestored" request, to the period that can contain unrestored mail.
// r.UnrestoredRequest is the ID of the earlier request that left that mail.
// limitToUnrestored returns a rejection if that request isn't monitored,
// or if the resulting interval is empty.
func limitToUnrestored(t tables.Tables, r *tables.Request) *mail.Reply {
	root, _ := t.Request(r.UnrestoredRequest)
	if !isMonitored(t, &root) {
		return mail.Replyf(550, "5.1.0",
			`request %d was not created by a failover; see "mailraft status" for the request number`, r.UnrestoredRequest)
	}

	// Failed resubmissions are timed by when they failed, which can be after
	// root.End. So r has to extend to when root completed. If root is still
	// open, was canceled or failed, there's no such limit.
	r.Start = max(r.Start, root.Start)
	if root.CompletedAt() != 0 {
		r.End = min(r.End, root.CompletedAt()+1)
	}
	if r.Start >= r.End {
		return mail.Replyf(501, "5.5.4", "request %d has no mail in this interval; omit --start and --end", root.ID)
	}
	return nil
}

// clearUnsent is called when r completes successfully. If r covered all the
// mail that an earlier automatic request left unsent, it clears that
// request's UnsentFrom, so those deliveries no longer need to be checked
// individually, and replicas of the active copy can again be considered in sync
// past that time.
func clearUnsent(t *tables.Tx, r *tables.Request) {
	// r proves nothing if it's a shadow request, which only keeps counts, or if
	// it may have left out some mail. It may have had a filter or an exemption,
	// selected only bounced or relayed mail, or skipped an alias, a reused
	// address or a recipient that another request was still sending to (InProgress).
	isFiltered := len(r.Recipients) > 0 || r.Sender != "" || r.SelectsByID() || r.Bounced || r.Relay.Relayed || r.ResubmitTo != ""
	hasSkipped := func(part tables.Request) bool {
		return part.Counts.InProgress+part.Counts.Aliased+part.Counts.Reused > 0
	}
	if r.Parent != 0 || r.Exemption != nil || isFiltered || slices.ContainsFunc(withChildren(t.Tables, *r), hasSkipped) {
		return
	}

	for old := range tables.LoadEach(t.IncompleteRequestIDs(), t.Request) {
		// r's UnrestoredRequest and Database filters must each be unset or match old.
		selectsOld := cmp.Or(r.UnrestoredRequest, old.ID) == old.ID && tables.SameName(cmp.Or(r.Database, old.Database), old.Database)
		// "resubmit add --unrestored" only selects unsent mail once old has
		// ended, so a request created before then may have missed some.
		if r.UnrestoredRequest != 0 && r.Created <= old.Ended {
			continue
		}
		// If old is still open or left nothing unsent, UnsentFrom is already
		// zero, so clearing it is harmless.
		if selectsOld && r.ID > old.ID && r.Start <= old.UnsentFrom && r.End >= old.End {
			t.EditRequest(old.ID).UnsentFrom = 0
		}
	}
}
