package directory

import (
	"mailraft/internal/mail"
)

// Recipient is what the members remember about a recipient that the directory does not list, and that
// its mailbox server has accepted. Refusals are remembered only for such recipients, because anybody
// can invent others.
type Recipient struct {
	Address  string    `cbor:"1,keyasint" json:"address"`                     // as the server was asked
	Since    mail.Time `cbor:"2,keyasint,omitempty" json:"since,omitzero"`    // when the server accepted it first; zero: never
	Accepted mail.Time `cbor:"3,keyasint,omitempty" json:"accepted,omitzero"` // when it was accepted last, with an accuracy of a day
	Refused  mail.Time `cbor:"4,keyasint,omitempty" json:"refused,omitzero"`  // begin of the present refusals; zero: the last answer was positive
	Repeated mail.Time `cbor:"5,keyasint,omitempty" json:"repeated,omitzero"` // last of these refusals
	Reply    string    `cbor:"6,keyasint,omitempty" json:"reply,omitempty"`   // text of the last refusal
	// Forgotten is when an operator discarded all answers, including those that only one member has.
	Forgotten mail.Time `cbor:"7,keyasint,omitempty" json:"forgotten,omitzero"`
}

// RecipientKey returns the key under which the answer for an address is remembered. All details of a
// user have the same one, "user+@domain", because strangers can invent details.
func RecipientKey(a mail.Address) string {
	a, _ = ReplaceDetail(a, "")
	return Key(a)
}

// ReplaceDetail returns the address of the same user with another detail. It returns false if the address
// has no detail.
func ReplaceDetail(a mail.Address, detail string) (mail.Address, bool) {
	base, ok := removeDetail(a)
	if ok {
		a.Local = base.Local + "+" + detail
	}
	return a, ok
}
