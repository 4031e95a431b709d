package tables

import (
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// CARotation is an unfinished exchange of the certificate authority (CA) that signs the certificates of
// members. First all members trust both CAs. Then the new CA signs (ops.Use), and at last the
// old one is dropped (ops.Finish). A step would shut out the members that have not completed the one before,
// so the BehindCA functions find these members. A pin is the hash of the public key of a CA.
type CARotation struct {
	Pin         string `cbor:"1,keyasint" json:"pin"`          // pin of the new CA
	PreviousPin string `cbor:"2,keyasint" json:"previous_pin"` // pin of the old CA
	// CA is the certificate of the CA that does not sign: first the new one, then the old one.
	CA         []byte    `cbor:"3,keyasint" json:"-"`
	CAKey      []byte    `cbor:"4,keyasint,omitempty" json:"-"`            // private key of the new CA, encrypted; empty once it signs
	NewCASigns bool      `cbor:"5,keyasint,omitempty" json:"new_ca_signs"` // the new CA signs
	Since      mail.Time `cbor:"6,keyasint" json:"since"`                  // when this step began
	By         string    `cbor:"7,keyasint,omitempty" json:"by"`           // operator that began the exchange
	Reason     string    `cbor:"8,keyasint,omitempty" json:"reason"`
}

// Next returns the next step of the exchange: ops.Use, then ops.Finish.
func (r *CARotation) Next() ops.Op {
	if r.NewCASigns {
		return ops.Finish
	}
	return ops.Use
}

// BehindCA returns the name of a member that is not ready for a step, and
// would be shut out by it. pin identifies the new CA. ok is false if all are ready.
// API clients never delay a step, because their users enroll them again.
func (t Tables) BehindCA(op ops.Op, pin string) (name string, ok bool) {
	for m := range t.Members() {
		if m.Retired == 0 && m.BehindCA(op, pin) {
			return m.Name, true
		}
	}
	return "", false
}

// BehindCA reports whether the member is not ready for a step. It must trust the new
// CA before that is used, and must have a certificate from it before the old CA is
// dropped.
func (m *Member) BehindCA(op ops.Op, pin string) bool {
	if op == ops.Use {
		return m.TrustedCA != pin
	}
	return m.SigningCA != pin
}
