package repair

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/cluster/replica"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// This file fetches missing content from other members, so that any member of a
// shard can take over any of its messages.
//
// The scan (scan.go) adds an item to Repairer.missing for each missing content
// ID. Unless it's being fetched, the item is also in one of two queues.
// activeQueue holds content for undelivered messages, which is fetched first
// and at full speed. finishedQueue holds the rest, which is rate limited so
// that it doesn't slow down new mail.
//
// Failed fetches are retried with exponential backoff. Content is "unavailable"
// after the first failure, and "lost" once the replicated state records that no
// member has it (lost.go).

// missingContent is content that this member should have but doesn't.
type missingContent struct {
	content  mail.Content
	message  mail.ID   // oldest message that uses the content; zero if unknown
	active   bool      // needed by an undelivered message
	corrupt  bool      // we had the content, but it was corrupt
	lost     bool      // marked as lost, so it doesn't hold back Complete
	holders  int       // number of members that had it when the message was accepted
	since    time.Time // start of the delay before the next attempt; zero for no delay
	tries    int       // failed attempts
	notFound int       // consecutive attempts in which every other member reported not having it
}

const (
	// uploadGrace is the delay before fetching a new message's content. A
	// message is accepted as soon as enough members have its content, so the
	// upload to this member may still be in progress.
	uploadGrace  = 2 * time.Second
	maxRetryWait = time.Minute            // cap on the backoff between attempts
	pollInterval = 250 * time.Millisecond // how often to check the queues when nothing is ready
	maxFetches   = 32                     // concurrent fetches, which can share disk syncs
	fetchTimeout = 5 * time.Minute
	// The scan pauses at these limits, since finding more missing content would
	// only waste memory.
	maxQueued      = 2000    // items not yet attempted
	maxUnavailable = 100_000 // items that have failed at least once
)

// enqueueCorrupt queues a fetch to replace corrupt local content, unless the
// content is no longer needed or is already queued.
func (r *Repairer) enqueueCorrupt(id mail.ContentID) {
	v := r.State.View()
	c, ok := v.LookupContent(id)
	v.Close()

	r.mu.Lock()
	defer r.mu.Unlock()
	if ok && r.missing[id] == nil {
		r.counts.Damaged++
		r.enqueue(&missingContent{content: c, active: true, corrupt: true})
	}
}

// enqueue records item as missing and appends it to the appropriate queue. r.mu
// must be held.
func (r *Repairer) enqueue(item *missingContent) {
	r.missing[item.content.ID] = item
	if item.active {
		r.activeQueue = append(r.activeQueue, item)
	} else {
		r.finishedQueue = append(r.finishedQueue, item)
	}
}

// isFull reports whether the scan should pause, because at least limit items
// haven't been attempted yet or too many are unavailable.
func (r *Repairer) isFull(limit int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.missing)-r.unavailable >= limit || r.unavailable >= maxUnavailable
}

// dequeue removes and returns the first item that is ready to be fetched, or
// nil if there isn't one. Active items take priority.
func (r *Repairer) dequeue() *missingContent {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, queue := range []*[]*missingContent{&r.activeQueue, &r.finishedQueue} {
		for i, item := range *queue {
			wait := min(uploadGrace<<min(item.tries, 8), maxRetryWait) // exponential backoff
			if time.Since(item.since) < wait {
				continue
			}
			*queue = slices.Delete(*queue, i, i+1)
			return item
		}
	}
	return nil
}

func (r *Repairer) isActive(item *missingContent) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return item.active
}

// runFetcher fetches queued content, one item at a time, until the member
// stops. Start runs maxFetches of these concurrently.
func (r *Repairer) runFetcher() {
	for item := r.awaitNext(); item != nil; item = r.awaitNext() {
		if r.isActive(item) || r.limiter.wait(r.ctx, item.content.Size) {
			r.fetchOne(item)
		}
	}
}

// awaitNext blocks until an item is ready to be fetched and dequeues it. It
// returns nil when the member stops. Only one idle fetcher polls the queues at
// a time, so the rest can stay asleep.
func (r *Repairer) awaitNext() *missingContent {
	r.polling <- struct{}{}
	defer func() { <-r.polling }()
	for ; r.ctx.Err() == nil; await.Sleep(r.ctx, pollInterval) {
		if !r.isInState() { // we don't know the other members yet, so any fetch would fail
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
	if !isLocal && item.corrupt && item.tries > 0 {
		// No other member could supply a replacement. Check our own copy again
		// in case the read error was transient.
		isLocal = r.Content.Revalidate(id)
	}

	ctx, cancel := context.WithTimeout(r.ctx, fetchTimeout)
	defer cancel()
	// Pull doesn't transfer anything if the content is already here. We only
	// need isLocal to keep the statistics accurate.
	err := r.peers.Pull(ctx, item.content)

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
	if err == nil && item.corrupt { // even if a delivery fetched it first
		r.counts.Repaired++
		r.Logger.Info("repaired corrupt content", "content", id.String(), "bytes", item.content.Size)
	}

	// Don't retry lost content here. fetchLost queues it again as long as
	// another member reports having it.
	if err == nil || !wanted || item.lost {
		delete(r.missing, id)
		if item.tries > 0 {
			r.unavailable--
		}
		return
	}

	// Record the failure and retry later. Any error other than ErrNotFound
	// leaves open whether a member has the content, so it resets notFound.
	item.tries++
	if item.tries == 1 {
		r.unavailable++
	}
	item.notFound++
	if !errors.Is(err, replica.ErrNotFound) {
		item.notFound = 0
	}

	item.since = time.Now()
	r.enqueue(item)
	if r.ctx.Err() == nil {
		r.Logger.Warn("cannot fetch missing content, will retry",
			"content", id.String(), "id", item.message.String(), "tries", item.tries, "error", err)
	}
}
