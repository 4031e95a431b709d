package safetynet

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A resubmit request can't send a message while its primary server is down, or
// while no running member has its content. To avoid holding up other mail,
// those deliveries are set aside in the TabWaiting index and grouped by member
// into waits (tables.RequestWait). When a wait is over, resumeWaiting
// (resubmit.go) removes its deliveries and decides again whether each one is
// sent, waits or becomes a gap.
//
//  1. A wait for the primary server is over when that member is up, is draining,
//     or has been down for unresponsive-primary-timeout. In the last two cases,
//     another member sends the message.
//  2. A wait for content (ContentMissing) is over when a member that can
//     deliver has the content, or when the awaited member has been running for
//     that same timeout without fetching it. There's no time limit while the
//     member is down, since it may be the last one with the content. Nor is
//     there one while the content is only on a witness.
//  3. Either kind of wait is over if the member is removed. The exception is a
//     wait for content from a member that was excluded when "boundary recover"
//     rebuilt the cluster after a lost majority, since its disk may be intact.
//     We wait until another member has the content, the content is marked as
//     lost, or an administrator abandons the member.

// nextFinishedWait returns the first of r's waits that is over. ok is false if
// there is none.
func nextFinishedWait(t tables.Tables, r *tables.Request, now mail.Time) (w tables.RequestWait, ok bool) {
	for _, w := range r.Waiting {
		if isWaitOver(t, r, w, now) {
			return w, true
		}
	}
	return tables.RequestWait{}, false
}

// isWaitOver reports whether w's deliveries should be reevaluated, either
// because the member can now send them or because it's time to proceed without
// it.
func isWaitOver(t tables.Tables, r *tables.Request, w tables.RequestWait, now mail.Time) bool {
	if w.ContentMissing {
		return isContentWaitOver(t, r, w, now)
	}

	s := t.Settings()
	switch m := s.Member(w.Member); {
	case m == nil || m.IsRetired(): // removed, and won't come back
		return true
	case m.Up:
		return true
	case m.Draining: // down, and being taken out of service
		return true
	default:
		return now >= m.Since.Add(s.Params.UnresponsivePrimaryTimeout)
	}
}

// isContentWaitOver reports whether a wait for missing content is over.
// w.Member is the member that was most likely to provide the content. It only
// checks the wait's first message, so the others wait as long as that one does.
func isContentWaitOver(t tables.Tables, r *tables.Request, w tables.RequestWait, now mail.Time) bool {
	firstMessage, ok := firstWaiting(t, r, w)
	if !ok {
		return true
	}

	s := t.Settings()
	m := s.Member(w.Member)
	former, isFormer := t.FormerMember(w.Member)
	canSend := func(mb tables.Member) bool { return mb.CanDeliver() && mb.HasContent(firstMessage) }

	switch {
	case slices.ContainsFunc(s.Members, canSend): // a member that's up, not draining and not a witness has the content
		return true
	case isFormer || m == nil: // the member has left the cluster (isFormer covers a nonzero m.RetiredAt)
		// Keep waiting only for a member that was excluded by a recovery and
		// may rejoin with its old disk. For an unknown member, former is the
		// zero value and MayHaveContent returns false.
		return !former.MayHaveContent(firstMessage)
	case !m.Up: // it may be the last member with the content
		return false
	default: // it's running, and has a limited time to fetch the content
		return now >= fetchDeadline(s, w, m) && !isOnlyOnWitness(s, firstMessage)
	}
}

// fetchDeadline returns the time by which the running member m must fetch the
// content that w is waiting for. The timeout starts when the wait was created
// or when m came up, whichever is later. Adding deliveries to the wait doesn't
// restart it.
func fetchDeadline(s *tables.Settings, w tables.RequestWait, m *tables.Member) mail.Time {
	return max(w.Since, m.Since).Add(s.Params.UnresponsivePrimaryTimeout)
}

// firstWaiting returns the message of w's first delivery. It returns false if
// there is none, or if the message has been deleted.
func firstWaiting(t tables.Tables, r *tables.Request, w tables.RequestWait) (*tables.Message, bool) {
	for k := range t.ScanPrefix(tables.WaitingKey(r.ID, w)) {
		return t.Message(tables.ParseDelivery(k).ID)
	}
	return nil, false
}

// isOnlyOnWitness reports whether the only running members with m's content are
// witnesses. A witness can't send the message, but it isn't lost either. The
// other members will fetch it, which may take hours over a slow link.
func isOnlyOnWitness(s *tables.Settings, m *tables.Message) bool {
	hasContent := func(mb tables.Member) bool { return mb.Up && !mb.IsRetired() && mb.HasContent(m) }
	nonWitnessHasContent := func(mb tables.Member) bool { return hasContent(mb) && !mb.Witness }
	return slices.ContainsFunc(s.Members, hasContent) && !slices.ContainsFunc(s.Members, nonWitnessHasContent)
}

// findFormerHolder returns a member that was excluded by a recovery and may
// have m's content, or zero if there is none. The content becomes available
// again if that member rejoins with its old disk.
func findFormerHolder(t tables.Tables, m *tables.Message) mail.MemberID {
	for f := range t.FormerMembers() {
		if f.MayHaveContent(m) {
			return f.ID
		}
	}
	return 0
}

// addWaiting sets aside the deliveries that c has selected for resubmission.
// They will wait for c.source.member. Skipped deliveries don't wait, and are
// counted immediately.
func addWaiting(t *tables.Tx, r *tables.RequestEdit, c choice) {
	countSkipped(r.Request, c)
	w := countWaiting(r.Request, c, t.Now())
	for _, i := range c.selectedIndexes {
		t.Set(tables.WaitingKey(r.ID, w).Bytes(c.message.DeliverySuffix(i)), nil)
	}
}

// countWaiting adds the number of c's selected deliveries to the appropriate
// wait in r.Waiting, creating it if necessary, and returns that wait. It
// doesn't touch the index, so a dry run can use it too.
func countWaiting(r *tables.Request, c choice, now mail.Time) tables.RequestWait {
	contentMissing := c.source.state == waitsForContent
	i := slices.IndexFunc(r.Waiting, func(w tables.RequestWait) bool {
		return w.Member == c.source.member && w.ContentMissing == contentMissing
	})
	if i < 0 {
		i = len(r.Waiting)
		r.Waiting = append(r.Waiting, tables.RequestWait{
			Member:         c.source.member,
			Since:          now,
			ContentMissing: contentMissing,
		})
	}
	r.Waiting[i].Count += len(c.selectedIndexes)
	return r.Waiting[i]
}

// isWaiting reports whether the delivery to m's i-th recipient is in one of r's waits.
func isWaiting(t tables.Tables, r *tables.Request, m *tables.Message, i int) bool {
	return slices.ContainsFunc(r.Waiting, func(w tables.RequestWait) bool {
		return t.Has(tables.WaitingKey(r.ID, w).Bytes(m.DeliverySuffix(i)))
	})
}
