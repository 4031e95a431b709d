package mail

import "strings"

// Naming describes how a mailbox server maps a recipient address to the
// username that it looks up in its user database. For example, with Delimiters
// set to "+" and both IsLowerCase and DropsDomain set, Anna+shop@example.org
// maps to "anna".
type Naming struct {
	Delimiters  string `cbor:"1,keyasint,omitempty" json:"delimiters,omitempty"`   // characters that start a subaddress, such as "+"
	IsLowerCase bool   `cbor:"2,keyasint,omitempty" json:"lower_case,omitempty"`   // ASCII letters are lowercased
	DropsDomain bool   `cbor:"3,keyasint,omitempty" json:"drops_domain,omitempty"` // usernames don't include the domain
	// IsUnknown is set if the server rewrites addresses in some other way, in
	// which case we can't tell which mailbox any address belongs to.
	IsUnknown bool `cbor:"4,keyasint,omitempty" json:"unknown,omitempty"`
}

// Username returns the name that the mailbox server looks up for a. The result
// is unreliable if n.IsUnknown is set.
func (n Naming) Username(a Address) string {
	name := a.Local
	if i := strings.IndexAny(name, n.Delimiters); i >= 0 {
		name = name[:i]
	}
	if !n.DropsDomain {
		name += "@" + a.Domain
	}
	if !n.IsLowerCase {
		return name
	}
	return strings.Map(func(r rune) rune {
		if 'A' <= r && r <= 'Z' {
			return r - 'A' + 'a'
		}
		return r
	}, name)
}
