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

// A sender gets a notice (a delivery status notification, RFC 3461) when a message is delayed, and on request
// when it was delivered. This file finds the delayed messages, and lists the notices that package deliver must write.

// pendingNotices returns the notices that the sender of a message must still receive,
// except those of failures.
func pendingNotices(m *tables.Message) (list []deliver.PendingNotice) {
	for i := range m.Recipients {
		r := &m.Recipients[i]
		for _, event := range []mail.Notify{mail.NotifySuccess, mail.NotifyDelay} {
			if r.PendingNotices&event == 0 {
				continue
			}
			notice := deliver.PendingNotice{
				Recipient: recipientOf(m, i),
				Event:     event,
				Relayed:   r.State == tables.Relayed,
				Remote:    r.Remote,
				LastTime:  r.Done,
			}
			if r.Reply != nil {
				notice.Reply = *r.Reply
			}
			list = append(list, notice)
		}
	}

	// These recipients are groups. Their notice says that the message was passed on to the group's members.
	for _, i := range m.Expanded {
		group := deliver.Recipient{Index: i, Address: m.Envelope.Recipients[i], Asked: m.Envelope.DSNParamsOf(i)}
		list = append(list, deliver.PendingNotice{Recipient: group})
	}
	return list
}

const (
	delaysInterval = 10 * time.Second
	delaysRescan   = 30 * time.Minute // because messages with older IDs may have come from other members
	delaysMax      = 500              // messages in one command
)

// reportDelays finds messages that have been queued for too long, and has their
// senders notified. IDs are in the order of acceptance, so each search continues where the last
// search ended. Every half hour it begins again with the oldest message.
func (q *Queue) reportDelays() {
	var from mail.ID
	_, began := q.State.Applied()
	for await.Sleep(q.ctx, delaysInterval) {
		if _, now := q.State.Applied(); now.Sub(began) > delaysRescan {
			from, began = mail.ID{}, now
		}
		if !q.Lease.Valid() {
			continue
		}
		ids, next := q.delayedMessages(from)
		if q.proposeDelays(ids) {
			from = next
		}
	}
}

// delayedMessages returns messages of this member whose senders must be notified of a
// delay. It begins at from, and returns the ID to continue with.
func (q *Queue) delayedMessages(from mail.ID) (ids []mail.ID, next mail.ID) {
	v := q.State.View()
	defer v.Close()
	p, now := v.Params(), v.Applied().Time
	next = from
	for m := range v.ActiveFrom(q.Self, from) {
		isTooYoung := m.ID.Time() > now.Add(-p.DelayNotificationTimeout)
		if isTooYoung || len(ids) == delaysMax {
			return ids, m.ID
		}
		next = m.ID
		if queue.NeedsDelayNotice(m, &p, now) {
			ids = append(ids, m.ID)
		}
	}
	return ids, next
}

// proposeDelays has the senders of messages notified. It returns false if it must be called again for them.
func (q *Queue) proposeDelays(ids []mail.ID) bool {
	ctx, cancel := context.WithTimeout(q.ctx, 10*time.Second)
	defer cancel()
	v := q.State.View()
	batches := v.Batches(ids, delaysMax)
	v.Close()
	for _, some := range batches {
		if _, err := q.Proposer.Propose(ctx, command.KindDelays, command.Delays{IDs: some}); err != nil {
			q.Logger.Debug("cannot report delayed messages, will retry", "messages", len(ids), "error", err)
			return false
		}
	}
	return true
}
