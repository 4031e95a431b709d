package tables

import (
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// CARotation describes a rotation in progress of the certificate authority (CA)
// that signs member certificates. First, all members trust both CAs. The "use"
// step then switches signing to the new CA, and "finish" drops the old one. A
// step would lock out any member that hasn't completed the previous one;
// MemberBehindCA finds such members.
type CARotation struct {
	Pin         string `cbor:"1,keyasint" json:"pin"`          // hash of the new CA's public key
	PreviousPin string `cbor:"2,keyasint" json:"previous_pin"` // hash of the old CA's public key
	// CA is the certificate of whichever CA isn't signing: the new one at
	// first, then the old one.
	CA         []byte    `cbor:"3,keyasint" json:"-"`
	CAKey      []byte    `cbor:"4,keyasint,omitempty" json:"-"`            // encrypted key of the new CA; empty once NewCASigns is set
	NewCASigns bool      `cbor:"5,keyasint,omitempty" json:"new_ca_signs"` // whether signing has switched to the new CA
	Since      mail.Time `cbor:"6,keyasint" json:"since"`                  // when the current step started
	By         string    `cbor:"7,keyasint,omitempty" json:"by"`           // the administrator who started the rotation
	Reason     string    `cbor:"8,keyasint,omitempty" json:"reason"`
}

// NextStep returns the rotation's next step, either ops.Use or ops.Finish.
func (r *CARotation) NextStep() ops.Op {
	if r.NewCASigns {
		return ops.Finish
	}
	return ops.Use
}

// MemberBehindCA returns the name of a member that the rotation step op would
// lock out, or false if all members are ready. pin is the hash of the new CA's
// public key. API clients never hold up a rotation, because they can simply be
// enrolled again.
func (t Tables) MemberBehindCA(op ops.Op, pin string) (name string, ok bool) {
	for m := range t.Members() {
		if !m.IsRetired() && m.BehindCA(op, pin) {
			return m.Name, true
		}
	}
	return "", false
}

// BehindCA reports whether the rotation step op would lock m out. pin is the
// hash of the new CA's public key. A member must trust that CA before ops.Use,
// and have a certificate from it before ops.Finish.
func (m *Member) BehindCA(op ops.Op, pin string) bool {
	if op == ops.Use {
		return m.TrustedCA != pin
	}
	return m.SigningCA != pin
}
