package repair

import (
	"errors"
	"maps"
	"slices"
	"time"

	"mailraft/cluster/replica"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// This file fetches missing content from other members, so that any member of a
// shard can take over any of its messages.
//
// The scan (scan.go) adds an item to Repairer.missing for each missing content
// ID. Unless it's being fetched, the item is also in one of two queues.
// activeQueue holds content for undelivered messages and replacements for
// corrupt content, which are fetched first and at full speed. finishedQueue
// holds content for delivered messages, which is only kept in case they must be
// delivered again. It's rate limited so that it doesn't slow down new mail.
//
// Failed fetches are retried with exponential backoff. From its first failure,
// an item counts as "unavailable". If every other member repeatedly reports not
// having the content, its messages are "marked as lost" in the replicated state
// (lost.go), and we stop retrying.

// missingContent is content that this member should have but doesn't.
type missingContent struct {
	content mail.Content
	message mail.ID // oldest message that uses the content; zero if unknown
	// active is set if an undelivered message needs the content. The scan may
	// set it later, under Repairer.mu, and move the item to activeQueue.
	active      bool
	holderCount int       // members listed as having it; the scan sorts finishedQueue by fewest first
	delayStart  time.Time // start of the delay before the next attempt; zero for no delay
	tries       int       // failed attempts; if nonzero, the item is counted in Repairer.unavailable
	// notFoundStreak counts consecutive attempts in which every other member
	// reported not having the content. At lostThreshold, runMarkLost marks it
	// as lost.
	notFoundStreak int
}

func newMissingContent(m *tables.Message) *missingContent {
	return &missingContent{content: m.Content, message: m.ID, active: m.Active(), holderCount: len(m.Holders)}
}

const (
	// uploadGrace is the delay before fetching a new message's content. A
	// message is accepted as soon as enough members have its content, so the
	// upload to this member may still be in progress.
	uploadGrace  = 2 * time.Second
	maxRetryWait = time.Minute            // cap on the backoff between attempts
	pollInterval = 250 * time.Millisecond // how often to check the queues when nothing is ready
	maxFetches   = 32                     // concurrent fetches, which can share disk syncs
	// The scan pauses at these limits, since finding more missing content would
	// only waste memory.
	maxQueued      = 2000    // items not yet attempted; higher when scanning new messages
	maxUnavailable = 100_000 // items that have failed at least once
)

// enqueueCorrupt queues a fetch to replace corrupt local content, unless the
// content is no longer needed or is already queued. We don't know which
// messages use the content, so it takes a rescan to find out.
func (r *Repairer) enqueueCorrupt(id mail.ContentID) {
	v := r.State.View()
	c, ok := v.LookupContent(id)
	v.Close()

	r.mu.Lock()
	defer r.mu.Unlock()
	if ok && r.missing[id] == nil {
		if !r.corrupt[id] {
			r.counts.Damaged++
		}
		r.corrupt[id] = true
		r.enqueue(&missingContent{content: c})
	}
	r.Rescan()
}

// recordIntact counts the content as repaired if it was corrupt.
func (r *Repairer) recordIntact(id mail.ContentID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.corrupt[id] {
		delete(r.corrupt, id)
		r.counts.Repaired++
		r.Logger.Info("repaired corrupt content", "content", id.String())
	}
}

// forgetDeletedCorrupt stops tracking corrupt content that no message uses
// anymore, and so will never be repaired.
func (r *Repairer) forgetDeletedCorrupt() {
	r.mu.Lock()
	ids := slices.Collect(maps.Keys(r.corrupt))
	r.mu.Unlock()

	v := r.State.View()
	defer v.Close()
	for _, id := range ids {
		if _, wanted := v.LookupContent(id); !wanted {
			r.mu.Lock()
			delete(r.corrupt, id)
			r.mu.Unlock()
		}
	}
}

// forget removes item from r.missing. If it's still queued, it gets one last
// attempt. r.mu must be held.
func (r *Repairer) forget(item *missingContent) {
	delete(r.missing, item.content.ID)
	if item.tries > 0 {
		r.unavailable--
	}
}

// enqueue records item as missing and appends it to the appropriate queue. r.mu
// must be held.
func (r *Repairer) enqueue(item *missingContent) {
	r.missing[item.content.ID] = item
	if item.active || r.corrupt[item.content.ID] {
		r.activeQueue = append(r.activeQueue, item)
	} else {
		r.finishedQueue = append(r.finishedQueue, item)
	}
}

// hasTooManyFetches reports whether the scan should pause, because at least
// limit items haven't been attempted yet or too many are unavailable.
func (r *Repairer) hasTooManyFetches(limit int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.missing)-r.unavailable >= limit || r.unavailable >= maxUnavailable
}

// hasTooManyActiveFetches is like hasTooManyFetches, but only counts
// activeQueue, so that delivered mail can't hold up undelivered mail.
func (r *Repairer) hasTooManyActiveFetches(limit int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.activeQueue) >= limit+min(r.unavailable, maxUnavailable)
}

// dequeue removes and returns the first item that is ready to be fetched, or
// nil if there isn't one. Active items take priority.
func (r *Repairer) dequeue() *missingContent {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, queue := range []*[]*missingContent{&r.activeQueue, &r.finishedQueue} {
		for i, item := range *queue {
			wait := min(uploadGrace<<min(item.tries, 8), maxRetryWait) // 2s, 4s, 8s and so on
			if time.Since(item.delayStart) < wait {
				continue
			}
			*queue = slices.Delete(*queue, i, i+1)
			return item
		}
	}
	return nil
}

func (r *Repairer) isUrgent(item *missingContent) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return item.active || r.corrupt[item.content.ID]
}

// runFetcher fetches queued content, one item at a time, until the member
// stops. Start runs maxFetches of these concurrently.
func (r *Repairer) runFetcher() {
	for item := r.awaitNext(); item != nil; item = r.awaitNext() {
		// Urgent items bypass the rate limit. wait only returns false if the
		// member is stopping.
		if r.isUrgent(item) || r.limiter.wait(r.ctx, item.content.Size) {
			r.fetchOne(item)
		}
	}
}

// awaitNext blocks until an item is ready to be fetched and dequeues it. It
// returns nil when the member stops. r.pollerLock ensures that only one idle
// fetcher polls the queues while the rest sleep.
func (r *Repairer) awaitNext() *missingContent {
	r.pollerLock <- struct{}{}
	defer func() { <-r.pollerLock }()
	for ; r.ctx.Err() == nil; await.Sleep(r.ctx, pollInterval) {
		if !r.hasAppliedOwnJoin() { // a new member's state is still too old to say who the others are
			continue
		}
		if item := r.dequeue(); item != nil {
			return item
		}
	}
	return nil
}

// fetchOne makes one attempt to fetch item, and requeues it on failure.
func (r *Repairer) fetchOne(item *missingContent) {
	id := item.content.ID
	_, isLocal := r.Content.Stat(id) // the upload may have finished by now
	if !isLocal && item.tries > 0 {
		// No other member could supply it. If we have a corrupt copy, reread it
		// in case the read error was transient.
		isLocal = r.Content.Revalidate(id)
	}

	// Pull succeeds without transferring anything if the content is already
	// here, so we call it either way. isLocal only keeps that case from being
	// counted as a fetch.
	//
	// Don't set a deadline. A canceled transfer starts over, so large messages
	// that share a slow link would never finish. Pull fails by itself if the
	// peer stops sending.
	err := r.peers.Pull(r.ctx, item.content)
	if err == nil {
		r.recordIntact(id)
	}

	v := r.State.View()
	_, wanted := v.LookupContent(id) // false if its last message has since been deleted
	v.Close()

	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil && !isLocal {
		r.counts.Fetched++
		r.counts.FetchedBytes += item.content.Size
		r.survey.recordFetch(item.message, item.content.Size)
	}

	if r.missing[id] != item { // given up in the meantime
		return
	}
	if err == nil || !wanted {
		r.forget(item)
		return
	}

	// Record the failure and retry later. ErrNotFound means that every other
	// member reported not having the content. Any other error leaves that open,
	// so it resets notFoundStreak.
	item.tries++
	if item.tries == 1 {
		r.unavailable++
	}
	item.notFoundStreak++
	if !errors.Is(err, replica.ErrNotFound) {
		item.notFoundStreak = 0
	}

	item.delayStart = time.Now()
	r.enqueue(item)
	if r.ctx.Err() == nil {
		r.Logger.Warn("cannot fetch missing content, will retry",
			"content", id.String(), "id", item.message.String(), "tries", item.tries, "error", err)
	}
}
