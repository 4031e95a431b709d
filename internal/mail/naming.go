package mail

import "strings"

// Naming is how a mailbox server turns the address of a delivery into the name that it looks up in its user database.
type Naming struct {
	Delimiters  string `cbor:"1,keyasint,omitempty" json:"delimiters,omitempty"`   // each of these characters begins a detail
	IsLowerCase bool   `cbor:"2,keyasint,omitempty" json:"lower_case,omitempty"`   // it changes ASCII letters to lower case
	DropsDomain bool   `cbor:"3,keyasint,omitempty" json:"drops_domain,omitempty"` // its names have no domain
	// it changes addresses in another way, so that no address is known to lead to a certain mailbox
	IsUnknown bool `cbor:"4,keyasint,omitempty" json:"unknown,omitempty"`
}

// NameOf returns the name that the mailbox server looks up for an address.
func (n Naming) NameOf(a Address) string {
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
