package directory

import (
	"mailraft/internal/mail"
)

// Recipient is what the members remember about a recipient that the directory does not list. If its domain has the
// option Domain.Verify, a member asks the mailbox server whether such a recipient exists. With the remembered answer,
// mail for the recipient is accepted even while that server is down.
//
// Refusals are remembered only for recipients that the server has accepted before, because anybody can invent
// any number of other addresses.
type Recipient struct {
	Address string `cbor:"1,keyasint" json:"address"` // as the server was asked
	// Since is when the server first accepted the recipient. It is zero if the server never did.
	Since mail.Time `cbor:"2,keyasint,omitempty" json:"since,omitzero"`
	// Accepted is when the server last accepted the recipient, with an accuracy of a day.
	Accepted mail.Time `cbor:"3,keyasint,omitempty" json:"accepted,omitzero"`
	// Refused is when the present series of refusals began. It is zero if the last answer was positive.
	Refused  mail.Time `cbor:"4,keyasint,omitempty" json:"refused,omitzero"`
	Repeated mail.Time `cbor:"5,keyasint,omitempty" json:"repeated,omitzero"` // last of these refusals
	Reply    string    `cbor:"6,keyasint,omitempty" json:"reply,omitempty"`   // text of the last refusal
	// Forgotten is when an operator discarded all answers, including those that only one member has.
	Forgotten mail.Time `cbor:"7,keyasint,omitempty" json:"forgotten,omitzero"`
}

// RecipientKey returns the key under which the answer for an address is remembered. All addresses
// user+detail@domain of a user have the same key, "user+@domain", because strangers can invent details.
func RecipientKey(a mail.Address) string {
	a, _ = ReplaceDetail(a, "")
	return Key(a)
}

// ReplaceDetail returns the address of the same user with another detail. It returns false if the address
// has no detail.
func ReplaceDetail(a mail.Address, detail string) (mail.Address, bool) {
	user, old := Domain{}.cutDetail(a) // a server is asked separately for each address with another delimiter
	if old != "" {
		a.Local = user.Local + "+" + detail
	}
	return a, old != ""
}

// FindUserOfDetail returns the address of the user if a is user+detail, and the mailbox server gets it as a recipient
// of its own. Otherwise it returns "". Such a server may store a message once for each detail.
func FindUserOfDetail(l Lookup, a mail.Address) string {
	m := findMatch(l, a)
	user, detail := m.domain.cutDetail(m.address)
	if detail == "" || m.isListed() || m.findDestination(l).Kind != ToMailbox {
		return ""
	}
	return Key(user)
}

// IsOwnAddress reports whether a is an address of the user: the user's mailbox or one of its aliases, also with a detail
// or in an alias domain. An import stores each alias as a group, so an imported group with a single member is an alias
// too. Any other group belongs to none of its members, and a mailbox that forwards its mail stays with its own user.
func IsOwnAddress(l Lookup, user, a mail.Address) bool {
	own := Key(user)
	for range aliasDomainsMax {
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
		a, _ = mail.ParseAddress(m.group.Members[0]) // Validate has checked the address
	}
	return false
}
