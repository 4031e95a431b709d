package repair

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/content"
)

// This file finds the content (the bytes of messages) that this member lacks, by comparing the
// messages in the state with the disk. Missing content is queued for fetching. The scan also yields the
// log index up to which nothing is missing. The leader relies on that index before it gives this
// member messages or a vote, so the index must never pass a message that was not checked.
//
// There are two such indexes: completeTo for all messages, and activeCompleteTo for the active ones, which are still
// to be delivered. The ID of a message contains the log index at which it was accepted.

// scan records which messages were already checked for missing content.
//
// Message IDs are ordered by the time of acceptance, so new messages always have
// higher IDs. They are checked as they arrive. After a start, or when the state was
// replaced, older messages are checked as well. This backlog is a list of ID ranges,
// and is checked from the newest message to the oldest.
type scan struct {
	next      mail.ID    // messages with lower IDs were checked, or are in backlog
	seenIndex uint64     // log index at which there were no messages from next on
	backlog   []idRange  // in ascending order
	active    activeScan // checks undelivered messages before the backlog
	damages   int64      // damaged places that the content store had found at the last scan

	saved   string // progress as it was last saved
	savedAt time.Time
}

// idRange contains the messages with Low <= ID < High.
type idRange struct{ Low, High mail.ID }

const (
	scanEvery    = 250 * time.Millisecond
	restTime     = 750 * time.Millisecond // is added while the state is unchanged, and only damage can be found
	saveEvery    = 2 * time.Second        // saves the progress
	scanMax      = 20_000                 // messages checked in one view, because an open view keeps disk space from being released
	rangesMax    = 64                     // in the saved progress
	throttleRows = 100                    // messages between two calls of throttle.pause
)

// keyProgress is the key under which the progress is saved. It is not replicated.
const keyProgress = "refill"

// savedProgress is the saved progress. After a restart, the scan continues from there.
type savedProgress struct {
	Next    mail.ID          `json:"next"`
	Todo    []idRange        `json:"todo,omitempty"`   // not checked yet, or known to be missing
	Damaged []mail.ContentID `json:"lost,omitempty"`   // not replaced yet
	Volume  string           `json:"volume,omitempty"` // the content directory that was checked
}

// SuspendProgress deletes the saved progress, except the list of damaged contents, so
// that all messages are checked after this start.
//
// The content store reports only once that it has repaired something. If the process dies
// before it reacts, the next one must check all messages. So the caller suspends the
// progress before it opens the store, and calls resume if the store opens without damage.
// resume does nothing if another content directory was checked before.
func SuspendProgress(rows Rows) (resume func(volume string)) {
	was, ok := rows.Own(keyProgress)
	var row savedProgress
	if !ok || json.Unmarshal(was, &row) != nil {
		return func(string) {}
	}
	b, _ := json.Marshal(savedProgress{Damaged: row.Damaged}) // cannot fail for this type
	rows.SetOwn(keyProgress, b)
	rows.Sync()
	return func(volume string) {
		if volume == row.Volume {
			rows.SetOwn(keyProgress, was)
		}
	}
}

// loadProgress continues where the last process ended.
func (r *Repairer) loadProgress() {
	var row savedProgress
	if b, ok := r.Rows.Own(keyProgress); ok && json.Unmarshal(b, &row) != nil {
		row = savedProgress{}
	}
	for _, id := range row.Damaged {
		if err := r.Content.Verify(id); errors.Is(err, content.ErrNotFound) {
			r.fetchDamaged(id)
		} else if err != nil { // if there is no error, it was replaced just before the last process ended
			r.Refetch(err)
		}
	}
	r.scan.backlog, r.scan.next = row.Todo, row.Next
	r.addBacklog()
}

// addBacklog adds all messages to the backlog that exist now and were not checked.
func (r *Repairer) addBacklog() {
	v := r.State.View()
	defer v.Close()
	// Only the newest message is read, because its ID is the end of the range.
	for m := range v.MessagesBack(r.scan.next, mail.ID{}) {
		end := nextID(m.ID)
		r.scan.backlog = append(r.scan.backlog, idRange{Low: r.scan.next, High: end})
		r.scan.next = end
		break
	}
	fromFirstMessage := len(r.scan.backlog) > 0 && r.scan.backlog[0].Low.IsZero()
	if fromFirstMessage && r.hasAllContent(v) {
		r.scan.backlog = nil
	}
	r.scan.active.done = len(r.scan.backlog) == 0
	if !r.scan.active.done {
		r.startSurvey(slices.Clone(r.scan.backlog))
	}
}

// hasAllContent reports whether this member has all content that the state refers to,
// as after most restarts if there is one shard. This takes a tenth of the time of checking each message.
func (r *Repairer) hasAllContent(v *tables.View) bool {
	n := 0
	contents := r.Content.Lookup()
	throttle := newThrottle(r.ctx)
	for c := range v.Contents(mail.ContentID{}) {
		r.checked.Add(1)
		if _, ok := contents.Stat(c.ID); !ok || r.ctx.Err() != nil {
			return false
		}
		if n++; n%throttleRows == 0 {
			throttle.pause()
		}
	}
	return true
}

// runScan scans for missing content until the member stops.
func (r *Repairer) runScan() {
	for !r.isInState() { // until then, this member does not know its shard
		if !r.sleep(scanEvery) {
			return
		}
	}
	r.loadProgress()
	for r.sleep(scanEvery) {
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
	r.saveProgress()
}

// scanSome checks some messages. It returns true if more can be checked at once.
//
//  1. If the store has found new damage or the state was replaced, all earlier progress is void.
//  2. New messages are checked first, then the older active messages, then the rest of the backlog.
//  3. The scan pauses while many contents wait to be fetched (isFull).
func (r *Repairer) scanSome() (more bool) {
	if n := r.Content.Stats().Damages; n > r.scan.damages {
		r.scrub.recordDamage(fmt.Errorf("%d damaged places in content segments", n-r.scan.damages))
		r.scan.damages = n
		r.Rescan()
	}
	if r.rescan.Swap(false) { // before a view is opened, so that the view contains the new state
		r.completeTo.Store(0) // until the scan ends, the leader must not rely on this member
		r.activeCompleteTo.Store(0)
		r.scan = scan{damages: r.scan.damages, saved: r.scan.saved, savedAt: r.scan.savedAt}
		r.addBacklog()
	}
	if r.isFull(2 * queuedMax) { // new messages get more room in the queues than the backlog
		return false
	}
	if r.scanNew() {
		return true
	}
	if r.isFull(queuedMax) {
		return false // new messages are still checked, otherwise completeTo would not rise
	}
	if !r.scan.active.done {
		r.scanActive()
		return true
	}
	return r.scanBacklog()
}

// scanNew checks messages that were accepted since the last call. It returns true if
// there are more.
func (r *Repairer) scanNew() (more bool) {
	v := r.State.View()
	defer v.Close()
	at := v.Tables.Applied().Index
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
	if len(r.scan.backlog) == 0 {
		return false
	}
	last := &r.scan.backlog[len(r.scan.backlog)-1]
	v := r.State.View()
	defer v.Close()
	var found []*missingContent
	n := 0
	contents := r.Content.Lookup()
	throttle := newThrottle(r.ctx)
	for id, c := range v.MessageContentsBack(last.Low, last.High) {
		n++
		if n > scanMax || len(found) >= queuedMax {
			r.addMissing(found)
			return !r.isFull(queuedMax)
		}
		if n%throttleRows == 0 {
			throttle.pause()
		}
		last.High = id
		if item := r.findMissing(v, contents, id, c); item != nil {
			found = append(found, item)
		}
	}
	r.scan.backlog = r.scan.backlog[:len(r.scan.backlog)-1]
	r.addMissing(found)
	return len(r.scan.backlog) > 0 && !r.isFull(queuedMax)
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
	return &missingContent{content: c.Content, message: id, active: m.Active(), copies: len(m.Holders)}
}

// addMissing adds contents to the queues, and sorts the queue of finished messages:
// fewest copies first, then newest first.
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
		return cmp.Or(cmp.Compare(a.copies, b.copies), -slices.Compare(a.message[:], b.message[:]))
	})
}

// updateProgress computes up to which log index content is complete, and saves the
// progress of the scan from time to time.
func (r *Repairer) updateProgress() {
	completeTo, activeCompleteTo := r.scan.seenIndex, r.scan.seenIndex
	for _, s := range r.scan.backlog {
		completeTo = min(completeTo, indexBefore(s.Low))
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
	r.survey.exact = len(r.scan.backlog) == 0
	r.mu.Unlock()
	r.completeTo.Store(completeTo)
	r.activeCompleteTo.Store(activeCompleteTo)
	if time.Since(r.scan.savedAt) > saveEvery {
		r.saveProgress()
	}
}

// indexBefore returns the last log index before a message was accepted.
func indexBefore(id mail.ID) uint64 { return max(id.Index(), 1) - 1 }

// saveProgress saves what the next process must check: the backlog, and the messages
// whose content is known to be missing.
func (r *Repairer) saveProgress() {
	row := savedProgress{Next: r.scan.next, Todo: slices.Clone(r.scan.backlog), Volume: r.Volume}
	r.mu.Lock()
	for _, item := range r.missing {
		if item.message.IsZero() { // found as a damaged copy, not through a message
			row.Damaged = append(row.Damaged, item.content.ID)
		} else {
			row.Todo = append(row.Todo, idRange{Low: item.message, High: nextID(item.message)})
		}
	}
	r.mu.Unlock()
	row.Todo = mergeRanges(row.Todo)
	slices.SortFunc(row.Damaged, func(a, b mail.ContentID) int { return slices.Compare(a[:], b[:]) })
	r.scan.savedAt = time.Now()
	b, _ := json.Marshal(row) // cannot fail for this type
	if string(b) != r.scan.saved {
		r.Rows.SetOwn(keyProgress, b)
		r.scan.saved = string(b)
		if len(row.Damaged) > 0 { // no scan would find the damaged contents again, and an idle member rarely syncs
			r.Rows.Sync()
		}
	}
}

// mergeRanges sorts ranges and joins those that touch. If there are too many, it
// joins the last ones although they do not touch, so that some messages are checked
// twice.
func mergeRanges(ranges []idRange) []idRange {
	slices.SortFunc(ranges, func(a, b idRange) int { return slices.Compare(a.Low[:], b.Low[:]) })
	var out []idRange
	for _, s := range ranges {
		if len(out) > 0 {
			last := &out[len(out)-1]
			touches := slices.Compare(s.Low[:], last.High[:]) <= 0
			if touches || len(out) == rangesMax {
				if slices.Compare(s.High[:], last.High[:]) > 0 {
					last.High = s.High
				}
				continue
			}
		}
		out = append(out, s)
	}
	return out
}

// nextID returns the ID that follows id.
func nextID(id mail.ID) mail.ID {
	for i := len(id) - 1; i >= 0; i-- {
		if id[i]++; id[i] != 0 {
			break
		}
	}
	return id
}
