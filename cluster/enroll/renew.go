package enroll

import (
	"crypto"
	"crypto/rand"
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

// Trust names the CAs on the disk of a front end by their pins, the hashes of their keys. The
// cluster switches to a new CA only when each front end reports it here. Having sent the CA is
// not enough, because the front end may not have stored it.
type Trust struct {
	SigningCA  string   `json:"signing_ca"`  // signed the certificate
	TrustedCAs []string `json:"trusted_cas"` // all that are trusted
}

// TrustOf returns the CAs in creds.
func TrustOf(creds port.Credentials) Trust {
	t := Trust{SigningCA: pki.Pin(creds.CADER)}
	for _, der := range creds.CAs {
		t.TrustedCAs = append(t.TrustedCAs, pki.Pin(der))
	}
	return t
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
		return RenewRequest{}, errors.New("the key cannot sign")
	}
	csr, err := pki.RequestFor(key, rand.Reader)
	return RenewRequest{CSR: csr}, err
}
