package pki

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"unicode"
	"unicode/utf8"

	"mailraft/internal/mail"
)

// Role determines what a certificate's owner may connect to.
type Role string

// Certificate roles. Members can use the cluster's internal protocols, while
// clients are limited to the API.
const (
	RoleMember Role = "member"
	RoleClient Role = "client"
)

const (
	uriScheme      = "mailraft"
	maxBoundaryLen = 63
	maxNameLen     = 128
)

// ErrIdentity means that an identity is missing or invalid.
var ErrIdentity = errors.New("invalid mailraft identity")

// Identity describes the owner of a certificate, and is the basis for all
// access control on the cluster port. It's stored in the certificate as a URI
// subject alternative name (RFC 5280 §4.2.1.6). Here are the format and
// examples for a member and an API client:
//
//	mailraft://BOUNDARY/ROLE/MEMBER-ID/NAME
//	mailraft://c1/member/5f3a9c0e7b21d846/mx1
//	mailraft://c1/client/0000000000000000/monitor
//
// It doesn't include a hostname or address, so a member can move to another
// host without a new certificate.
//
// Serial and Key aren't part of the URI. [IdentityOf] copies them from the
// certificate, and [CA.Issue] ignores them.
type Identity struct {
	Boundary string        // ID of the owner's cluster
	Role     Role          // RoleMember or RoleClient
	Member   mail.MemberID // zero unless Role is RoleMember
	Name     string
	Serial   string // certificate serial number, as 32 hex digits
	Key      string // certificate public key, as base32-encoded DER
}

// String returns the identity's URI, which doesn't include Serial or Key.
func (id Identity) String() string { return id.uri().String() }

func (id Identity) uri() *url.URL {
	u := &url.URL{Scheme: uriScheme, Host: id.Boundary}
	return u.JoinPath(string(id.Role), id.Member.String(), url.PathEscape(id.Name))
}

// validate returns an error wrapping ErrIdentity if id is invalid.
func (id Identity) validate() error {
	switch {
	case !isValidBoundary(id.Boundary):
		return fmt.Errorf("%w: cluster %q", ErrIdentity, id.Boundary)
	case id.Role != RoleMember && id.Role != RoleClient:
		return fmt.Errorf("%w: role %q", ErrIdentity, id.Role)
	case (id.Role == RoleMember) != (id.Member != 0):
		return fmt.Errorf("%w: role %s with member ID %s", ErrIdentity, id.Role, id.Member)
	case !isValidName(id.Name):
		return fmt.Errorf("%w: name %q", ErrIdentity, id.Name)
	}
	return nil
}

// isValidBoundary reports whether s is a valid cluster ID. It must be usable as
// a URI host without escaping.
func isValidBoundary(s string) bool {
	if s == "" || len(s) > maxBoundaryLen || s[0] == '.' || s[0] == '-' {
		return false
	}
	return mail.IsSafeName(s)
}

// isValidName reports whether s is printable and can be used as a URI path segment.
func isValidName(s string) bool {
	isDotSegment := s == "." || s == ".."
	if s == "" || len(s) > maxNameLen || !utf8.ValidString(s) || isDotSegment {
		return false
	}
	return strings.IndexFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) < 0
}

// parseIdentity is the inverse of Identity.String. It accepts only the
// canonical form of the URI, so that different parsers can't disagree about its
// meaning.
func parseIdentity(u *url.URL) (Identity, error) {
	invalid := fmt.Errorf("%w: %q", ErrIdentity, u)
	parts := strings.Split(u.EscapedPath(), "/")
	if u.Scheme != uriScheme || len(parts) != 4 || parts[0] != "" {
		return Identity{}, invalid
	}

	role, memberText, escapedName := parts[1], parts[2], parts[3]
	var member mail.MemberID
	if memberText != mail.MemberID(0).String() { // clients use the zero ID
		m, err := mail.ParseMemberID(memberText)
		if err != nil {
			return Identity{}, invalid
		}
		member = m
	}
	name, err := url.PathUnescape(escapedName)
	if err != nil {
		return Identity{}, invalid
	}

	id := Identity{Boundary: u.Host, Role: Role(role), Member: member, Name: name}
	if err := id.validate(); err != nil {
		return Identity{}, err
	}
	if id.String() != u.String() {
		return Identity{}, invalid
	}
	return id, nil
}

// IdentityOf extracts the identity from cert. It does not verify the
// certificate.
//
// The error wraps [ErrIdentity] unless the certificate's only subject
// alternative name is a valid identity URI.
func IdentityOf(cert *x509.Certificate) (Identity, error) {
	if cert == nil || len(cert.URIs) != 1 || len(cert.DNSNames)+len(cert.IPAddresses)+len(cert.EmailAddresses) != 0 {
		return Identity{}, fmt.Errorf("%w: the certificate must have exactly one name, a URI", ErrIdentity)
	}
	id, err := parseIdentity(cert.URIs[0])
	if err != nil {
		return Identity{}, err
	}
	id.Serial = fmt.Sprintf("%032x", cert.SerialNumber)
	id.Key = textEncoding.EncodeToString(cert.RawSubjectPublicKeyInfo)
	return id, nil
}
