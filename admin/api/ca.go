package api

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// CAInfo is the reply of GET /v1/ca. It describes the certificate authority (CA) with which the hosts of a
// boundary authenticate each other, and how far a rotation, its replacement by a new CA, has come. A CA is
// identified by its pin, which is a fingerprint.
type CAInfo struct {
	AsOf
	Pin      string             `json:"pin"`                // it identifies the CA that signs certificates
	Expires  mail.Time          `json:"expires"`            // when the CA expires
	Rotation *tables.CARotation `json:"rotation,omitempty"` // missing if no rotation is in progress
	Members  []CAMember         `json:"members"`
}

// CAMember is the progress of a member in a rotation of the CA.
type CAMember struct {
	Name      string `json:"name"`
	TrustedCA string `json:"trusted_ca"` // pin of the newest CA that it trusts
	SigningCA string `json:"signing_ca"` // pin of the CA that signed its certificate
	Behind    bool   `json:"behind"`     // the next step of the rotation waits for it
}

// CAOrder is the body of POST /v1/ca/{op}.
type CAOrder struct {
	Order
	Now bool `json:"now,omitempty"` // finish: do not wait for members that are behind; they must join again
}
