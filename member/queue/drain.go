package queue

import (
	"slices"
	"time"

	"mailraft/deliver"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/member/proposal"
)

const (
	handOverMax   = 250 // messages in one command
	drainInterval = 500 * time.Millisecond
	checkInterval = drainInterval / 5 // shortest time between two looks at the state
	// finishTime is how long a draining member delivers messages that no other
	// member could take over. Then it tries again to hand them over.
	finishTime = 10 * time.Second
)

// DrainSelf hands this member's messages over to other members: all of them while an operator drains it or
// while it keeps restarting, and those that take a detour (detour.go). New deliveries are paused meanwhile, because
// a message must not be delivered here after another member has taken it over. DrainSelf runs until the member stops.
//
// The caller must have called d.Pause(true), because a HandOver of the last process may still be committed.
//
// The lease proves recent contact with a majority, and so that the state is fresh. Each round does one of these:
//
//  1. Deliveries are paused and the state is not fresh: they stay paused, because a drain may have begun.
//  2. The member works normally: deliveries are allowed, except while the messages of a detour are handed over.
//  3. It is being drained or keeps restarting: deliveries are paused, and all messages are offered to other members.
//     If some find no taker, deliveries are allowed for finishTime, so that these messages are not stuck.
func (q *Queue) DrainSelf(lease Lease, d *deliver.Deliverer) {
	paused := true
	for {
		changed := q.State.Changed() // before the state is read, so that no change is missed
		var helpers []mail.MemberID
		if q.KeepsRestarting() {
			helpers = q.findHelpers("")
		}

		switch self, fresh := q.ownRow(lease); {
		case !fresh && paused:
			if !await.Sleep(q.ctx, checkInterval) {
				return
			}
			continue
		case !self.Draining && len(helpers) == 0:
			if paused && q.voidHandOvers(lease) {
				d.Pause(false)
				paused = false
			}

			select {
			case detour := <-q.detours:
				d.Pause(true)
				paused = true
				_, _ = q.handOver(d, detour) // if it fails, the next look at the destination repeats it
				continue
			case <-changed:
			case <-q.ctx.Done():
			}
			if !await.Sleep(q.ctx, checkInterval) { // so that the state is not read after each change
				return
			}
			continue
		default:
			d.Pause(true)
			paused = true
			q.acknowledgeDiscards() // gives up the spare content of messages that other members have delivered
			if left, err := q.handOver(d, command.HandOver{IDs: q.listActive(), To: helpers}); err != nil {
				q.Logger.Debug("cannot hand over messages, will retry", "error", err)
			} else if left > 0 && q.voidHandOvers(lease) {
				paused = false
				d.Pause(false) // no other member can take the remaining messages, so deliver them here
				if !await.Sleep(q.ctx, finishTime) {
					return
				}
				continue
			}
		}

		if !await.Sleep(q.ctx, drainInterval) {
			return
		}
	}
}

// ownRow returns this member's row in the state, and whether the state is recent
// enough to rely on it.
func (q *Queue) ownRow(lease Lease) (tables.Member, bool) {
	fresh := lease.Valid() // before the view is opened, so that the view is at least as new as the lease
	v := q.State.View()
	defer v.Close()
	mb, ok := v.Member(q.Self)
	return mb, ok && fresh
}

// listActive returns the messages that this member has to deliver.
func (q *Queue) listActive() (ids []mail.ID) {
	v := q.State.View()
	defer v.Close()
	for msg := range v.Active(q.Self) {
		ids = append(ids, msg.ID)
	}
	return ids
}

// handOver offers the messages of h that are not in flight to other members. It returns
// how many of them no member could take over.
func (q *Queue) handOver(d *deliver.Deliverer, h command.HandOver) (left int, err error) {
	self, _ := q.ownRow(q.Lease)
	h.Member, h.Number = q.Self, self.HandOverNumber // the state machine accepts each number once
	v := q.State.View()
	batches := v.Batches(slices.DeleteFunc(h.IDs, d.InFlight), handOverMax)
	v.Close()
	for _, some := range batches {
		if q.ctx.Err() != nil {
			break
		}
		h.IDs = some
		n, err := q.proposeHandOver(h)
		if err != nil {
			return 0, err
		}
		h.Number++
		left += len(some) - n
	}
	return left, nil
}

// voidHandOvers commits an empty HandOver. From then on, earlier HandOver commands whose
// result is unknown are refused, so their messages may be delivered here. It returns
// false if it did not succeed.
func (q *Queue) voidHandOvers(lease Lease) bool {
	self, _ := q.ownRow(lease)
	_, err := q.proposeHandOver(command.HandOver{Member: q.Self, Number: self.HandOverNumber})
	return err == nil
}

// proposeHandOver commits a HandOver, and returns how many messages other members have
// taken over.
func (q *Queue) proposeHandOver(h command.HandOver) (int, error) {
	a, err := proposal.RefusalAsError(q.Proposer.ProposeAndApply(q.ctx, command.KindHandOver, h))
	return a.Count, err
}
