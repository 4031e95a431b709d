package enroll

import (
	"crypto"
	"errors"

	"mailraft/cluster/pki"
	"mailraft/cluster/port"
)

// An enrolled host needs a new certificate before its current one expires, and
// when the cluster's CA is rotated. This file defines the messages for renewing
// it.

// RenewRequest asks for a new certificate for an existing key.
type RenewRequest struct {
	CSR []byte `json:"csr"` // DER-encoded certificate signing request
}

// Renewal contains a new certificate and the CAs to trust.
type Renewal struct {
	Cert []byte   `json:"cert"` // DER-encoded
	CAs  [][]byte `json:"cas"`  // DER-encoded
}

// NewRenewRequest creates a renewal request for the private key in creds.
func NewRenewRequest(creds port.Credentials) (RenewRequest, error) {
	key, ok := creds.Cert.PrivateKey.(crypto.Signer)
	if !ok {
		return RenewRequest{}, errors.New("key does not support signing")
	}
	csr, err := pki.RequestFor(key)
	return RenewRequest{CSR: csr}, err
}
