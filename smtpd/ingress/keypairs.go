package ingress

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
)

// keyPairs are the certificates of one listener, each with its chain and its key. A listener may have an ECDSA and an RSA
// certificate. RSA is the second choice, so that only old senders get it, because its signature costs thirty times as much.
type keyPairs []tls.Certificate

// parsePairs returns a pair for each key. A chain begins with the certificate of a key, and ends before the next such one.
func parsePairs(certificatesPEM, keysPEM []byte) (keyPairs, error) {
	keys := findBlocks(keysPEM, "PRIVATE KEY")
	if len(keys) < 2 {
		pair, err := tls.X509KeyPair(certificatesPEM, keysPEM)
		return keyPairs{pair}, err
	}

	var chains keyPairs
	for _, block := range findBlocks(certificatesPEM, "CERTIFICATE") {
		unusedKeys := len(keys)
		keys = slices.DeleteFunc(keys, func(key *pem.Block) bool {
			pair, err := tls.X509KeyPair(pem.EncodeToMemory(block), pem.EncodeToMemory(key))
			if err == nil {
				chains = append(chains, pair)
			}
			return err == nil
		})

		// A certificate that matches no key belongs to the chain before it.
		if len(keys) == unusedKeys && len(chains) > 0 {
			last := &chains[len(chains)-1]
			last.Certificate = append(last.Certificate, block.Bytes)
		}
	}

	if len(keys) > 0 {
		return nil, fmt.Errorf("only %d of %d keys have a certificate; add the missing one to tls-cert", len(chains), len(chains)+len(keys))
	}

	// RSA is the second choice, so another kind of key comes first.
	if i := slices.IndexFunc(chains, func(c tls.Certificate) bool { return c.Leaf.PublicKeyAlgorithm != x509.RSA }); i > 0 {
		chains[0], chains[i] = chains[i], chains[0]
	}
	return chains, nil
}

// findBlocks returns the PEM blocks whose type ends with kind.
func findBlocks(text []byte, kind string) (blocks []*pem.Block) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if strings.HasSuffix(block.Type, kind) {
			blocks = append(blocks, block)
		}
	}
	return blocks
}

// choose returns the first pair that a client can use. Unlike the choice of crypto/tls, it ignores the name that the
// client asks for, because many senders ask for a name that the certificate lacks, and do not verify it.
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
