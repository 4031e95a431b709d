package tables

import (
	"slices"

	"mailraft/internal/mail"
)

// Unreturned describes mail that failed without its senders being told.
type Unreturned struct {
	Recipients int       `cbor:"1,keyasint"`
	From       mail.Time `cbor:"2,keyasint"` // when the oldest of the messages was accepted
	Until      mail.Time `cbor:"3,keyasint"` // when the newest was accepted
}

// IsOwn reports whether m's sender is one of our own clients, rather than an
// address that an outsider may have forged. An inbound gateway is often allowed
// to relay too, so without a login, m must be addressed to someone who's behind
// the default route or a provider's login.
func (t Tables) IsOwn(m *Message) bool {
	isOutgoing := func(r Recipient) bool {
		if r.NextHop == "" || len(r.Via) > 0 {
			return false
		}
		if !r.HasDomainRoute {
			return true
		}
		hop, _ := t.NextHop(r.NextHop)
		return hop.Credential != ""
	}
	return m.IsSubmitted() && (m.Trace.User != "" || slices.ContainsFunc(m.Recipients, isOutgoing))
}

// IsKeptForSender reports whether m must outlast its hold time, because it has
// failed and its sender may not know. That's so while a bounce is queued, and
// while Boundary.Unreturned covers the time at which m was accepted.
func (t Tables) IsKeptForSender(m *Message) bool {
	b := &t.Settings().Boundary
	if !b.UsesFormat(2) || !m.HasFailures() || !t.IsOwn(m) {
		return false
	}
	if u := b.Unreturned; u != nil && u.From <= m.ID.Time() && m.ID.Time() <= u.Until {
		return true
	}
	return slices.ContainsFunc(m.Bounces, func(id mail.ID) bool {
		bounce, ok := t.Message(id)
		return ok && bounce.Active()
	})
}
