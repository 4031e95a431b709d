package tables

import (
	"iter"
	"math"
	"slices"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file contains the message queries. Most of them use an index (see
// message_index.go), because the message table includes the entire Safety Net
// and is far too large to scan. Index entries whose message doesn't exist are
// skipped when messages are loaded.
//
// IDs sort by the time at which their messages were created.

// Message returns the message with the given ID. If there isn't one, it returns
// an empty, non-nil message and false.
func (t Tables) Message(id mail.ID) (*Message, bool) {
	k := Tab(TabMessage).ID(id)
	b, ok := t.Get(k)
	if !ok {
		return new(Message), false
	}
	return t.DecodeMessage(k, b), true
}

// DecodeMessage decodes the message row with key k and value b. It restores the
// fields that were left out to save space, including the ID, which ends k.
func (t Tables) DecodeMessage(k, b []byte) *Message {
	m := new(Message)
	t.Decode(k, b, m)
	m.uncompact(LastID(k))
	return m
}

// Messages iterates over the messages in ID order, starting at from.
func (t Tables) Messages(from mail.ID) iter.Seq[*Message] {
	return convertRows(t.Scan(Tab(TabMessage).ID(from), Tab(TabMessage).End()), t.DecodeMessage)
}

// MessagesBack iterates over the messages with IDs in [low, high), in descending
// order. A zero high means no upper limit.
func (t Tables) MessagesBack(low, high mail.ID) iter.Seq[*Message] {
	end := Tab(TabMessage).End()
	if !high.IsZero() {
		end = Tab(TabMessage).ID(high)
	}
	return convertRows(t.ScanBack(Tab(TabMessage).ID(low), end), t.DecodeMessage)
}

// Active iterates over owner's active messages in ID order.
func (t Tables) Active(owner mail.MemberID) iter.Seq[*Message] {
	return t.ActiveFrom(owner, mail.ID{})
}

// ActiveFrom is like Active, but starts at the ID from.
func (t Tables) ActiveFrom(owner mail.MemberID, from mail.ID) iter.Seq[*Message] {
	return LoadEach(t.idsBetween(Tab(TabOwner).Member(owner).ID(from), Tab(TabOwner).Member(owner).End()), t.Message)
}

// Batches splits ids into batches that each fit in one log entry. A batch ends
// once it has limit messages or at least mail.RecipientsPerEntry recipients.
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

// CountActive returns the number of active messages in the cluster. It stops
// counting at limit.
func (t Tables) CountActive(limit int64) int64 { return t.countKeys(Tab(TabOwner), limit) }

// CountActiveMail is like CountActive, but leaves out events. It's for back pressure,
// since a dead webhook mustn't make us refuse mail.
func (t Tables) CountActiveMail(limit int64) int64 {
	webhooks := string(directory.WebhookNamed("").Queue())
	events := t.countKeys(Tab(tabParked).Text(webhooks), math.MaxInt64)
	for _, m := range t.Settings().Members {
		events += t.countKeys(Tab(TabDue).Member(m.ID).Text(webhooks), math.MaxInt64)
	}
	return t.CountActive(min(limit, math.MaxInt64-events)+events) - events
}

// countKeys returns the number of keys with a prefix, stopping at limit.
func (t Tables) countKeys(prefix Key, limit int64) (n int64) {
	for range t.ScanPrefix(prefix) {
		if n++; n >= limit {
			break
		}
	}
	return n
}

// ByMessageID iterates over the messages whose Message-ID header is s. The
// index only stores a hash, so it checks each match against the header.
func (t Tables) ByMessageID(s string) iter.Seq[*Message] {
	return func(yield func(*Message) bool) {
		for m := range t.messagesWithPrefix(MessageIDPrefix(s)) {
			if m.Fields.MessageID == s && !yield(m) {
				return
			}
		}
	}
}

// FinishedBetween iterates, in time order, over the IDs of messages that had an
// outcome recorded in [from, to]. It uses the expiry index, which has a key for
// the time when a message finished and for the time of each mailbox delivery. A
// message can therefore appear more than once, and may still be active.
// Messages that are being kept past their hold time may be missed, because they
// lose those keys.
func (t Tables) FinishedBetween(from, to mail.Time) iter.Seq[mail.ID] {
	return t.idsBetween(Tab(TabExpiry).Time(from), Tab(TabExpiry).Time(to+1))
}

// Resubmissions iterates over the resubmissions of the message origin.
func (t Tables) Resubmissions(origin mail.ID) iter.Seq[*Message] {
	return t.messagesWithPrefix(Tab(TabOrigin).ID(origin))
}

// AllResubmissions iterates over the IDs of each resubmission's origin and of itself.
func (t Tables) AllResubmissions() iter.Seq2[mail.ID, mail.ID] {
	return func(yield func(origin, id mail.ID) bool) {
		for k := range t.ScanPrefix(Tab(TabOrigin)) {
			if !yield(LastID(k[:len(k)-len(mail.ID{})]), LastID(k)) {
				return
			}
		}
	}
}

// Unrestored iterates over the resubmissions that an activation's request
// failed to deliver, so that a user may be missing them (Recipient.Unrestored).
// It only includes those still in the Safety Net.
func (t Tables) Unrestored(request uint64) iter.Seq[*Message] {
	return t.messagesWithPrefix(Tab(tabUnrestored).U64(request))
}

// Lost iterates over the messages whose content has been marked as lost because
// no member had it, starting at the ID from.
func (t Tables) Lost(from mail.ID) iter.Seq[*Message] {
	return LoadEach(t.idsBetween(Tab(tabLost).ID(from), Tab(tabLost).End()), t.Message)
}

// messagesWithPrefix iterates over the messages referenced by the index keys
// with prefix k.
func (t Tables) messagesWithPrefix(k Key) iter.Seq[*Message] { return LoadEach(t.IDs(k), t.Message) }

// PendingDiscards iterates over the finished messages whose shadow server,
// shadow, hasn't yet acknowledged that they're finished.
func (t Tables) PendingDiscards(shadow mail.MemberID) iter.Seq[mail.ID] {
	return t.IDs(Tab(tabDiscard).Member(shadow))
}

// Expanding iterates over the messages that the Expand command has work to do on.
func (t Tables) Expanding() iter.Seq[mail.ID] { return t.IDs(Tab(tabExpand)) }

// Pieces iterates over the messages that were created by expanding parent and
// haven't been queued yet.
func (t Tables) Pieces(parent mail.ID) iter.Seq[mail.ID] { return t.IDs(Tab(tabChild).ID(parent)) }

// IsKeptForPieces reports whether m must outlast its hold time because one of its
// pieces does, so that its queue ID can still select that piece.
func (t Tables) IsKeptForPieces(m *Message) bool {
	for piece := range LoadEach(slices.Values(m.Pieces), t.Message) {
		if piece.Active() || t.IsKeptForSender(piece) {
			return true
		}
	}
	return false
}

// HasParked reports whether a destination's queue has any parked messages.
// These can't be attempted at the moment, for example because an administrator
// suspended them.
func (t Tables) HasParked(queue mail.QueueKey) bool { return t.Any(Tab(tabParked).Queue(queue)) }

// NeedsProtection reports whether any active message has no shadow server, too
// few holders, or an owner that's down.
func (t Tables) NeedsProtection() bool { return t.Any(Tab(TabAtRisk)) }

// Unprotected iterates over the messages that need the Protect command,
// starting at the ID from.
func (t Tables) Unprotected(from mail.ID) iter.Seq[*Message] {
	return LoadEach(t.idsBetween(Tab(TabAtRisk).ID(from), Tab(TabAtRisk).End()), t.Message)
}

// Placement is the subset of a Message that determines which members must store
// its content. It's decoded directly from message rows, so its CBOR keys must
// match Message's.
type Placement struct {
	mail.Content `cbor:"2,keyasint"`
	Holders      []mail.MemberID `cbor:"12,keyasint"`
	Shard        Shard           `cbor:"30,keyasint"`
}

func (m *Message) Placement() Placement {
	return Placement{Content: m.Content, Holders: m.Holders, Shard: m.Shard}
}

// MustBeStoredBy reports whether m must store the content, because it belongs
// to the message's shard or is listed in Holders.
func (p Placement) MustBeStoredBy(m *Member) bool {
	return m.MustStore(&Message{Shard: p.Shard, Holders: p.Holders})
}

// Placements iterates over message IDs and placements in ID order, starting at
// from. It's cheaper than Messages because it doesn't decode the rest of each
// row.
func (t Tables) Placements(from mail.ID) iter.Seq2[mail.ID, Placement] {
	return t.decodePlacements(t.Scan(Tab(TabMessage).ID(from), Tab(TabMessage).End()))
}

// PlacementsBack is like Placements, but iterates over the IDs in [low, high)
// in descending order. Unlike in MessagesBack, a zero high selects nothing.
func (t Tables) PlacementsBack(low, high mail.ID) iter.Seq2[mail.ID, Placement] {
	return t.decodePlacements(t.ScanBack(Tab(TabMessage).ID(low), Tab(TabMessage).ID(high)))
}

func (t Tables) decodePlacements(rows iter.Seq2[[]byte, []byte]) iter.Seq2[mail.ID, Placement] {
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
