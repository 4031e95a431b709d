package config

import (
	"crypto"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"

	"github.com/emersion/go-msgauth/dkim"
)

// DKIM configures a domain's signing key (RFC 6376). The member uses it to sign
// the mail it generates, such as bounces, and the submitted mail for any next hop
// that lists the domain.
//
// The key is stored in a separate file, which keeps it out of both the
// configuration and the replicated state. The file is read for every message,
// so changing the key doesn't require a restart.
type DKIM struct {
	Domain   string `toml:"domain"`   // signing domain
	Selector string `toml:"selector"` // the DNS record is SELECTOR._domainkey.DOMAIN
	KeyFile  string `toml:"key-file"` // PEM-encoded RSA or Ed25519 private key
}

// completeDKIM normalizes and validates the DKIM settings, without reading the
// key files.
func (d *Deliver) completeDKIM() error {
	seen := map[string]bool{}
	for i := range d.DKIM {
		k := &d.DKIM[i]
		k.Domain = directory.DomainKey(k.Domain)
		// Validate the DNS record's name by parsing it as the domain of a dummy
		// address.
		name, err := mail.ParseAddress("x@" + k.Selector + "._domainkey." + k.Domain)
		isValidName := err == nil && !name.UTF8()
		if !isValidName || k.Domain == "" || k.KeyFile == "" {
			return errors.New("deliver.dkim: requires domain, selector and key-file, such as " +
				`domain = "example.org", selector = "mailraft", key-file = "/etc/mailraft/dkim.pem"`)
		}
		if seen[k.Domain] {
			return fmt.Errorf("deliver.dkim: two keys for %s; only one is allowed per domain", k.Domain)
		}
		seen[k.Domain] = true
	}
	return nil
}

// SigningKey loads the DKIM key for delivery status notifications (DSNs) and
// alerts, whose From address is at c.Hostname. It returns nil if there's no key
// for that name or a parent domain.
func (c *Config) SigningKey() (*dkim.SignOptions, error) {
	domain := c.hostSigningDomain()
	if domain == "" {
		return nil, nil
	}
	return c.Deliver.SigningKey(domain)
}

func (c *Config) hostSigningDomain() string {
	var domains []string
	for _, k := range c.Deliver.DKIM {
		domains = append(domains, k.Domain)
	}
	return directory.SigningDomain(domains, directory.DomainKey(c.Hostname))
}

// HasSigningKey reports whether a DKIM key is configured for a domain, which must be normalized.
func (d *Deliver) HasSigningKey(domain string) bool {
	return slices.ContainsFunc(d.DKIM, func(k DKIM) bool { return k.Domain == domain })
}

// SigningKey loads the DKIM key for a domain, which must be normalized.
func (d *Deliver) SigningKey(domain string) (*dkim.SignOptions, error) {
	i := slices.IndexFunc(d.DKIM, func(k DKIM) bool { return k.Domain == domain })
	if i < 0 {
		return nil, fmt.Errorf("[[deliver.dkim]] for %s is missing from the configuration", domain)
	}
	key, err := readPrivateKey(d.DKIM[i].KeyFile)
	if err != nil {
		return nil, fmt.Errorf("deliver.dkim: key-file %s: %w", d.DKIM[i].KeyFile, err)
	}

	return &dkim.SignOptions{
		Domain:                 domain,
		Selector:               d.DKIM[i].Selector,
		Signer:                 key,
		HeaderKeys:             slices.Repeat(signedFields, 2),
		HeaderCanonicalization: dkim.CanonicalizationRelaxed,
		BodyCanonicalization:   dkim.CanonicalizationRelaxed,
	}, nil
}

// signedFields lists the headers that mail clients display or act on. We oversign
// by listing each one twice. That prevents a
// recipient from adding a header and replaying the message with a valid
// signature (RFC 6376 §8.15).
var signedFields = []string{
	"From", "Sender", "Reply-To", "To", "Cc", "Subject", "Date", "Message-ID", "In-Reply-To", "References", "Auto-Submitted",
	"MIME-Version", "Content-Type", "Content-Transfer-Encoding", "Content-Disposition", "List-Unsubscribe",
	"List-Unsubscribe-Post", // RFC 8058 §4
}

// minRSABits is the smallest RSA key size that verifiers accept (RFC 8301 §3.2).
const minRSABits = 1024

// readPrivateKey loads a PEM-encoded RSA or Ed25519 key. It rejects
// world-readable files, which would let any local user sign mail for the
// domain.
func readPrivateKey(file string) (crypto.Signer, error) {
	info, err := os.Stat(file)
	if err != nil {
		return nil, err
	}
	if info.Mode().Perm()&0o004 != 0 {
		return nil, fmt.Errorf("file is world-readable; run: %s", phrase.ShellCommand("chmod o=", file))
	}

	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(text)
	if block == nil {
		return nil, errors.New("no PEM-encoded key found")
	}

	// Accept either PKCS #8 or the older, RSA-only PKCS #1 format.
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if pkcs1, pkcs1Err := x509.ParsePKCS1PrivateKey(block.Bytes); pkcs1Err == nil {
		key, err = pkcs1, nil
	}
	if err != nil {
		return nil, fmt.Errorf("no unencrypted private key found: %w", err)
	}

	switch key := key.(type) {
	case *rsa.PrivateKey:
		if key.N.BitLen() < minRSABits {
			return nil, fmt.Errorf("key is only %d bits; generate a 2048-bit key", key.N.BitLen())
		}
		return key, nil
	case ed25519.PrivateKey:
		return key, nil
	}
	return nil, fmt.Errorf("unsupported key type %T; use RSA or Ed25519", key)
}

// FormatRecord returns the DNS TXT record for o's public key, in zone file format.
func FormatRecord(o *dkim.SignOptions) (string, error) {
	kind, public := "ed25519", []byte(nil)
	switch key := o.Signer.Public().(type) {
	case ed25519.PublicKey:
		public = key // the raw key, per RFC 8463 §4
	default:
		var err error
		if public, err = x509.MarshalPKIXPublicKey(key); err != nil {
			return "", err
		}
		kind = "rsa"
	}
	text := "v=DKIM1; k=" + kind + "; p=" + base64.StdEncoding.EncodeToString(public)
	const maxString = 255 // maximum length of one string in a TXT record
	var parts []string
	for part := range slices.Chunk([]byte(text), maxString) {
		parts = append(parts, string(part))
	}
	return fmt.Sprintf("%s._domainkey.%s. TXT \"%s\"", o.Selector, o.Domain, strings.Join(parts, `" "`)), nil
}
