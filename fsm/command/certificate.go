package command

import (
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Members and API clients identify themselves with certificates from the
// cluster's own certificate authority (CA). These commands keep the CA and the valid certificates in the
// replicated state. A pin is the hash of the public key of a CA.

// CAChange replaces the CA of the boundary in three steps, so that members always
// trust each other's certificates:
//
// - rotate: members trust the new CA as well, but do not use it yet;
// - use: the new CA signs certificates, and members renew theirs;
// - finish: members no longer trust the old CA.
//
// Pin names the new CA. So a repeated command does not count for a later replacement.
type CAChange struct {
	Op          ops.Op `cbor:"1,keyasint"` // rotate, use, finish
	Pin         string `cbor:"2,keyasint"`
	CA          []byte `cbor:"3,keyasint,omitempty"` // rotate: certificate of the new CA, DER
	CAKey       []byte `cbor:"4,keyasint,omitempty"` // rotate: its key, sealed by package pki
	PreviousPin string `cbor:"5,keyasint,omitempty"` // rotate: pin of the present CA
	Now         bool   `cbor:"6,keyasint,omitempty"` // do not wait for members that have not completed the previous step
	By          string `cbor:"7,keyasint,omitempty"`
	Reason      string `cbor:"8,keyasint,omitempty"`
	// Secrets has, for rotate, the secret that opens CAKey. It is encrypted for each member, and listed by Member.Key.
	Secrets map[string][]byte `cbor:"9,keyasint,omitempty"`
}

// MemberCert records that a member has renewed its certificate, and which CA it
// trusts.
type MemberCert struct {
	Member mail.MemberID `cbor:"1,keyasint"`
	Serial string        `cbor:"2,keyasint"`
	// SigningCA is the pin of the CA that signed the certificate. TrustedCA is the pin of
	// the newest CA that the member trusts and has stored. Empty: not reported.
	SigningCA string `cbor:"3,keyasint,omitempty"`
	TrustedCA string `cbor:"4,keyasint,omitempty"`
}

// PeerChange adds a client of the API, records its certificate, or
// removes it.
type PeerChange struct {
	Op             ops.Op   `cbor:"1,keyasint"` // join, renew, remove
	Name           string   `cbor:"2,keyasint"`
	Serial         string   `cbor:"3,keyasint,omitempty"` // for join and renew, the new certificate has this number
	PreviousSerial string   `cbor:"4,keyasint,omitempty"` // for renew, the client has presented this certificate
	Token          [32]byte `cbor:"6,keyasint,omitempty"` // for join, the client's token has this hash
	By             string   `cbor:"7,keyasint,omitempty"`
	Reason         string   `cbor:"8,keyasint,omitempty"`
	SigningCA      string   `cbor:"10,keyasint,omitempty"` // join: pin of the CA that signed the certificate
	Key            string   `cbor:"12,keyasint,omitempty"` // join: public key of the certificate
	Stolen         bool     `cbor:"13,keyasint,omitempty"` // remove: a thief has its key
}
