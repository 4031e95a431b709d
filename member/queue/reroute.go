package queue

import (
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/member/proposal"
)

// A message gets its destination when it is accepted. If an administrator then moves the mailbox or changes a
// route in the directory, the queued message must follow. This file finds such messages, and proposes to reroute them.
//
// They are found in two ways. Schedule checks each message when its delivery is due, and passes it to Reroute.
// followDirectory searches all undelivered (active) messages of this member after a change.

const (
	rerouteInterval   = time.Second
	rerouteRecipients = 500  // a command is full when its messages have so many recipients
	reroutePage       = 5000 // messages read from one view, because an open view keeps old state on the disk
)

// Reroute has messages rerouted in the background. It returns at once. If it is busy, it
// ignores the messages, and Schedule finds them again.
func (q *Queue) Reroute(ids []mail.ID) {
	select {
	case q.moved <- ids:
	default:
	}
}

// rerouteMoved reroutes the messages that were passed to Reroute. They are due, and their delivery waits for this.
func (q *Queue) rerouteMoved() {
	for {
		select {
		case ids := <-q.moved:
			v := q.State.View()
			batches := v.Batches(ids, len(ids))
			v.Close()
			for _, batch := range batches {
				for !q.proposeReroute(batch) && await.Sleep(q.ctx, rerouteInterval) {
				}
			}
		case <-q.ctx.Done():
			return
		}
	}
}

// followDirectory reroutes the messages that are not due, after each change of the directory: those
// that wait for a later attempt, for a dead server, or for the end of a suspension. It pauses
// ten times as long as it has searched, so that many changes do not keep it busy.
func (q *Queue) followDirectory() {
	const never = -1
	done := int64(never) // number of changes of the directory at the last complete search
	pause := rerouteInterval
	for await.Sleep(q.ctx, pause) {
		changes := q.State.DirectoryChanges()
		began := time.Now()
		if changes == done || !q.Lease.Valid() {
			continue
		}
		if q.rerouteAll() {
			done = changes
		}
		pause = max(rerouteInterval, 10*time.Since(began))
	}
}

// rerouteAll reroutes all active messages of this member whose destination has changed. It
// returns false if it could not finish.
func (q *Queue) rerouteAll() bool {
	var from mail.ID
	for more := true; more; {
		var moved []mail.ID
		moved, from, more = q.findMoved(from)
		if len(moved) > 0 && !q.proposeReroute(moved) {
			return false
		}
	}
	return q.ctx.Err() == nil
}

// findMoved returns messages that must be rerouted, beginning at the ID from. If there may be
// more, it returns the ID to continue with.
func (q *Queue) findMoved(from mail.ID) (moved []mail.ID, next mail.ID, more bool) {
	v := q.State.View()
	defer v.Close()
	seen, recipients := 0, 0
	for m := range v.ActiveFrom(q.Self, from) {
		seen++
		if seen > reroutePage || recipients >= rerouteRecipients {
			return moved, m.ID, true
		}
		for i := range m.Recipients {
			if queue.NeedsReroute(v.Tables, m, i) {
				moved = append(moved, m.ID)
				recipients += len(m.Recipients)
				break
			}
		}
	}
	return moved, from, false
}

func (q *Queue) proposeReroute(ids []mail.ID) bool {
	a, err := proposal.RefusalAsError(q.Proposer.ProposeAndApply(q.ctx, command.KindReroute, command.Reroute{IDs: ids}))
	if err != nil {
		q.Logger.Debug("cannot reroute messages after a directory change, will retry",
			"messages", len(ids), "error", err)
		return false
	}
	q.Logger.Info("rerouted messages after a directory change", "messages", a.Count)
	return true
}
