package tables

import (
	"cmp"
	"encoding/binary"
	"iter"
	"math"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file provides access to the Safety Net. A resubmit request needs the
// deliveries to a database during an interval, so the TabSafetyNet index has
// one key per delivery, sorted by database and then by time.

// Delivery identifies a delivery in the Safety Net. Recipient is an index into
// the message's Recipients.
type Delivery struct {
	At        mail.Time
	ID        mail.ID
	Recipient int
}

// SafetyNet iterates over the deliveries to database in [start, end), in time
// order. A zero end means no upper limit. The database name is
// case-insensitive.
func (t Tables) SafetyNet(database string, start, end mail.Time) iter.Seq[Delivery] {
	low, high := DeliveredBetween(SafetyNetPrefix(database), start, cmp.Or(end, math.MaxInt64))
	return convertRows(t.Scan(low, high), func(k, _ []byte) Delivery { return ParseDelivery(k) })
}

// LastDelivery returns the latest delivery to database in [start, end), or
// false if there isn't one. Unlike in SafetyNet, end must be nonzero.
func (t Tables) LastDelivery(database string, start, end mail.Time) (d Delivery, ok bool) {
	for k := range t.ScanBack(DeliveredBetween(SafetyNetPrefix(database), start, end)) {
		return ParseDelivery(k), true
	}
	return d, false
}

// SafetyNetPrefix returns the prefix of database's keys in TabSafetyNet.
func SafetyNetPrefix(database string) Key { return Tab(TabSafetyNet).Str(strings.ToLower(database)) }

// DeliveredBetween returns the key range for the deliveries in [start, end).
// database is a key prefix, such as one from SafetyNetPrefix. Negative times
// are treated as zero, because their keys would sort last.
func DeliveredBetween(database Key, start, end mail.Time) (low, high Key) {
	return slices.Clone(database).Time(max(start, 0)), slices.Clone(database).Time(max(end, 0))
}

// SafetyNetChange records that a log entry added a delivery to the Safety Net
// or removed one from it.
type SafetyNetChange struct {
	Key     Key // the delivery's key in TabSafetyNet
	Removed bool
	Size    int64 // message size in bytes
}

// DeliveryKey returns the TabSafetyNet key for m.Recipients[i].
func (m *Message) DeliveryKey(i int) Key {
	return Tab(TabSafetyNet).Bytes(m.DeliverySuffix(i))
}

// DeliverySuffix returns the key suffix that identifies the delivery to
// m.Recipients[i]: the database, delivery time, message ID and i. It's used in
// TabSafetyNet, TabBounced and TabWaiting.
func (m *Message) DeliverySuffix(i int) Key {
	rc := &m.Recipients[i]
	return make(Key, 0, 64).Str(strings.ToLower(rc.Database)).Time(rc.Done).ID(m.ID).u16(i)
}

// ParseDelivery decodes the delivery from a key that ends in a DeliverySuffix.
func ParseDelivery(k []byte) Delivery {
	const timeSize, idSize, recipientSize = 8, len(mail.ID{}), 2
	tail := k[len(k)-timeSize-idSize-recipientSize:]
	return Delivery{
		At:        mail.Time(binary.BigEndian.Uint64(tail)),
		ID:        mail.ID(tail[timeSize : timeSize+idSize]),
		Recipient: int(binary.BigEndian.Uint16(tail[timeSize+idSize:])),
	}
}

// HeldRow is the subset of a Message needed for Safety Net statistics. It's
// decoded directly from message rows, so its CBOR keys must match Message's.
type HeldRow struct {
	Content    mail.Content    `cbor:"2,keyasint"`
	Recipients []HeldRecipient `cbor:"11,keyasint"`
	Origin     mail.ID         `cbor:"14,keyasint,omitempty"`
	Request    uint64          `cbor:"22,keyasint,omitempty"`
}

// HeldRecipient is the subset of a Recipient used by HeldRow. Its CBOR keys
// must match Recipient's.
type HeldRecipient struct {
	Database      string         `cbor:"3,keyasint,omitempty"`
	State         RecipientState `cbor:"5,keyasint,omitempty"`
	Done          mail.Time      `cbor:"8,keyasint,omitempty"`
	LeftSafetyNet bool           `cbor:"14,keyasint,omitempty"`
}

// InSafetyNet must match Recipient.InSafetyNet.
func (r *HeldRecipient) InSafetyNet() bool {
	return (r.State == Delivered || r.State == ResubmitFailed) && !r.LeftSafetyNet
}

// HeldRows iterates over all messages in ID order, whether or not they're in
// the Safety Net. This takes a third as long as looking up the message for each
// key in TabSafetyNet.
func (t Tables) HeldRows() iter.Seq[*HeldRow] { return Rows[*HeldRow](t, Tab(TabMessage)) }

// Purged iterates over the intervals from which an administrator purged
// deliveries before their hold time was up, so that resubmit requests can
// report them as gaps. Each database has at most one. An empty database name
// selects all databases.
func (t Tables) Purged(database string) iter.Seq[RequestGap] {
	if database == "" {
		return Rows[RequestGap](t, Tab(tabPurged))
	}
	return Rows[RequestGap](t, purgedKey(database))
}

// RecordPurged extends database's purged interval to cover a delivery made at
// the given time. heldSince is how far back the Safety Net reaches. If the
// existing interval ended by then, its mail would have expired anyway, so we
// start a new interval instead.
func (t *Tx) RecordPurged(database string, at, heldSince mail.Time) {
	gap := RequestGap{Start: at, End: at + 1, Purged: true}
	var old RequestGap
	if t.Load(purgedKey(database), &old) && old.End > heldSince {
		gap.Start = min(gap.Start, old.Start)
		gap.End = max(gap.End, old.End)
	}
	t.Put(purgedKey(database), gap)
}

// AllNextHops takes the place of a database's name in Purged and RecordPurged, for relayed mail.
const AllNextHops = "*"

func purgedKey(database string) Key {
	if database == AllNextHops {
		return Tab(tabPurgedRelayed)
	}
	return Tab(tabPurged).Str(strings.ToLower(database))
}

// HasDeliveries reports whether any mail has been delivered to database since
// the given time. It only sees deliveries that the Safety Net still holds.
func (t Tables) HasDeliveries(database string, since mail.Time) bool {
	const noEnd = 0
	for range t.SafetyNet(database, since, noEnd) {
		return true
	}
	return false
}
