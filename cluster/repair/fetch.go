package repair

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/cluster/replica"
	"mailraft/internal/mail"
)

// missingContent is a content that this member should have, but does not.
type missingContent struct {
	content  mail.Content
	row      mail.ID // the first message that refers to it; zero if unknown
	active   bool    // one of its messages is still to be delivered
	damaged  bool    // this member had a copy, but it is damaged
	lost     bool    // its messages are marked as lost, so it does not count as missing
	copies   int     // members that had it when its message was accepted
	since    time.Time
	tries    int
	notFound int // consecutive tries in which all other members answered that they lack it
}

const (
	// uploadGrace is how long to wait before a missing content is fetched. Its
	// upload to this member may still be running, because a message is accepted
	// as soon as a majority has the content.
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

// fetchDamaged has a content fetched again whose copy on this member is damaged.
func (r *Repairer) fetchDamaged(id mail.ContentID) {
	v := r.State.View()
	c, ok := v.HasContent(id)
	v.Close()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts.Damaged++
	if ok && r.missing[id] == nil {
		r.enqueue(&missingContent{content: c, active: true, damaged: true})
	}
}

// enqueue adds a content to those that are fetched. The caller holds mu.
func (r *Repairer) enqueue(a *missingContent) {
	r.missing[a.content.ID] = a
	if a.active {
		r.activeQueue = append(r.activeQueue, a)
	} else {
		r.finishedQueue = append(r.finishedQueue, a)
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
	for _, q := range []*[]*missingContent{&r.activeQueue, &r.finishedQueue} {
		for i, a := range *q {
			wait := min(uploadGrace<<min(a.tries, 8), retryWaitMax)
			if time.Since(a.since) < wait {
				continue
			}
			*q = slices.Delete(*q, i, i+1)
			return a
		}
	}
	return nil
}

func (r *Repairer) isActive(a *missingContent) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return a.active
}

// fetchQueued fetches one content after the other until the member stops.
func (r *Repairer) fetchQueued() {
	for r.ctx.Err() == nil {
		var a *missingContent
		if r.isInState() { // otherwise the other members are unknown, and each try would fail
			a = r.next()
		}
		if a == nil {
			r.sleep(idleTime)
			continue
		}
		if r.isActive(a) || r.limiter.wait(r.ctx, a.content.Size) {
			r.fetchOne(a)
		}
	}
}

// fetchOne tries to fetch a content. If that fails, the content goes back into its
// queue.
func (r *Repairer) fetchOne(a *missingContent) {
	id := a.content.ID
	_, came := r.Content.Stat(id)          // its upload ended meanwhile
	if !came && a.damaged && a.tries > 0 { // no other member has it, and the read error may have been temporary
		came = r.Content.Reconsider(id)
	}
	ctx, cancel := context.WithTimeout(r.ctx, fetchTimeout)
	defer cancel()
	err := r.peers.Pull(ctx, a.content)
	v := r.State.View()
	_, wanted := v.HasContent(id)
	v.Close()
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil && !came {
		r.counts.Fetched++
		r.counts.FetchedBytes += a.content.Size
		r.survey.fetched(a.content.Size)
	}
	if err == nil && a.damaged && !came {
		r.counts.Repaired++
		r.Logger.Info("replaced damaged content with a copy from another member", "content", id.String(), "bytes", a.content.Size)
	}
	if err == nil || !wanted || a.lost { // fetchLost adds a lost one again when a member has found it
		if delete(r.missing, id); a.tries > 0 {
			r.unavailable--
		}
		return
	}
	if a.tries++; a.tries == 1 {
		r.unavailable++
	}
	if a.notFound++; !errors.Is(err, replica.ErrNotFound) {
		a.notFound = 0
	}
	a.since = time.Now()
	r.enqueue(a)
	if r.ctx.Err() == nil {
		r.Logger.Warn("cannot fetch missing content, will retry", "content", id.String(), "id", a.row.String(), "tries", a.tries, "error", err)
	}
}
