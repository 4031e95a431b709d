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
	maxHandOver   = 250 // messages per HandOver command
	drainInterval = 500 * time.Millisecond
	checkInterval = drainInterval / 5 // minimum time between reads of the state
	// localDeliveryPeriod is how long a draining member spends delivering
	// messages that no other member could take, before trying to hand them over
	// again.
	localDeliveryPeriod = 10 * time.Second
)

// DrainSelf hands this member's messages over to other members when necessary,
// and runs until the member stops. It hands over all messages while the member
// is being drained or is in a restart loop, and otherwise only those that need
// a detour (see detour.go). It pauses d during a handover, because a message
// must not be delivered here once another member owns it.
//
// The caller must call d.Pause(true) first, since a HandOver proposed before
// the last restart could still be committed.
//
// Each iteration handles one of three cases:
//
//   - If deliveries are paused and lease isn't valid, they stay paused. The
//     local state may be stale, so a drain could have started without our
//     knowledge.
//   - In normal operation, deliveries run except during a detour's handover.
//   - During a drain, or a restart loop in which other members are available to
//     help, deliveries are paused and all messages are offered to other
//     members. If some can't be handed over, deliveries resume for
//     localDeliveryPeriod so that those messages don't get stuck.
func (q *Queue) DrainSelf(lease Lease, d *deliver.Deliverer) {
	paused := true
	for {
		changed := q.State.Changed() // subscribe before reading the state to avoid missing a change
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
				_, _ = q.handOver(d, detour) // WatchDestinations retries on failure
				continue
			case <-changed:
			case <-q.ctx.Done():
			}
			if !await.Sleep(q.ctx, checkInterval) { // coalesce bursts of changes
				return
			}
			continue
		default:
			d.Pause(true)
			paused = true
			q.acknowledgeDiscards() // release our shadows of messages that other members have delivered
			if left, err := q.handOver(d, command.HandOver{IDs: q.activeIDs(), To: helpers}); err != nil {
				q.Logger.Debug("cannot hand over messages, will retry", "error", err)
			} else if left > 0 && q.voidHandOvers(lease) {
				paused = false
				d.Pause(false) // no other member can take the rest, so deliver them here
				if !await.Sleep(q.ctx, localDeliveryPeriod) {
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

// ownRow returns this member's row in the replicated state. The boolean is
// false if the row doesn't exist or may be stale.
func (q *Queue) ownRow(lease Lease) (tables.Member, bool) {
	fresh := lease.Valid() // check first, so the view is at least as recent as the lease
	v := q.State.View()
	defer v.Close()
	mb, ok := v.Member(q.Self)
	return mb, ok && fresh
}

// activeIDs returns the IDs of all messages that this member still has to deliver.
func (q *Queue) activeIDs() (ids []mail.ID) {
	v := q.State.View()
	defer v.Close()
	for msg := range v.Active(q.Self) {
		ids = append(ids, msg.ID)
	}
	return ids
}

// handOver offers the messages in h.IDs to other members, skipping any that are
// in flight. It returns the number of offered messages that no member could
// take. It modifies the h.IDs slice.
func (q *Queue) handOver(d *deliver.Deliverer, h command.HandOver) (left int, err error) {
	self, _ := q.ownRow(q.Lease)
	h.Member, h.Number = q.Self, self.HandOverNumber // the state machine accepts each number only once
	v := q.State.View()
	batches := v.Batches(slices.DeleteFunc(h.IDs, d.InFlight), maxHandOver)
	v.Close()
	for _, batch := range batches {
		if q.ctx.Err() != nil {
			break
		}
		h.IDs = batch
		n, err := q.proposeHandOver(h)
		if err != nil {
			return 0, err
		}
		h.Number++
		left += len(batch) - n
	}
	return left, nil
}

// voidHandOvers commits an empty HandOver and reports whether it succeeded.
// This acts as a fence: any earlier HandOver with an unknown outcome will be
// rejected if it's applied later, so it's safe to resume delivering its
// messages here.
func (q *Queue) voidHandOvers(lease Lease) bool {
	self, _ := q.ownRow(lease)
	_, err := q.proposeHandOver(command.HandOver{Member: q.Self, Number: self.HandOverNumber})
	return err == nil
}

// proposeHandOver commits h and returns the number of messages that other
// members took over.
func (q *Queue) proposeHandOver(h command.HandOver) (int, error) {
	result, err := proposal.RejectionAsError(q.Proposer.ProposeAndApply(q.ctx, command.KindHandOver, h))
	return result.Count, err
}
