package command

import (
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Members and API clients authenticate with certificates issued by the
// cluster's own CA. These commands track the CA and the valid certificates in
// the replicated state.

// CAChange performs one step of a CA rotation. There are three steps, so that
// members never stop trusting each other's certificates:
//
//   - rotate: members trust the new CA, but don't use it yet.
//   - use: the new CA starts signing, and members renew their certificates.
//   - finish: members stop trusting the old CA.
//
// Pin identifies the new CA, so a duplicate command can't affect a later
// rotation.
type CAChange struct {
	Op          ops.Op `cbor:"1,keyasint"` // rotate, use or finish
	Pin         string `cbor:"2,keyasint"`
	CA          []byte `cbor:"3,keyasint,omitempty"` // rotate: the new CA's DER certificate
	CAKey       []byte `cbor:"4,keyasint,omitempty"` // rotate: its private key, encrypted with a new secret
	PreviousPin string `cbor:"5,keyasint,omitempty"` // rotate: the current CA's pin
	SkipWait    bool   `cbor:"6,keyasint,omitempty"` // proceed even if members haven't completed the previous step
	By          string `cbor:"7,keyasint,omitempty"`
	Reason      string `cbor:"8,keyasint,omitempty"`
	// Secrets is used by rotate. It maps each member's public key to the secret
	// that decrypts CAKey, encrypted for that member.
	Secrets map[string][]byte `cbor:"9,keyasint,omitempty"`
}

// MemberCert records a member's renewed certificate and the CA it trusts.
type MemberCert struct {
	Member mail.MemberID `cbor:"1,keyasint"`
	Serial string        `cbor:"2,keyasint"`
	// SigningCA is the pin of the CA that signed the certificate. TrustedCA is
	// the pin of the newest CA that the member trusts and has stored. An empty
	// value leaves the recorded pin unchanged.
	SigningCA string `cbor:"3,keyasint,omitempty"`
	TrustedCA string `cbor:"4,keyasint,omitempty"`
}

// PeerChange enrolls a peer (an admin API client), renews its certificate or
// removes it. Field comments start with the operations that use the field.
type PeerChange struct {
	Op             ops.Op   `cbor:"1,keyasint"` // join, renew or remove
	Name           string   `cbor:"2,keyasint"`
	Serial         string   `cbor:"3,keyasint,omitempty"` // join, renew: the new certificate's serial number
	PreviousSerial string   `cbor:"4,keyasint,omitempty"` // renew: serial number of the certificate it presented
	Token          [32]byte `cbor:"6,keyasint,omitempty"` // join: hash of the client's join token
	By             string   `cbor:"7,keyasint,omitempty"`
	Reason         string   `cbor:"8,keyasint,omitempty"`
	SigningCA      string   `cbor:"10,keyasint,omitempty"` // join: pin of the CA that signed the certificate
	Key            string   `cbor:"12,keyasint,omitempty"` // join: the certificate's public key, as base32-encoded DER
	Compromised    bool     `cbor:"13,keyasint,omitempty"` // remove: its key was stolen; may also revoke tokens and other clients
}
