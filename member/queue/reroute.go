package queue

import (
	"time"

	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/internal/mail"
	"mailraft/member/proposal"
)

const (
	rerouteInterval   = time.Second
	rerouteRecipients = 500  // of the messages in one command, at most one message more
	reroutePage       = 5000 // messages read from one view, which keeps old state on the disk
)

// Reroute has messages rerouted in the background. It returns at once. If it is busy, it
// ignores the messages, and Schedule finds them again.
func (q *Queue) Reroute(ids []mail.ID) {
	select {
	case q.moved <- ids:
	default:
	}
}

// rerouteMoved reroutes due messages, which are not attempted before.
func (q *Queue) rerouteMoved() {
	for {
		select {
		case ids := <-q.moved:
			for !q.proposeReroute(ids) && cluster.Sleep(q.ctx, rerouteInterval) {
			}
		case <-q.ctx.Done():
			return
		}
	}
}

// followDirectory reroutes the other messages after each change of the directory: those
// that wait for a later attempt, for a dead server, or for the end of a suspension. It pauses
// ten times as long as it has searched, so that many changes do not keep it busy.
func (q *Queue) followDirectory() {
	done, pause := int64(-1), rerouteInterval
	for cluster.Sleep(q.ctx, pause) {
		changes, began := q.State.DirectoryChanges(), time.Now()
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
		if moved, from, more = q.findMoved(from); len(moved) > 0 && !q.proposeReroute(moved) {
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
		if seen++; seen > reroutePage || recipients >= rerouteRecipients {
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
		q.Logger.Debug("cannot reroute messages after a change of the directory, will retry", "messages", len(ids), "error", err)
		return false
	}
	q.Logger.Info("messages were rerouted, because the directory has changed", "messages", a.Count)
	return true
}
