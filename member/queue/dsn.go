package queue

import (
	"context"
	"time"

	"mailraft/deliver"
	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// Besides bounces, senders receive delivery status notifications (DSNs, RFC
// 3461) when a message is delayed and, on request, when it's delivered. This
// file detects delayed messages and lists the DSNs that package deliver has to
// generate.

// pendingDSNs returns the success and delay DSNs that are still owed to m's
// sender. It doesn't include bounces.
func pendingDSNs(m *tables.Message) (list []deliver.PendingDSN) {
	for i := range m.Recipients {
		r := &m.Recipients[i]
		for _, event := range []mail.Notify{mail.NotifySuccess, mail.NotifyDelay} {
			if r.PendingDSNs&event == 0 {
				continue
			}
			dsn := deliver.PendingDSN{
				Recipient:   recipientOf(m, i),
				Event:       event,
				Relayed:     r.State == tables.Relayed,
				Remote:      r.Remote,
				LastAttempt: r.Done, // zero while the recipient is pending
			}
			if r.Reply != nil {
				dsn.Reply = *r.Reply
			}
			list = append(list, dsn)
		}
	}

	// These envelope recipients are groups. Their DSN reports that the message
	// was passed on to the group's members, which is what a zero Event means.
	for _, i := range m.PendingExpansionDSNs {
		group := deliver.Recipient{Index: i, Address: m.Envelope.Recipients[i], DSN: m.Envelope.DSNParamsOf(i)}
		list = append(list, deliver.PendingDSN{Recipient: group})
	}
	return list
}

const (
	delayScanInterval   = 10 * time.Second
	delayRescanInterval = 30 * time.Minute // restart the scan to catch older messages taken over from other members
	maxDelays           = 500              // messages per Delays command
)

// triggerDelayWarnings triggers delay warnings for messages that have been queued too
// long, and runs until the member stops. It does so by proposing a Delays
// command, which marks the DSNs as pending in the replicated state.
//
// Message IDs are ordered by acceptance time, so each scan resumes where the
// last one stopped, except for a full rescan every delayRescanInterval.
func (q *Queue) triggerDelayWarnings() {
	var from mail.ID
	_, lastRescan := q.State.Applied()
	for await.Sleep(q.ctx, delayScanInterval) {
		if _, now := q.State.Applied(); now.Sub(lastRescan) > delayRescanInterval {
			from, lastRescan = mail.ID{}, now
		}
		// Without a lease, our copy of the state may be out of date.
		if !q.Lease.Valid() {
			continue
		}
		v := q.State.View()
		ids, next := delayedMessages(v, q.Self, from)
		v.Close()
		if q.proposeDelays(ids) {
			from = next
		}
	}
}

// delayedMessages returns up to maxDelays of a member's messages that need a
// delay warning, scanning from the given ID. The next scan should start at
// next.
func delayedMessages(v *tables.View, self mail.MemberID, from mail.ID) (ids []mail.ID, next mail.ID) {
	s, now := v.Settings(), v.Applied().Time
	next = from
	for m := range v.ActiveFrom(self, from) {
		isTooYoung := m.ID.Time() > now.Add(-s.Params.DelayNotificationTimeout)
		if isTooYoung || len(ids) == maxDelays {
			return ids, m.ID
		}
		next = m.ID
		if queue.NeedsDelayWarning(m, s, now) && !waitsForBounceRoute(v, m) {
			ids = append(ids, m.ID)
		}
	}
	return ids, next
}

// proposeDelays requests delay warnings for the given messages, using several
// commands if they have too many recipients for one log entry. It reports
// whether it succeeded. On failure, the caller should retry the same messages.
func (q *Queue) proposeDelays(ids []mail.ID) bool {
	ctx, cancel := context.WithTimeout(q.ctx, 10*time.Second)
	defer cancel()
	v := q.State.View()
	batches := v.Batches(ids, maxDelays)
	v.Close()
	for _, batch := range batches {
		if _, err := q.Proposer.Propose(ctx, command.KindDelays, command.Delays{IDs: batch}); err != nil {
			q.Logger.Debug("cannot report delayed messages, will retry", "messages", len(ids), "error", err)
			return false
		}
	}
	return true
}
