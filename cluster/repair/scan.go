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

// This file finds the content that this member lacks, by comparing the messages in the state with the disk. Missing content is
// queued for fetching. The scan also yields the log index up to which nothing is missing. The leader relies on that index before
// it gives this member messages or a vote, so the index must never pass a message that was not checked.
//
// There are two such indexes: completeTo for all messages, and activeCompleteTo for the active ones, which are still
// to be delivered. The ID of a message contains the log index at which it was accepted.

// scan records which messages were already checked for missing content.
//
// Message IDs are ordered by the time of acceptance, so new messages always have
// higher IDs. They are checked as they arrive. After a start, when the state was
// replaced, and after each scrub, all older messages are checked as well, because a file can vanish without
// a trace. This backlog is checked from the newest message to the oldest.
type scan struct {
	next      mail.ID    // messages with lower IDs were checked, or are in the backlog
	seenIndex uint64     // log index at which there were no messages from next on
	backlog   mail.ID    // messages with lower IDs are not checked yet
	active    activeScan // checks undelivered messages before the backlog
	isCounted bool       // countBacklog has run
	damages   int64      // damaged places that the content store had found at the last scan
}

const (
	scanEvery = 250 * time.Millisecond
	restTime  = 750 * time.Millisecond // is added while the state is unchanged, and only damage can be found
	scanMax   = 20_000                 // messages checked in one view, because an open view keeps disk space from being freed
)

// addBacklog makes the backlog of all messages that exist now.
func (r *Repairer) addBacklog() {
	v := r.State.View()
	defer v.Close()
	r.scan = scan{damages: r.scan.damages}
	r.mu.Lock()
	r.survey = survey{round: r.survey.round + 1}
	r.mu.Unlock()
	// Only the newest message is read, because its ID is the end of the range.
	for m := range v.MessagesBack(mail.ID{}, mail.ID{}) {
		r.scan.backlog, r.scan.next = nextID(m.ID), nextID(m.ID)
		break
	}
}

// countBacklog ends the backlog at once if no content is missing. Otherwise it has the missing content counted.
func (r *Repairer) countBacklog() {
	v := r.State.View()
	defer v.Close()
	r.scan.isCounted = true
	if r.hasAllContent(v) {
		r.scan.backlog = mail.ID{}
	} else {
		r.startSurvey(r.scan.backlog)
	}
}

// hasAllContent reports whether this member has all content that the state refers to,
// as after most restarts if there is one shard. This takes a tenth of the time of checking each message.
func (r *Repairer) hasAllContent(v *tables.View) bool {
	contents := r.Content.Lookup()
	throttle := newThrottle(r.ctx)
	for c := range v.Contents(mail.ContentID{}) {
		r.checked.Add(1)
		if _, ok := contents.Stat(c.ID); !ok || r.ctx.Err() != nil {
			return false
		}
		throttle.pause()
	}
	return true
}

// runScan scans for missing content until the member stops.
func (r *Repairer) runScan() {
	for !r.isInState() { // until then, this member does not know its shard
		if !await.Sleep(r.ctx, scanEvery) {
			return
		}
	}

	r.addBacklog()
	for await.Sleep(r.ctx, scanEvery) {
		changed := r.Changed()
		for r.scanSome() && r.ctx.Err() == nil {
			r.updateProgress()
		}
		r.updateProgress()

		if r.completeTo.Load() == r.scan.seenIndex { // nothing is missing
			select {
			case <-changed:
			case <-time.After(restTime):
			case <-r.ctx.Done():
			}
		}
	}
}

// scanSome checks some messages. It returns true if more can be checked at once.
//
//  1. If the store has found new damage or the state was replaced, all earlier progress is void.
//  2. New messages are checked first, then the older active messages, then the rest of the backlog.
//  3. The scan pauses while many contents wait to be fetched (isFull).
//  4. With known damage the rest of the backlog stays unchecked, so completeTo stays 0.
func (r *Repairer) scanSome() (more bool) {
	if n := r.Content.Stats().Damages; n > r.scan.damages {
		r.scrub.recordDamage(fmt.Errorf("%d corrupt regions in content segments", n-r.scan.damages))
		r.scan.damages = n
		r.Rescan()
	}
	if r.rescan.Swap(false) { // before a view is opened, so that the view contains the new state
		r.completeTo.Store(0) // until the scan ends, the leader must not rely on this member
		r.activeCompleteTo.Store(0)
		r.addBacklog()
	}

	if r.isFull(2 * queuedMax) { // new messages get more room in the queues than the backlog
		return false
	}
	if r.scanNew() {
		return true
	}

	hasRoom := !r.isFull(queuedMax) // new messages are checked even without room, otherwise completeTo would not rise
	switch {
	case hasRoom && !r.scan.active.done:
		r.scanActive()
		return true
	case r.HasKnownDamage:
		return false
	case !r.scan.isCounted:
		r.updateProgress() // takeovers need not wait for the count
		r.countBacklog()
	}
	return hasRoom && r.scanBacklog()
}

// scanNew checks messages that were accepted since the last call. It returns true if
// there are more.
func (r *Repairer) scanNew() (more bool) {
	v := r.State.View()
	defer v.Close()
	at := v.Applied().Index
	if at == r.scan.seenIndex {
		return false
	}

	n := 0
	contents := r.Content.Lookup()
	for id, c := range v.MessageContents(r.scan.next) {
		if n++; n > scanMax {
			return true
		}
		r.scan.next = nextID(id)
		if item := r.findMissing(v, contents, id, c); item != nil {
			item.since = time.Now() // the fetch waits a little, because the upload may still be running
			r.addMissing([]*missingContent{item})
		}
	}

	r.scan.seenIndex = at
	return false
}

// scanBacklog checks the newest messages in the backlog. It returns true if more can
// be checked at once.
func (r *Repairer) scanBacklog() (more bool) {
	if r.scan.backlog.IsZero() {
		return false
	}

	v := r.State.View()
	defer v.Close()
	var found []*missingContent
	n := 0
	contents := r.Content.Lookup()
	throttle := newThrottle(r.ctx)
	for id, c := range v.MessageContentsBack(mail.ID{}, r.scan.backlog) {
		n++
		if n > scanMax || len(found) >= queuedMax {
			r.addMissing(found)
			return !r.isFull(queuedMax)
		}
		throttle.pause()
		r.scan.backlog = id
		if item := r.findMissing(v, contents, id, c); item != nil {
			found = append(found, item)
		}
	}

	r.scan.backlog = mail.ID{}
	r.addMissing(found)
	return false
}

// findMissing returns the content of a message if this member keeps it but lacks it, and nil
// otherwise. It also returns nil if the content is marked as lost; see checkLost.
func (r *Repairer) findMissing(v *tables.View, contents *content.Lookup, id mail.ID, c tables.Placement) *missingContent {
	r.checked.Add(1)
	if !r.keeps(c) {
		return nil
	}
	if _, ok := contents.Stat(c.ID); ok {
		return nil
	}
	m, ok := v.Message(id)
	if !ok || m.ContentLost {
		return nil
	}
	self := r.State.Settings().Member(r.Self)
	wasStored := id.Index() <= r.startIndex && self != nil && self.Has(m)
	if wasStored && !r.hasVanished.Swap(true) {
		r.scrub.recordDamage(fmt.Errorf("previously stored content of %s is missing", id))
	}
	return &missingContent{content: c.Content, message: id, active: m.Active(), holders: len(m.Holders)}
}

// addMissing adds contents to the queues, and sorts the queue of finished messages:
// fewest holders first, then newest first.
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

		// Another message has the same content.
		if item.message.Index() < old.message.Index() {
			old.message = item.message
		}
		old.active = old.active || item.active
		i := slices.Index(r.finishedQueue, old) // not found while the content is being fetched
		if i >= 0 && old.active {
			r.finishedQueue = slices.Delete(r.finishedQueue, i, i+1)
			r.activeQueue = append(r.activeQueue, old)
		}
	}

	slices.SortStableFunc(r.finishedQueue, func(a, b *missingContent) int {
		return cmp.Or(cmp.Compare(a.holders, b.holders), b.message.Compare(a.message))
	})
}

// updateProgress computes up to which log index content is complete.
func (r *Repairer) updateProgress() {
	completeTo, activeCompleteTo := r.scan.seenIndex, r.scan.seenIndex
	if !r.scan.backlog.IsZero() {
		completeTo = 0
	}
	if !r.scan.active.done {
		activeCompleteTo = 0
	}

	r.mu.Lock()
	for _, item := range r.missing {
		if item.lost { // no member had it, so it must not hold the indexes back
			continue
		}
		completeTo = min(completeTo, indexBefore(item.message))
		if item.active {
			activeCompleteTo = min(activeCompleteTo, indexBefore(item.message))
		}
	}
	// With full queues, the scan may have paused before it has found all missing content.
	r.survey.exact = r.scan.backlog.IsZero() && len(r.missing) < queuedMax
	r.mu.Unlock()

	r.completeTo.Store(completeTo)
	r.activeCompleteTo.Store(activeCompleteTo)
}

// indexBefore returns the last log index before a message was accepted.
func indexBefore(id mail.ID) uint64 { return max(id.Index(), 1) - 1 }

// nextID returns the ID that follows id.
func nextID(id mail.ID) mail.ID {
	for i := len(id) - 1; i >= 0; i-- {
		if id[i]++; id[i] != 0 {
			break
		}
	}
	return id
}
