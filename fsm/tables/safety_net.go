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

// A resubmit request always needs the deliveries to one database in one interval. So the index TabSafetyNet
// has one key for each delivery, sorted by database and time. A delivery is "held" while it is in the Safety Net.

// Delivery is one delivery in the Safety Net that can be resubmitted.
type Delivery struct {
	At        mail.Time
	ID        mail.ID
	Recipient int
}

// SafetyNet iterates over the deliveries to a database in [start, end), by delivery
// time. A zero end means no upper limit. The case of the name does not matter.
func (t Tables) SafetyNet(database string, start, end mail.Time) iter.Seq[Delivery] {
	low, high := DeliveredBetween(HeldPrefix(database), start, cmp.Or(end, math.MaxInt64))
	return convertRows(t.Scan(low, high), func(k, _ []byte) Delivery { return DeliveryOf(k) })
}

// LastDelivery returns the latest delivery to a database in [start, end), or false
// if there is none. The end must be set.
func (t Tables) LastDelivery(database string, start, end mail.Time) (d Delivery, ok bool) {
	for k := range t.ScanBack(DeliveredBetween(HeldPrefix(database), start, end)) {
		return DeliveryOf(k), true
	}
	return d, false
}

// HeldPrefix returns the beginning of the keys in TabSafetyNet for a database.
func HeldPrefix(database string) Key { return Tab(TabSafetyNet).Str(strings.ToLower(database)) }

// DeliveredBetween returns the range of the keys for the deliveries in [start, end). database is a HeldPrefix.
func DeliveredBetween(database Key, start, end mail.Time) (low, high Key) {
	return slices.Clone(database).Time(max(start, 0)), slices.Clone(database).Time(max(end, 0))
}

// HeldChange is a delivery that an entry has added to the Safety Net, or removed from it.
type HeldChange struct {
	Key     Key // the delivery has this key in TabSafetyNet
	Removed bool
	Size    int64 // its message has this many bytes
}

// DeliveryKey returns the key in TabSafetyNet of the delivery to the i-th recipient.
func (m *Message) DeliveryKey(i int) Key {
	return Tab(TabSafetyNet).Bytes(m.DeliverySuffix(i))
}

// DeliverySuffix returns the part of a key that identifies a delivery. Keys in
// TabSafetyNet, TabReturned and TabWaiting end with it.
func (m *Message) DeliverySuffix(i int) Key {
	rc := &m.Recipients[i]
	return make(Key, 0, 64).Str(strings.ToLower(rc.Database)).Time(rc.Done).Id(m.ID).u16(i)
}

// DeliveryOf returns the delivery that a key in TabSafetyNet or TabWaiting ends with.
func DeliveryOf(k []byte) Delivery {
	const timeSize, idSize, recipientSize = 8, len(mail.ID{}), 2
	tail := k[len(k)-timeSize-idSize-recipientSize:]
	return Delivery{
		At:        mail.Time(binary.BigEndian.Uint64(tail)),
		ID:        mail.ID(tail[timeSize : timeSize+idSize]),
		Recipient: int(binary.BigEndian.Uint16(tail[timeSize+idSize:])),
	}
}

// HeldRow is the part of a message row that statistics of the Safety Net need. Its
// field numbers are those of Message and Recipient.
type HeldRow struct {
	Content    mail.Content    `cbor:"2,keyasint"`
	Recipients []HeldRecipient `cbor:"11,keyasint"`
	Origin     mail.ID         `cbor:"14,keyasint,omitempty"`
	Request    uint64          `cbor:"22,keyasint,omitempty"`
}

// HeldRecipient is one delivery of a HeldRow.
type HeldRecipient struct {
	Database      string         `cbor:"3,keyasint,omitempty"`
	State         RecipientState `cbor:"5,keyasint,omitempty"`
	Done          mail.Time      `cbor:"8,keyasint,omitempty"`
	LeftSafetyNet bool           `cbor:"14,keyasint,omitempty"`
}

// Held reports whether the delivery is in the Safety Net, like Recipient.Held.
func (r *HeldRecipient) Held() bool {
	return (r.State == Delivered || r.State == Undelivered) && !r.LeftSafetyNet
}

// HeldRows iterates over all message rows by ID. This takes a third of the time that
// it would take to look up the message of each key in TabSafetyNet.
func (t Tables) HeldRows() iter.Seq[*HeldRow] { return Rows[*HeldRow](t, Tab(TabMessage)) }

// Purged iterates over the intervals from which an operator has purged deliveries before their hold time was over.
// There is at most one for each database. If database is empty, Purged returns those of all databases.
func (t Tables) Purged(database string) iter.Seq[RequestGap] {
	if database == "" {
		return Rows[RequestGap](t, Tab(tabPurged))
	}
	return Rows[RequestGap](t, purgedKey(database))
}

// RecordPurged extends the interval of a database to the time of a purged delivery. held is the time since which the Safety Net
// holds mail. If the old interval ended earlier, its mail would have expired by now, and a new interval begins.
func (t *Tx) RecordPurged(database string, at, held mail.Time) {
	gap := RequestGap{Start: at, End: at + 1, Purged: true}
	var old RequestGap
	if t.Load(purgedKey(database), &old) && old.End > held {
		gap.Start = min(gap.Start, old.Start)
		gap.End = max(gap.End, old.End)
	}
	t.Put(purgedKey(database), gap)
}

func purgedKey(database string) Key { return Tab(tabPurged).Str(strings.ToLower(database)) }
