package tables

import (
	"bytes"
	"slices"

	"mailraft/internal/mail"

	"github.com/cespare/xxhash/v2"
)

// Indexes returns the message's index keys in sorted order. The indexes serve
// as the cluster's work queues: what each member has to deliver and when, what
// needs repair, and what expires next. See key.go for their layouts.
//
// The keys must depend only on the row. Save compares the keys from before and
// after a change to update the indexes, which keeps them consistent with the
// messages.
func (m *Message) Indexes() []Key {
	keys := make([]Key, 0, 8)
	if m.Active() {
		keys = append(keys, Tab(TabOwner).Member(m.Primary).ID(m.ID))
		if m.Shadow != 0 {
			keys = append(keys, Tab(TabShadow).Member(m.Shadow).ID(m.ID))
		}
		if m.Shadow == 0 || m.Risks != (Risks{}) { // no shadow server, too few holders, or no running member can take over
			keys = append(keys, Tab(TabAtRisk).ID(m.ID))
		}
		if m.NeedsExpansion() { // large groups are being split into child messages, called pieces
			keys = append(keys, Tab(tabExpand).ID(m.ID))
		}
		// A piece waits under its parent until the expansion finishes.
		if m.Status == StatusPiece {
			keys = append(keys, Tab(tabChild).ID(m.Parent).ID(m.ID))
		}
		if m.Envelope.IsUpdate {
			keys = append(keys, Tab(TabUpdates).Time(max(m.Accepted, m.KeptAt)).ID(m.ID))
		}
		keys = append(keys, m.dueKeys()...)
	} else {
		if m.Shadow != 0 && m.Status == StatusFinished { // the shadow server has yet to be told that it's finished
			keys = append(keys, Tab(tabDiscard).Member(m.Shadow).ID(m.ID))
		}
		// A finished message expires one hold time after it finished, unless a
		// resubmit request has pinned it or one of its deliveries is retained.
		if m.PinnedForRequest == 0 && !m.IsRetained() {
			keys = append(keys, Tab(TabExpiry).Time(m.HoldStart()).ID(m.ID))
		}
	}

	if m.PinnedForRequest != 0 {
		keys = append(keys, Tab(TabPinned).U64(m.PinnedForRequest).ID(m.ID))
	}

	if m.ContentLost {
		keys = append(keys, Tab(tabLost).ID(m.ID))
	}
	if m.Fields.MessageID != "" {
		keys = append(keys, MessageIDPrefix(m.Fields.MessageID).ID(m.ID))
	}
	// Make any pending DSN due at once (time 0), unless the message is poison or
	// quarantined.
	if m.NeedsDSN() && !m.IsSuspended(AsPoison) && !m.IsSuspended(ByFilter) {
		keys = append(keys, Tab(TabDue).Member(m.Primary).Queue(mail.DSNQueue).Time(0).ID(m.ID))
	}
	if m.Request != 0 { // request m.Request created m as a resubmission of m.Origin
		keys = append(keys, Tab(TabOrigin).ID(m.Origin).ID(m.ID))
	}

	var lastExpiry mail.Time // only avoids building duplicate keys, which are removed below anyway
	for i := range m.Recipients {
		r := &m.Recipients[i]
		// Mail for a mailbox that was returned to its sender can be resubmitted
		// on request.
		if r.IsBounced() {
			keys = append(keys, Tab(TabBounced).Bytes(m.DeliverySuffix(i)))
		}
		if r.MayResend {
			keys = append(keys, RelayIndex(r.State != Relayed).Bytes(m.DeliverySuffix(i)))
		}
		if r.Unrestored && r.InSafetyNet() {
			keys = append(keys, Tab(tabUnrestored).U64(m.Request).ID(m.ID))
		}
		if r.InSafetyNet() {
			keys = append(keys, m.DeliveryKey(i))
			// A delivery normally leaves the Safety Net one hold time after
			// r.Done, which can be before the whole message expires. It gets no
			// expiry key while the message is pinned, or in StatusShadowOnly,
			// where all deliveries expire with the message. A retained delivery
			// is already past its hold time, so it goes in TabRetained instead.
			switch {
			case m.PinnedForRequest != 0:
			case r.Retained:
				keys = append(keys, Retainer{Request: r.RetainedFor, Database: r.Database}.Prefix().Time(r.Done).ID(m.ID))
			case m.Status != StatusShadowOnly && r.Done != lastExpiry:
				keys = append(keys, Tab(TabExpiry).Time(r.Done).ID(m.ID))
				lastExpiry = r.Done
			}
		}
	}

	slices.SortFunc(keys, func(a, b Key) int { return bytes.Compare(a, b) })
	return slices.CompactFunc(keys, func(a, b Key) bool { return bytes.Equal(a, b) })
}

// dueKeys returns the index keys that schedule the message's pending
// recipients. Each destination normally gets a TabDue key with the time of its
// earliest next attempt.
//
// Delivery can't be attempted while groups are still being expanded, the
// message is suspended, or its content was lost and the primary server hasn't
// got it back. The destination then gets a tabParked key, which schedules
// nothing but shows that its queue isn't empty. A recipient bounced by an
// administrator only needs a DSN, so it's parked only if the message is poison.
func (m *Message) dueKeys() []Key {
	parked := m.Status != StatusQueued || m.Suspension != nil || m.ownerMissingContent()
	next := map[mail.QueueKey]mail.Time{}
	var keys []Key
	for r := range m.PendingRecipients() {
		d := r.Destination()
		if m.IsSuspended(AsPoison) || parked && !r.BouncedByOperator {
			keys = append(keys, Tab(tabParked).Queue(d).ID(m.ID))
			continue
		}
		if t, ok := next[d]; !ok || r.NextAttempt < t {
			next[d] = r.NextAttempt
		}
	}
	for d, at := range next { // map order is harmless, since Indexes sorts the keys
		keys = append(keys, Tab(TabDue).Member(m.Primary).Lane(m.LaneIn(d)).Time(at).ID(m.ID))
	}
	return keys
}

// RelayIndex returns the key prefix for the recipients with MayResend that have
// failed, or for those that haven't.
func RelayIndex(failed bool) Key {
	if failed {
		return Tab(TabRelayFailed)
	}
	return Tab(TabRelayed)
}

// MessageIDPrefix returns the TabMessageID key prefix for the Message-ID s. The
// prefix contains only a hash of s, so callers must allow for collisions.
func MessageIDPrefix(s string) Key { return Tab(TabMessageID).U64(xxhash.Sum64String(s)) }

// IndexTables lists the tables whose keys are computed by Message.Indexes.
var IndexTables = []byte{
	tabDiscard, TabExpiry, TabMessageID, tabChild, TabSafetyNet, TabOwner, TabDue,
	TabShadow, TabAtRisk, tabExpand, TabOrigin, TabPinned, tabLost, tabParked, TabBounced, tabUnrestored, TabRetained,
	TabRelayed, TabRelayFailed, TabUpdates,
}
