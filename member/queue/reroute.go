package queue

import (
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/member/proposal"
)

// A message's destinations are chosen when it's accepted. If an administrator
// later moves a mailbox or changes a route in the directory, queued messages
// have to be rerouted.
//
// We detect these misrouted messages in two ways. Schedule checks each message
// as it becomes due and passes it to Reroute if necessary. In addition,
// rerouteAfterDirectoryChanges scans all of this member's active (undelivered) messages
// after a directory change.

const (
	rerouteInterval      = time.Second
	maxRerouteRecipients = 500  // a command is full once its messages have this many recipients
	reroutePageSize      = 5000 // messages read per view (snapshot) of the state, since an open view keeps old data on disk
)

// Reroute reroutes messages in the background without blocking. If the worker
// is backed up, the request is dropped, and Schedule will find the same
// messages again.
func (q *Queue) Reroute(ids []mail.ID) {
	select {
	case q.reroutes <- ids:
	default:
	}
}

// rerouteDue processes the messages passed to Reroute until the member stops.
// These messages are already due, and can't be delivered until they've been
// rerouted.
func (q *Queue) rerouteDue() {
	for {
		select {
		case ids := <-q.reroutes:
			v := q.State.View()
			// Passing len(ids) removes the limit on messages per batch. Batches
			// still splits them by recipient count, so that each command fits
			// in a log entry.
			batches := v.Batches(ids, len(ids))
			v.Close()
			for _, batch := range batches {
				// Retry until the batch succeeds or the member stops.
				for !q.proposeReroute(batch) && await.Sleep(q.ctx, rerouteInterval) {
				}
			}
		case <-q.ctx.Done():
			return
		}
	}
}

// rerouteAfterDirectoryChanges scans for misrouted messages after each directory change,
// until the member stops. This catches messages that Schedule doesn't see
// because they're waiting for a retry, for a server to come back, or to be
// resumed. After a scan, it sleeps for at least ten times as long as the scan
// took, so that frequent changes can't keep it busy.
func (q *Queue) rerouteAfterDirectoryChanges() {
	const never = -1
	scannedAt := int64(never) // value of DirectoryChanges at the last complete scan
	delay := rerouteInterval
	for await.Sleep(q.ctx, delay) {
		changes := q.State.DirectoryChanges()
		start := time.Now()
		// Without a lease, our state may be stale.
		if changes == scannedAt || !q.Lease.Valid() {
			continue
		}
		if q.rerouteAll() {
			scannedAt = changes
		}
		delay = max(rerouteInterval, 10*time.Since(start))
	}
}

// rerouteAll reroutes all of this member's active messages whose destination
// has changed, and reports whether it finished.
func (q *Queue) rerouteAll() bool {
	var from mail.ID
	for more := true; more; {
		var misrouted []mail.ID
		misrouted, from, more = q.findMisrouted(from)
		if len(misrouted) > 0 && !q.proposeReroute(misrouted) {
			return false
		}
	}
	return q.ctx.Err() == nil
}

// findMisrouted returns a batch of messages that need rerouting, scanning from
// the given ID. If more is true, the caller should continue at next.
func (q *Queue) findMisrouted(from mail.ID) (misrouted []mail.ID, next mail.ID, more bool) {
	v := q.State.View()
	defer v.Close()
	seen, recipients := 0, 0
	for m := range v.ActiveFrom(q.Self, from) {
		seen++
		if seen > reroutePageSize || recipients >= maxRerouteRecipients {
			return misrouted, m.ID, true
		}
		for i := range m.Recipients {
			if queue.NeedsReroute(v.Tables, m, i) {
				misrouted = append(misrouted, m.ID)
				recipients += len(m.Recipients)
				break
			}
		}
	}
	return misrouted, from, false
}

// proposeReroute has the state machine look up new destinations for the given
// messages, and reports whether it succeeded.
func (q *Queue) proposeReroute(ids []mail.ID) bool {
	result, err := proposal.RejectionAsError(q.Proposer.ProposeAndApply(q.ctx, command.KindReroute, command.Reroute{IDs: ids}))
	if err != nil {
		q.Logger.Debug("cannot reroute messages after a directory change, will retry",
			"messages", len(ids), "error", err)
		return false
	}
	q.Logger.Info("rerouted messages after a directory change", "messages", result.Count)
	return true
}
