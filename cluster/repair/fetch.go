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

// This file fetches content that this member lacks from other members, so that each member can take over any message of
// its shard. Content of undelivered messages comes first and at full speed. Content of delivered messages is fetched at
// a limited rate, so that new mail does not suffer. A fetch that fails is repeated after a growing pause.
//
// Each missing content is in Repairer.missing and, unless it is being fetched, in one of two queues: activeQueue if a
// message with it is still to be delivered, otherwise finishedQueue. A content is "unavailable" after its first try
// has failed. It is "lost" when the state records that no member has it (lost.go). The "scan" is the search that
// finds missing content (scan.go).

// missingContent is a content that this member should have, but does not.
type missingContent struct {
	content  mail.Content
	message  mail.ID   // the first message that refers to it; zero if unknown
	active   bool      // one of its messages is still to be delivered
	damaged  bool      // this member had the content, but it is damaged
	lost     bool      // its messages are marked as lost, so it does not count as missing
	holders  int       // members that had it when its message was accepted
	since    time.Time // when the pause before the next try began; zero if there is no pause
	tries    int       // that have failed
	notFound int       // consecutive tries in which all other members answered that they lack it
}

const (
	// uploadGrace is how long to wait before a missing content is fetched. Its
	// upload to this member may still be running, because a message is accepted
	// as soon as enough members have the content.
	uploadGrace  = 2 * time.Second
	retryWaitMax = time.Minute            // between two tries to fetch the same content
	idleTime     = 250 * time.Millisecond // when no missing content can be tried
	fetchesMax   = 32                     // at once; they share the syncs of the disk
	fetchTimeout = 5 * time.Minute
	// The scan pauses while so many missing contents are known that it would only
	// use memory to find more.
	queuedMax      = 2000    // not tried yet
	unavailableMax = 100_000 // could not be fetched yet
)

// fetchDamaged has a content fetched again that is damaged on this member.
func (r *Repairer) fetchDamaged(id mail.ContentID) {
	v := r.State.View()
	c, ok := v.HasContent(id)
	v.Close()

	r.mu.Lock()
	defer r.mu.Unlock()
	if ok && r.missing[id] == nil {
		r.counts.Damaged++
		r.enqueue(&missingContent{content: c, active: true, damaged: true})
	}
}

// enqueue adds a content to those that are fetched. The caller holds mu.
func (r *Repairer) enqueue(item *missingContent) {
	r.missing[item.content.ID] = item
	if item.active {
		r.activeQueue = append(r.activeQueue, item)
	} else {
		r.finishedQueue = append(r.finishedQueue, item)
	}
}

// isFull reports whether the scan must pause. limit is how many missing contents may
// be known that were not tried yet.
func (r *Repairer) isFull(limit int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.missing)-r.unavailable >= limit || r.unavailable >= unavailableMax
}

// next removes the first content from the queues that can be tried now. It returns
// nil if there is none.
func (r *Repairer) next() *missingContent {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, queue := range []*[]*missingContent{&r.activeQueue, &r.finishedQueue} {
		for i, item := range *queue {
			wait := min(uploadGrace<<min(item.tries, 8), retryWaitMax) // doubles with each try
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

// fetchQueued fetches one content after the other until the member stops.
func (r *Repairer) fetchQueued() {
	for item := r.awaitNext(); item != nil; item = r.awaitNext() {
		if r.isActive(item) || r.limiter.wait(r.ctx, item.content.Size) {
			r.fetchOne(item)
		}
	}
}

// awaitNext returns the next content that can be tried, or nil when the member stops. Only one of the idle
// fetchers looks at the queues, so that the other fetchers need not wake up.
func (r *Repairer) awaitNext() *missingContent {
	r.looking <- struct{}{}
	defer func() { <-r.looking }()
	for ; r.ctx.Err() == nil; await.Sleep(r.ctx, idleTime) {
		if !r.isInState() { // the other members are unknown, so each try would fail
			continue
		}
		if item := r.next(); item != nil {
			return item
		}
	}
	return nil
}

// fetchOne tries to fetch a content. If that fails, the content goes back into its
// queue.
func (r *Repairer) fetchOne(item *missingContent) {
	id := item.content.ID
	_, isHere := r.Content.Stat(id) // its upload may have ended meanwhile
	if !isHere && item.damaged && item.tries > 0 {
		// No other member could replace the damaged content. The read error may have been temporary.
		isHere = r.Content.Reconsider(id)
	}

	ctx, cancel := context.WithTimeout(r.ctx, fetchTimeout)
	defer cancel()
	// Pull transfers nothing if the content is here. isHere only keeps such a content from being counted as fetched.
	err := r.peers.Pull(ctx, item.content)

	v := r.State.View()
	_, wanted := v.HasContent(id) // false if its last message was deleted meanwhile
	v.Close()

	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil && !isHere {
		r.counts.Fetched++
		r.counts.FetchedBytes += item.content.Size
		r.survey.fetched(item.message, item.content.Size)
	}
	if err == nil && item.damaged { // also if a delivery has fetched it first
		r.counts.Repaired++
		r.Logger.Info("repaired corrupt content", "content", id.String(), "bytes", item.content.Size)
	}

	// A lost content is not tried again until a member has found it; see fetchLost.
	if err == nil || !wanted || item.lost {
		delete(r.missing, id)
		if item.tries > 0 {
			r.unavailable--
		}
		return
	}

	// Count the failure. notFound counts only the attempts in a row at which no peer had the content.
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
