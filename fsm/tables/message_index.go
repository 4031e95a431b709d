package tables

import (
	"bytes"
	"slices"

	"mailraft/internal/mail"

	"github.com/cespare/xxhash/v2"
)

// Indexes returns the index keys of a message, sorted. The indexes are the lists of work of the cluster:
// what each member must deliver and when, what needs repair, what expires next. key.go describes each. The
// keys depend only on the row, so Save can find out which keys to add and remove, and the indexes cannot
// disagree with the messages.
//
// A message is active until all its recipients have an outcome. A finished message is kept for a while so that it can
// be sent again, and then expires.
func (m *Message) Indexes() []Key {
	ks := make([]Key, 0, 8) // most messages have fewer
	if m.Active() {
		ks = append(ks, Tab(TabOwner).Mem(m.Primary).Id(m.ID))
		if m.Shadow != 0 {
			ks = append(ks, Tab(TabShadow).Mem(m.Shadow).Id(m.ID))
		}
		if m.Shadow == 0 || m.Risks != (Risks{}) { // its redundancy must be repaired
			ks = append(ks, Tab(TabNeed).Id(m.ID))
		}
		if m.Expands() { // its large groups are being split into further messages, its pieces
			ks = append(ks, Tab(tabExpand).Id(m.ID))
		}
		if m.Status == StatusPiece {
			ks = append(ks, Tab(tabChild).Id(m.Parent).Id(m.ID))
		}
		ks = append(ks, m.dueKeys()...)
	} else {
		if m.Shadow != 0 && m.Status == StatusFinished { // the standby must confirm that the message is finished
			ks = append(ks, Tab(tabDiscard).Mem(m.Shadow).Id(m.ID))
		}
		if m.KeptForRequest == 0 && !m.IsRetained() {
			ks = append(ks, Tab(TabExpiry).Time(max(m.Finished, m.ShadowHoldStart)).Id(m.ID))
		}
	}

	if m.KeptForRequest != 0 { // it does not expire, because a request to send it again still needs it
		ks = append(ks, Tab(TabPinned).U64(m.KeptForRequest).Id(m.ID))
	}

	if m.ContentLost {
		ks = append(ks, Tab(tabLost).Id(m.ID))
	}
	if m.Fields.MessageID != "" {
		ks = append(ks, MessageIDPrefix(m.Fields.MessageID).Id(m.ID))
	}
	if m.NeedsNotice() && !m.IsSuspended(AsPoison) { // the sender must be notified, unless the message crashes members
		ks = append(ks, Tab(TabDue).Mem(m.Primary).Queue(mail.NoticeQueue).Time(0).Id(m.ID))
	}
	if m.Request != 0 { // it repeats the delivered message Origin
		ks = append(ks, Tab(TabOrigin).Id(m.Origin).Id(m.ID))
	}

	var expiring mail.Time // delivery time of the last expiry key; the recipients of one attempt share a key
	for i := range m.Recipients {
		r := &m.Recipients[i]
		if r.IsReturned() {
			ks = append(ks, Tab(TabReturned).Bytes(m.DeliverySuffix(i)))
		}
		if r.Unrestored && r.Held() {
			ks = append(ks, Tab(tabUnrestored).U64(m.Request).Id(m.ID))
		}
		if r.Held() { // the delivery can still be repeated
			ks = append(ks, m.DeliveryKey(i))
			// A delivery expires by itself, unless the whole message is kept for longer.
			switch {
			case m.KeptForRequest != 0:
			case r.Retained:
				ks = append(ks, Retainer{Request: r.RetainedFor, Database: r.Database}.Prefix().Time(r.Done).Id(m.ID))
			case m.Status != StatusShadowOnly && r.Done != expiring:
				ks = append(ks, Tab(TabExpiry).Time(r.Done).Id(m.ID))
				expiring = r.Done
			}
		}
	}

	slices.SortFunc(ks, func(a, b Key) int { return bytes.Compare(a, b) })
	return slices.CompactFunc(ks, func(a, b Key) bool { return bytes.Equal(a, b) })
}

// dueKeys returns one key for each destination that has pending recipients. The key is in TabDue, with the time of
// the earliest next attempt. It is in tabParked instead if nothing may be attempted now: groups are being expanded,
// the message is suspended, or its primary server lacks its bytes.
//
// A recipient that an operator has bounced only needs a notification to the sender. So it is parked only if the
// message has repeatedly crashed members (AsPoison).
func (m *Message) dueKeys() []Key {
	parked := m.Status != StatusQueued || m.Suspension != nil || m.ownerLacksContent()
	next := map[mail.QueueKey]mail.Time{}
	var ks []Key
	for r := range m.PendingRecipients() {
		d := r.Destination()
		if m.IsSuspended(AsPoison) || parked && !r.BouncedByOperator {
			ks = append(ks, Tab(tabParked).Queue(d).Id(m.ID))
			continue
		}
		if t, ok := next[d]; !ok || r.Next < t {
			next[d] = r.Next
		}
	}
	for d, at := range next { // the order does not matter, because Indexes sorts the keys
		ks = append(ks, Tab(TabDue).Mem(m.Primary).Queue(d).Time(at).Id(m.ID))
	}
	return ks
}

// MessageIDPrefix returns the beginning of the keys in TabMessageID for a Message-ID. It has only a hash of the text.
func MessageIDPrefix(s string) Key { return Tab(TabMessageID).U64(xxhash.Sum64String(s)) }

// IndexTables are the tables whose keys Message.Indexes computes.
var IndexTables = []byte{
	tabDiscard, TabExpiry, TabMessageID, tabChild, TabSafetyNet, TabOwner, TabDue,
	TabShadow, TabNeed, tabExpand, TabOrigin, TabPinned, tabLost, tabParked, TabReturned, tabUnrestored, TabRetained,
}
