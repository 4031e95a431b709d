package api

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// CAInfo is the response to GET /v1/ca. It describes the certificate authority
// (CA) that the cluster's hosts use to authenticate each other, and the
// progress of any rotation to a new CA. Each CA is identified by a fingerprint
// called its pin.
type CAInfo struct {
	AsOf
	Pin      string             `json:"pin"`                // pin of the CA that currently signs certificates
	Expires  mail.Time          `json:"expires"`            // when the CA expires
	Rotation *tables.CARotation `json:"rotation,omitempty"` // omitted unless a rotation is in progress
	Members  []CAMember         `json:"members"`
}

// CAMember is one member's progress in a CA rotation.
type CAMember struct {
	Name      string `json:"name"`
	TrustedCA string `json:"trusted_ca"` // pin of the newest CA that the member trusts
	SigningCA string `json:"signing_ca"` // pin of the CA that signed the member's certificate
	Behind    bool   `json:"behind"`     // whether the rotation's next step is waiting for this member
}

// CARequest is the body of POST /v1/ca/{op}. The "rotate" operation starts
// replacing the CA, and "finish" makes the hosts stop trusting the old one.
type CARequest struct {
	ChangeRequest
	Now bool `json:"now,omitempty"` // for finish: don't wait for lagging members, which will have to rejoin
}
