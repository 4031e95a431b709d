package repair

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/store/content"
)

// The scan compares the messages in the replicated state with the content on
// disk. It adds anything that's missing to r.missing and a fetch queue, and
// fetch.go takes it from there.
//
// It also computes the log index up to which nothing is missing, using the fact
// that a message's ID contains the index at which it was accepted. For example,
// if the oldest message with missing content was accepted at index 500, we're
// complete up to 499. Repairer.completeTo covers all messages, and
// activeCompleteTo only the active (undelivered) ones. The leader relies on
// these indexes before giving this member messages or a vote, so they must
// never advance past an unchecked message.

// scan tracks which messages have been checked for missing content. Only
// runScan's goroutine uses it, so it needs no lock.
//
// Message IDs increase in order of acceptance, so new messages can be checked
// as they arrive. Because a file can disappear without a trace, we also recheck
// all existing messages at startup, after installing a Raft snapshot and after
// each scrub. These messages are the backlog, which is processed from newest to
// oldest. The checked range therefore grows in both directions:
//
//	oldest ... backlogEnd ... next ... newest
//	    backlog    |  checked  |    new
type scan struct {
	next         mail.ID    // where scanNew resumes
	seenIndex    uint64     // applied log index when scanNew last caught up; 0 until it has
	backlogEnd   mail.ID    // messages with lower IDs are still unchecked; zero when done
	active       activeScan // a first pass over just the undelivered messages; see scan_active.go
	isPrechecked bool       // precheckBacklog has run
	corruptions  int64      // the content store's corruption count when we last looked; survives resetBacklog
}

const (
	scanInterval = 250 * time.Millisecond
	idleDelay    = 750 * time.Millisecond // extra delay while nothing is missing and the state is unchanged
	// scanBatchSize limits the messages read per view, since an open view keeps
	// disk space from being freed.
	scanBatchSize = 20_000
)

// resetBacklog restarts the scan with all existing messages in the backlog. It
// also discards the survey. Incrementing survey.round invalidates one that's
// still running.
func (r *Repairer) resetBacklog() {
	v := r.State.View()
	defer v.Close()
	r.scan = scan{corruptions: r.scan.corruptions}
	r.mu.Lock()
	r.survey = survey{round: r.survey.round + 1}
	r.mu.Unlock()
	// The backlog ends just after the newest message, so that's the only one we
	// need to read. Zero IDs leave the range unbounded.
	for m := range v.MessagesBack(mail.ID{}, mail.ID{}) {
		r.scan.backlogEnd, r.scan.next = nextID(m.ID), nextID(m.ID)
		break
	}
}

// precheckBacklog clears the backlog if a quick check shows that no content is
// missing. Otherwise it starts a survey, and scanBacklog has to check each
// message. It queues no fetches, so it can run while the queues are full.
func (r *Repairer) precheckBacklog() {
	v := r.State.View()
	defer v.Close()
	r.scan.isPrechecked = true
	if r.hasAllContent(v) {
		r.scan.backlogEnd = mail.ID{}
	} else {
		r.startSurvey(r.scan.backlogEnd)
	}
}

// hasAllContent reports whether this member has all the content that the state
// refers to. It's about ten times faster than checking each message, but
// ignores who must store what, so content that belongs to another shard also
// counts as missing. It's usually true after a restart in a single-shard
// cluster.
func (r *Repairer) hasAllContent(v *tables.View) bool {
	contents := r.Content.Lookup()
	throttle := newThrottle(r.ctx)
	for c := range v.Contents(mail.ContentID{}) {
		r.checked.Add(1)
		if _, ok := contents.Stat(c.ID); !ok || r.ctx.Err() != nil {
			return false
		}
		throttle.yield()
	}
	return true
}

// runScan scans for missing content until the member stops.
func (r *Repairer) runScan() {
	for !r.hasAppliedOwnJoin() { // until then, we don't know which messages we should store
		if !await.Sleep(r.ctx, scanInterval) {
			return
		}
	}

	r.resetBacklog()
	for await.Sleep(r.ctx, scanInterval) {
		// Get the channel before scanning, so that a change during the scan
		// also closes it.
		stateChanged := r.Changed()
		for r.scanSome() && r.ctx.Err() == nil {
			r.updateComplete()
		}
		r.updateComplete()

		// If the scan has caught up and nothing is missing, scan less often
		// until the state changes.
		if r.completeTo.Load() == r.scan.seenIndex {
			select {
			case <-stateChanged:
			case <-time.After(idleDelay):
			case <-r.ctx.Done():
			}
		}
	}
}

// scanSome checks one batch of messages and reports whether it should be called
// again right away.
//
// New messages come first, then older active messages, then the rest of the
// backlog. The scan starts over if a rescan was requested or the content store
// has found new corruption, and pauses while the fetch queues are full.
//
// If our log or state is known to be corrupt (HasKnownCorruption), reading
// every message could stop the process. The rest of the backlog is then never
// checked, so completeTo remains 0.
func (r *Repairer) scanSome() (more bool) {
	if n := r.Content.Stats().Corruptions; n > r.scan.corruptions {
		r.scrub.recordCorruption(fmt.Errorf("%d corrupt regions in content segments", n-r.scan.corruptions))
		r.scan.corruptions = n
		r.Rescan()
	}
	if r.rescan.Swap(false) { // clear the flag before opening a view, so the view sees the new state
		r.completeTo.Store(0) // the leader mustn't rely on us until the scan finishes
		r.activeCompleteTo.Store(0)
		r.resetBacklog()
	}

	// The scan pauses when maxQueued items are waiting to be fetched, but new
	// messages get twice that limit. Otherwise a large backlog would keep the
	// fetch queues full and stop us from checking new mail.
	if r.hasTooManyActiveFetches(2 * maxQueued) {
		return false
	}
	if r.scanNew() {
		return true
	}

	switch {
	case !r.scan.active.done && !r.hasTooManyActiveFetches(maxQueued):
		r.scanActive()
		return true
	case r.HasKnownCorruption:
		return false
	case !r.scan.isPrechecked:
		r.updateComplete() // publish activeCompleteTo now, since the precheck can be slow
		r.precheckBacklog()
	}
	return !r.hasTooManyFetches(maxQueued) && r.scanBacklog()
}

// scanNew checks a batch of messages accepted since the previous call, and
// reports whether more remain.
func (r *Repairer) scanNew() (more bool) {
	v := r.State.View()
	defer v.Close()
	appliedIndex := v.Applied().Index
	if appliedIndex == r.scan.seenIndex {
		return false
	}

	n := 0
	contents := r.Content.Lookup()
	for id, placement := range v.Placements(r.scan.next) {
		if n++; n > scanBatchSize {
			return true
		}
		r.scan.next = nextID(id)
		switch item := r.missingContentOf(v, contents, id, placement); {
		case item == nil:
		// After an outage, all the mail that we missed looks new. Leave the
		// delivered part to scanBacklog, so that we reach the undelivered part.
		// The limit exceeds what scanBacklog itself queues, or we'd keep making
		// it start over.
		case !item.active && r.hasTooManyFetches(3*maxQueued):
			r.scan.backlogEnd = r.scan.next
		default:
			item.delayStart = time.Now() // delay the fetch in case the upload is still in progress
			r.addMissing([]*missingContent{item})
		}
	}

	r.scan.seenIndex = appliedIndex
	return false
}

// scanBacklog checks a batch of the newest messages in the backlog, and reports
// whether it should be called again right away.
func (r *Repairer) scanBacklog() (more bool) {
	if r.scan.backlogEnd.IsZero() {
		return false
	}

	v := r.State.View()
	defer v.Close()
	var found []*missingContent
	n := 0
	contents := r.Content.Lookup()
	throttle := newThrottle(r.ctx)
	for id, placement := range v.PlacementsBack(mail.ID{}, r.scan.backlogEnd) {
		n++
		if n > scanBatchSize || len(found) >= maxQueued {
			r.addMissing(found)
			return !r.hasTooManyFetches(maxQueued)
		}
		throttle.yield()
		r.scan.backlogEnd = id
		if item := r.missingContentOf(v, contents, id, placement); item != nil {
			found = append(found, item)
		}
	}

	r.scan.backlogEnd = mail.ID{}
	r.addMissing(found)
	return false
}

// missingContentOf returns an item to fetch if this member should have message
// id's content but doesn't, and nil otherwise.
func (r *Repairer) missingContentOf(v *tables.View, contents *content.Lookup, id mail.ID, placement tables.Placement) *missingContent {
	r.checked.Add(1)
	if !r.mustStore(placement) {
		return nil
	}
	if _, ok := contents.Stat(placement.ID); ok {
		return nil
	}
	m, ok := v.Message(id)
	if !ok || isGivenUp(v, m) {
		return nil
	}
	// If the message was accepted before this process started (at r.startIndex)
	// and the state says that we have its content, the content has vanished
	// from our disk. Report only the first such case, because recordCorruption
	// triggers an urgent scrub.
	self := r.State.Settings().Member(r.Self)
	wasStored := id.Index() <= r.startIndex && self != nil && self.HasContent(m)
	if wasStored && !r.hasReportedVanished.Swap(true) {
		r.scrub.recordCorruption(fmt.Errorf("previously stored content of %s is missing", id))
	}
	return newMissingContent(m)
}

// addMissing queues the items in found, merging any that are already known. It
// keeps finishedQueue sorted so that content with the fewest known copies comes
// first, and then the newest.
func (r *Repairer) addMissing(found []*missingContent) {
	if len(found) == 0 {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	for _, item := range found {
		old := r.missing[item.content.ID]
		if old == nil {
			r.enqueue(item)
			continue
		}

		// Several messages share this content. Track the oldest, since that's
		// the one that limits completeTo, and move the item to the active queue
		// if any of them is undelivered.
		if old.message.IsZero() || item.message.Index() < old.message.Index() {
			old.message = item.message
		}
		if old.active || !item.active {
			continue
		}
		old.active = true
		i := slices.Index(r.finishedQueue, old) // -1 while it's being fetched
		if i >= 0 {
			r.finishedQueue = slices.Delete(r.finishedQueue, i, i+1)
			r.activeQueue = append(r.activeQueue, old)
		}
	}

	slices.SortStableFunc(r.finishedQueue, func(a, b *missingContent) int {
		return cmp.Or(cmp.Compare(a.holderCount, b.holderCount), b.message.Compare(a.message))
	})
}

// updateComplete recomputes completeTo and activeCompleteTo, the indexes
// returned by Complete. Each is 0 until the older messages that it covers have
// been checked. After that, it's the index that scanNew has reached, or the
// index just before the oldest message with missing content if that's lower.
func (r *Repairer) updateComplete() {
	completeTo, activeCompleteTo := r.scan.seenIndex, r.scan.seenIndex
	if !r.scan.backlogEnd.IsZero() {
		completeTo = 0
	}
	if !r.scan.active.done {
		activeCompleteTo = 0
	}

	r.mu.Lock()
	for _, item := range r.missing {
		completeTo = min(completeTo, indexBefore(item.message))
		if item.active {
			activeCompleteTo = min(activeCompleteTo, indexBefore(item.message))
		}
	}
	// Tell Progress whether r.missing lists everything that's missing. If the
	// queues are full, the scan may have paused before finding it all.
	r.survey.isScanComplete = r.scan.backlogEnd.IsZero() && len(r.missing) < maxQueued
	r.mu.Unlock()

	r.completeTo.Store(completeTo)
	r.activeCompleteTo.Store(activeCompleteTo)
}

// indexBefore returns the log index just before the one at which message id was
// accepted.
func indexBefore(id mail.ID) uint64 { return max(id.Index(), 1) - 1 }

// nextID returns the smallest ID greater than id.
func nextID(id mail.ID) mail.ID {
	for i := len(id) - 1; i >= 0; i-- {
		if id[i]++; id[i] != 0 {
			break
		}
	}
	return id
}
