package enroll

import (
	"crypto"
	"errors"

	"mailraft/cluster/pki"
	"mailraft/cluster/port"
)

// Certificates expire, and the certificate authority (CA) of the cluster can be replaced. This file
// has the messages with which a host that has already joined gets a new certificate and the
// current CAs.

// RenewRequest requests a new certificate for the same key.
type RenewRequest struct {
	CSR []byte `json:"csr"` // DER
}

// Renewal is a new certificate with the trusted CAs.
type Renewal struct {
	Cert []byte   `json:"cert"` // DER
	CAs  [][]byte `json:"cas"`  // DER
}

// NewRenewRequest returns a request for the key in creds.
func NewRenewRequest(creds port.Credentials) (RenewRequest, error) {
	key, ok := creds.Cert.PrivateKey.(crypto.Signer)
	if !ok {
		return RenewRequest{}, errors.New("key does not support signing")
	}
	csr, err := pki.RequestFor(key)
	return RenewRequest{CSR: csr}, err
}
