package directory

import (
	"mailraft/internal/mail"
)

// Recipient is a cached verification result, shared by all members. In a domain
// with [Domain.Verify] set, a member checks unlisted recipients with the
// mailbox server. Caching the result lets the cluster keep accepting their mail
// while that server is down.
//
// Rejections are only cached for recipients that were previously accepted,
// since anyone can make up an unlimited number of invalid addresses.
type Recipient struct {
	Address string `cbor:"1,keyasint" json:"address"` // as sent to the server
	// Since is when the server first accepted the recipient, or zero if it never has.
	Since mail.Time `cbor:"2,keyasint,omitempty" json:"since,omitzero"`
	// Accepted is when the server last accepted the recipient, to within a day.
	Accepted mail.Time `cbor:"3,keyasint,omitempty" json:"accepted,omitzero"`
	// RejectedSince is when the current run of rejections started, or zero if
	// the latest reply was positive.
	RejectedSince mail.Time `cbor:"4,keyasint,omitempty" json:"refused,omitzero"`
	LastRejected  mail.Time `cbor:"5,keyasint,omitempty" json:"repeated,omitzero"` // time of the latest rejection in that run
	Reply         string    `cbor:"6,keyasint,omitempty" json:"reply,omitempty"`   // text of the latest rejection
	// Forgotten is when an administrator last invalidated this recipient's
	// cached results, including those held locally by individual members.
	Forgotten mail.Time `cbor:"7,keyasint,omitempty" json:"forgotten,omitzero"`
}

// RecipientKey returns the cache key for a's verification result. All of a
// user's user+detail@domain addresses share the key "user+@domain", because
// untrusted clients can make up any number of details.
func RecipientKey(a mail.Address) string {
	a, _ = ReplaceDetail(a, "")
	return Key(a)
}

// ReplaceDetail replaces the part of a's local part that follows "+" with
// detail. If a has no detail, it returns a unchanged and false.
func ReplaceDetail(a mail.Address, detail string) (mail.Address, bool) {
	user, old := Domain{}.cutDetail(a) // "+" only; addresses with other delimiters are verified individually
	if old != "" {
		a.Local = user.Local + "+" + detail
	}
	return a, old != ""
}

// SubaddressUser returns the key of the base address if a is an unlisted
// user+detail address that would be passed to the mailbox server as a separate
// recipient. Otherwise it returns "". The server may store a copy of the
// message for each such subaddress.
func SubaddressUser(l Lookup, a mail.Address) string {
	m := findMatch(l, a)
	user, detail := m.domain.cutDetail(m.address)
	if detail == "" || m.isListed() || m.destination(l).Kind != ToMailbox {
		return ""
	}
	return Key(user)
}

// IsOwnAddress reports whether a belongs to user, meaning that it's the user's
// mailbox or one of its aliases, possibly with a detail or in an alias domain.
//
// Imports store aliases as groups, so an imported group with a single member
// counts as an alias. No other group belongs to its members, and a forwarded
// mailbox still belongs to its own user rather than to the forwarding target.
func IsOwnAddress(l Lookup, user, a mail.Address) bool {
	own := Key(user)
	for range maxAliasDomains {
		m := findMatch(l, a)
		switch g := m.group; {
		case m.mailbox != nil:
			return m.mailbox.Key() == own
		case g == nil:
			withoutDetail, _ := m.domain.cutDetail(m.address)
			return Key(withoutDetail) == own
		case g.Key() == own:
			return true
		case len(g.Sources) == 0 || len(g.Members) > 1 || g.IsCatchAll():
			return false
		}
		a, _ = mail.ParseAddress(m.group.Members[0]) // already checked by Validate
	}
	return false
}
