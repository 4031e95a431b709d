package ingress

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
)

// keyPairs holds a listener's certificate chains and their keys, in order of
// preference. A listener can have both an ECDSA and an RSA certificate. An RSA
// signature is thirty times as expensive, so we only use RSA for older clients
// that need it.
type keyPairs []tls.Certificate

// parsePairs parses the contents of the tls-cert and tls-key files, and returns
// one pair for each private key. It's an error for a key to have no
// certificate.
//
// With several keys, tls-cert holds their chains one after another, for
// example: ECDSA leaf, its intermediates, RSA leaf, its intermediates. A
// certificate that matches one of the keys starts a new chain.
func parsePairs(certificatesPEM, keysPEM []byte) (keyPairs, error) {
	keys := pemBlocks(keysPEM, "PRIVATE KEY")
	if len(keys) < 2 {
		pair, err := tls.X509KeyPair(certificatesPEM, keysPEM)
		return keyPairs{pair}, err
	}

	var chains keyPairs
	for _, block := range pemBlocks(certificatesPEM, "CERTIFICATE") {
		// If this certificate matches a key, start a chain and remove the key,
		// so that keys only holds those still unmatched.
		keysBefore := len(keys)
		keys = slices.DeleteFunc(keys, func(key *pem.Block) bool {
			pair, err := tls.X509KeyPair(pem.EncodeToMemory(block), pem.EncodeToMemory(key))
			if err == nil {
				chains = append(chains, pair)
			}
			return err == nil
		})

		// A certificate that doesn't match a key is part of the preceding chain.
		if len(keys) == keysBefore && len(chains) > 0 {
			last := &chains[len(chains)-1]
			last.Certificate = append(last.Certificate, block.Bytes)
		}
	}

	if len(keys) > 0 {
		return nil, fmt.Errorf("only %d of %d keys have a certificate; add the missing one to tls-cert", len(chains), len(chains)+len(keys))
	}

	// Prefer a non-RSA key, which is cheaper to sign with.
	if i := slices.IndexFunc(chains, func(c tls.Certificate) bool { return c.Leaf.PublicKeyAlgorithm != x509.RSA }); i > 0 {
		chains[0], chains[i] = chains[i], chains[0]
	}
	return chains, nil
}

// pemBlocks returns the PEM blocks in text whose type ends with kind.
func pemBlocks(text []byte, kind string) (blocks []*pem.Block) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if strings.HasSuffix(block.Type, kind) {
			blocks = append(blocks, block)
		}
	}
	return blocks
}

// choose returns the first pair that the client supports, falling back to the
// last one. Unlike the default selection in crypto/tls, it ignores SNI, because
// many senders request a name that isn't in the certificate and never verify
// it.
func (p keyPairs) choose(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	anyName := *hello
	anyName.ServerName = ""
	for i := range len(p) - 1 {
		if anyName.SupportsCertificate(&p[i]) == nil {
			return &p[i], nil
		}
	}
	return &p[len(p)-1], nil
}
