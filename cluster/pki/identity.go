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

// Role is the kind of host that a certificate belongs to.
type Role string

// Roles of a certificate. A member can connect to members. A client can use only the API.
const (
	RoleMember Role = "member"
	RoleClient Role = "client"
)

const (
	scheme      = "mailraft"
	boundaryMax = 63
	nameMax     = 128
)

// ErrIdentity means that a certificate or text contains no valid identity.
var ErrIdentity = errors.New("invalid mailraft identity")

// Identity says who the owner of a certificate is. All access to the cluster port is decided by
// it. The certificate contains it as a URI name (RFC 5280 §4.2.1.6):
// mailraft://boundary/role/member id/name. It contains no host name or address, so a member can
// move to another host.
type Identity struct {
	Boundary string        // the cluster that the owner belongs to
	Role     Role          // RoleMember or RoleClient
	Member   mail.MemberID // 0 unless the role is RoleMember
	Name     string
	Serial   string // serial number of the certificate, 32 hexadecimal digits
	Key      string // public key of the certificate, as text
}

// String returns the identity as a URI, without the serial number and the key.
func (id Identity) String() string { return id.uri().String() }

func (id Identity) uri() *url.URL {
	u := &url.URL{Scheme: scheme, Host: id.Boundary}
	return u.JoinPath(string(id.Role), id.Member.String(), url.PathEscape(id.Name))
}

// check returns an error if the identity is not valid.
func (id Identity) check() error {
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

// isValidBoundary allows only characters that need no escaping in the host part of a URI.
func isValidBoundary(s string) bool {
	if s == "" || len(s) > boundaryMax || s[0] == '.' || s[0] == '-' {
		return false
	}
	return mail.IsSafeName(s)
}

// isValidName allows printable text that can be one segment of the path of a URI.
func isValidName(s string) bool {
	isDotSegment := s == "." || s == ".."
	if s == "" || len(s) > nameMax || !utf8.ValidString(s) || isDotSegment {
		return false
	}
	return strings.IndexFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) < 0
}

// parseIdentity parses the result of String. It rejects any other spelling of the same URI,
// so that two parsers cannot disagree.
func parseIdentity(u *url.URL) (Identity, error) {
	invalid := fmt.Errorf("%w: %q", ErrIdentity, u)
	parts := strings.Split(u.EscapedPath(), "/")
	if u.Scheme != scheme || len(parts) != 4 || parts[0] != "" {
		return Identity{}, invalid
	}

	role, memberText, escapedName := parts[1], parts[2], parts[3]
	var member mail.MemberID
	if memberText != mail.MemberID(0).String() { // only members have an id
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
	if err := id.check(); err != nil {
		return Identity{}, err
	}
	if id.String() != u.String() {
		return Identity{}, invalid
	}
	return id, nil
}

// IdentityOf returns the identity in a certificate, without verifying the certificate. The
// certificate must contain no other names.
func IdentityOf(cert *x509.Certificate) (Identity, error) {
	if cert == nil || len(cert.URIs) != 1 || len(cert.DNSNames)+len(cert.IPAddresses)+len(cert.EmailAddresses) != 0 {
		return Identity{}, fmt.Errorf("%w: the certificate must have exactly one name, a URI", ErrIdentity)
	}
	id, err := parseIdentity(cert.URIs[0])
	if err != nil {
		return Identity{}, err
	}
	id.Serial = fmt.Sprintf("%032x", cert.SerialNumber)
	id.Key = text.EncodeToString(cert.RawSubjectPublicKeyInfo)
	return id, nil
}
