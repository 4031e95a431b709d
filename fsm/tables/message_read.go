package tables

import (
	"iter"

	"mailraft/internal/mail"
)

// These are the ways to find messages. Most use an index (message_index.go), because the table also has the whole
// Safety Net, and is far too large to scan for each question. A message is active until all its recipients have an
// outcome. Its owner is its present primary server.

// Message returns a message. It returns an empty one and false if there is none.
func (t Tables) Message(id mail.ID) (*Message, bool) {
	k := Tab(TabMessage).Id(id)
	b, ok := t.Get(k)
	if !ok {
		return new(Message), false
	}
	return t.MessageOf(k, b), true
}

// MessageOf decodes the message row b with key k.
func (t Tables) MessageOf(k, b []byte) *Message {
	m := new(Message)
	t.Decode(k, b, m)
	m.restoreReduced(LastID(k))
	return m
}

// Messages iterates over the messages with IDs of at least from, in ascending order.
func (t Tables) Messages(from mail.ID) iter.Seq[*Message] {
	return convertRows(t.Scan(Tab(TabMessage).Id(from), Tab(TabMessage).End()), t.MessageOf)
}

// MessagesBack iterates over the messages with IDs in [low, high), in descending
// order. A zero high means no upper limit.
func (t Tables) MessagesBack(low, high mail.ID) iter.Seq[*Message] {
	end := Tab(TabMessage).End()
	if !high.IsZero() {
		end = Tab(TabMessage).Id(high)
	}
	return convertRows(t.ScanBack(Tab(TabMessage).Id(low), end), t.MessageOf)
}

// Active iterates over the active messages of a primary server by ID.
func (t Tables) Active(owner mail.MemberID) iter.Seq[*Message] {
	return t.ActiveFrom(owner, mail.ID{})
}

// ActiveFrom is like Active, beginning at the ID from.
func (t Tables) ActiveFrom(owner mail.MemberID, from mail.ID) iter.Seq[*Message] {
	return LoadEach(t.idsBetween(Tab(TabOwner).Mem(owner).Id(from), Tab(TabOwner).Mem(owner).End()), t.Message)
}

// Batches divides messages into parts for one log entry each: at most limit messages, and about mail.RecipientsPerEntry
// recipients.
func (t Tables) Batches(ids []mail.ID, limit int) (batches [][]mail.ID) {
	first, recipients := 0, 0
	for i, id := range ids {
		if m, ok := t.Message(id); ok {
			recipients += len(m.Recipients)
		}
		isFull := i+1-first == limit || recipients >= mail.RecipientsPerEntry
		if isFull || i+1 == len(ids) {
			batches = append(batches, ids[first:i+1])
			first, recipients = i+1, 0
		}
	}
	return batches
}

// AllActive iterates over the active messages of all owners.
func (t Tables) AllActive() iter.Seq[*Message] { return t.messagesWithPrefix(Tab(TabOwner)) }

// CountActive returns the number of active messages in the boundary, but at most the
// given one.
func (t Tables) CountActive(most int64) (n int64) {
	for range t.ScanPrefix(Tab(TabOwner)) {
		if n++; n >= most {
			break
		}
	}
	return n
}

// ByMessageID iterates over the messages with the given Message-ID header field.
func (t Tables) ByMessageID(s string) iter.Seq[*Message] {
	return func(yield func(*Message) bool) {
		for m := range t.messagesWithPrefix(MessageIDPrefix(s)) {
			if m.Fields.MessageID == s && !yield(m) {
				return
			}
		}
	}
}

// FinishedBetween iterates over the messages for which an outcome was applied in [from, to], by time. A
// message can come several times, and may still be active.
func (t Tables) FinishedBetween(from, to mail.Time) iter.Seq[mail.ID] {
	return t.idsBetween(Tab(TabExpiry).Time(from), Tab(TabExpiry).Time(to+1))
}

// Resubmissions iterates over the resubmissions of a message.
func (t Tables) Resubmissions(origin mail.ID) iter.Seq[*Message] {
	return t.messagesWithPrefix(Tab(TabOrigin).Id(origin))
}

// Unrestored iterates over the resubmissions of a request that have an Unrestored recipient in the Safety Net.
func (t Tables) Unrestored(request uint64) iter.Seq[*Message] {
	return t.messagesWithPrefix(Tab(tabUnrestored).U64(request))
}

// Lost iterates over the messages whose content was marked as lost, because no member had it. Lost begins at the ID from.
func (t Tables) Lost(from mail.ID) iter.Seq[*Message] {
	return LoadEach(t.idsBetween(Tab(tabLost).Id(from), Tab(tabLost).End()), t.Message)
}

// messagesWithPrefix iterates over the messages that the index keys beginning with k
// lead to.
func (t Tables) messagesWithPrefix(k Key) iter.Seq[*Message] { return LoadEach(t.Ids(k), t.Message) }

// Discards iterates over the finished messages whose end a shadow server has not confirmed yet, with the command
// Discard.
func (t Tables) Discards(shadow mail.MemberID) iter.Seq[mail.ID] {
	return t.Ids(Tab(tabDiscard).Mem(shadow))
}

// Expanding iterates over the messages for which the command Expand has something to do. That command splits mail to
// large groups into further messages, the pieces, and finally queues these for delivery.
func (t Tables) Expanding() iter.Seq[mail.ID] { return t.Ids(Tab(tabExpand)) }

// Pieces iterates over the messages that the expansion of a message has created, and
// that are not queued yet.
func (t Tables) Pieces(parent mail.ID) iter.Seq[mail.ID] { return t.Ids(Tab(tabChild).Id(parent)) }

// HasParked reports whether there are messages for the destination that must not be attempted now, for example
// because an operator has suspended them.
func (t Tables) HasParked(queue mail.QueueKey) bool { return t.Any(Tab(tabParked).Queue(queue)) }

// NeedsProtection reports whether the command Protect has an active message to repair: one with no shadow server,
// too few holders, or an owner that is down.
func (t Tables) NeedsProtection() bool { return t.Any(Tab(TabNeed)) }

// Unprotected iterates over the messages that the command Protect has to repair, beginning at the ID from.
func (t Tables) Unprotected(from mail.ID) iter.Seq[*Message] {
	return LoadEach(t.idsBetween(Tab(TabNeed).Id(from), Tab(TabNeed).End()), t.Message)
}

// Placement is the part of a message that says which members must store its content. The field numbers are those
// of Message.
type Placement struct {
	mail.Content `cbor:"2,keyasint"`
	Holders      []mail.MemberID `cbor:"12,keyasint"`
	Shard        Shard           `cbor:"30,keyasint"`
}

// Placement returns the placement of a message.
func (m *Message) Placement() Placement {
	return Placement{Content: m.Content, Holders: m.Holders, Shard: m.Shard}
}

// KeptBy is Member.Keeps for a message of which only the placement was read.
func (p Placement) KeptBy(m *Member) bool {
	return m.Keeps(&Message{Shard: p.Shard, Holders: p.Holders})
}

// MessageContents iterates over the contents of the messages with IDs of at least
// from. It decodes no other part of the rows.
func (t Tables) MessageContents(from mail.ID) iter.Seq2[mail.ID, Placement] {
	return t.decodeContents(t.Scan(Tab(TabMessage).Id(from), Tab(TabMessage).End()))
}

// MessageContentsBack is like MessageContents for IDs in [low, high), in descending
// order.
func (t Tables) MessageContentsBack(low, high mail.ID) iter.Seq2[mail.ID, Placement] {
	return t.decodeContents(t.ScanBack(Tab(TabMessage).Id(low), Tab(TabMessage).Id(high)))
}

func (t Tables) decodeContents(rows iter.Seq2[[]byte, []byte]) iter.Seq2[mail.ID, Placement] {
	return func(yield func(mail.ID, Placement) bool) {
		for k, b := range rows {
			var p Placement
			t.Decode(k, b, &p)
			if !yield(LastID(k), p) {
				return
			}
		}
	}
}
