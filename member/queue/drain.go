package queue

import (
	"slices"
	"time"

	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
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

// Deliverer is the part of package deliver that is needed to drain this member.
type Deliverer interface {
	// Hold(true) prevents new deliveries until Hold(false). Running ones continue.
	Hold(on bool)
	// InFlight reports whether a message is being delivered at the moment.
	InFlight(mail.ID) bool
}

// DrainSelf hands this member's messages over to other members while an operator drains it, for example before
// maintenance. New deliveries are held meanwhile, because a message must not be delivered here after another
// member has taken it over. DrainSelf runs until the member stops.
//
// The caller must have called d.Hold(true). DrainSelf allows deliveries as soon as the
// lease is valid and the state shows that the member is not being drained.
//
// The lease proves recent contact with a majority, and so that the state is fresh. Each round does one of these:
//
//  1. Deliveries are held and the state is not fresh: they stay held, because a drain may have begun.
//  2. The member is not being drained: deliveries are allowed.
//  3. It is being drained: deliveries are held, and the messages are offered to other members. If some find no taker,
//     deliveries are allowed for finishTime, so that these messages are not stuck.
func (q *Queue) DrainSelf(lease Lease, d Deliverer) {
	held := true
	for {
		changed := q.State.Changed() // before the state is read, so that no change is missed
		switch self, fresh := q.ownRow(lease); {
		case !fresh && held:
			if !cluster.Sleep(q.ctx, checkInterval) {
				return
			}
			continue
		case !self.Draining:
			if held {
				d.Hold(false)
				held = false
			}
			q.waitForChange(changed)
			if q.ctx.Err() != nil {
				return
			}
			continue
		default:
			d.Hold(true)
			held = true
			q.acknowledgeDiscards() // gives up the spare copies of messages that other members have delivered
			if left, err := q.handOver(d); err != nil {
				q.Logger.Debug("cannot hand over messages, will retry", "error", err)
			} else if left > 0 && q.voidHandOvers(lease) {
				held = false
				d.Hold(false) // no other member can take the remaining messages, so deliver them here
				if !cluster.Sleep(q.ctx, finishTime) {
					return
				}
				continue
			}
		}
		if !cluster.Sleep(q.ctx, drainInterval) {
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

// waitForChange waits until the state changes, and a little longer, so that it is not
// read after each change.
func (q *Queue) waitForChange(changed <-chan struct{}) {
	select {
	case <-changed:
	case <-q.ctx.Done():
	}
	cluster.Sleep(q.ctx, checkInterval)
}

// handOver offers all messages that are not in flight to other members. It returns
// how many of them no member could take over.
func (q *Queue) handOver(d Deliverer) (left int, err error) {
	v := q.State.View()
	self, _ := v.Member(q.Self)
	var ids []mail.ID
	for msg := range v.Active(q.Self) {
		if !d.InFlight(msg.ID) {
			ids = append(ids, msg.ID)
		}
	}
	v.Close()
	number := self.HandOverNumber // the state machine accepts each number once
	for some := range slices.Chunk(ids, handOverMax) {
		if q.ctx.Err() != nil {
			break
		}
		n, err := q.proposeHandOver(command.HandOver{Member: q.Self, IDs: some, Number: number})
		if err != nil {
			return 0, err
		}
		number++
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
