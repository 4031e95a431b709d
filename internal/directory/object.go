// Package directory finds out where the mail for each recipient goes: to a mailbox database, to the
// next hop (a server of another mail system), or nowhere.
//
// It defines domains, mailboxes, groups and next hops, but does not store them: callers provide a
// Lookup. It runs while a log entry is applied, so it uses no clock, no I/O, no random numbers
// and no map order.
//
// Large groups are expanded in several steps: Resolve begins, and Expand continues until nothing
// is left. The result does not depend on the size of the steps.
package directory

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"mailraft/internal/mail"
)

// DomainKind is the role that the boundary has for a domain. The numbers are stored, so they must not change.
type DomainKind uint8

// The kinds of domain.
const (
	Accepted DomainKind = 1 // the directory has its mailboxes and groups
	Relay    DomainKind = 2 // mail from any client goes to its next hop
)

var domainKinds = map[DomainKind]string{Accepted: "accepted", Relay: "relay"}

// String returns the kind in lower case.
func (k DomainKind) String() string { return domainKinds[k] }

// MarshalText implements encoding.TextMarshaler.
func (k DomainKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (k *DomainKind) UnmarshalText(b []byte) error {
	switch string(b) {
	case "accepted":
		*k = Accepted
	case "relay":
		*k = Relay
	default:
		return fmt.Errorf("kind: must be accepted or relay, got %q", b)
	}
	return nil
}

// DefaultRoute is the name of the domain that applies to all domains that are not in the
// directory. It is for clients that may relay, and for members of groups. Other clients cannot
// use it, because the boundary would be an open relay. It leads to a next hop, or to a database if another
// mail server in front of the boundary knows the domains and recipients.
const DefaultRoute = "*"

// Domain is a domain for which the boundary accepts mail, or the default route.
type Domain struct {
	Name string     `cbor:"1,keyasint" json:"name"`
	Kind DomainKind `cbor:"2,keyasint" json:"kind"`
	// AnyMailbox means that every local part is a mailbox, even if the directory does not list it.
	AnyMailbox bool `cbor:"3,keyasint,omitempty" json:"any_mailbox,omitempty"`
	// Database has the mailboxes of an accepted domain that are not listed: all with AnyMailbox,
	// otherwise only postmaster, which must always exist (RFC 5321 §4.5.1).
	Database string `cbor:"4,keyasint,omitempty" json:"database,omitempty"`
	// NextHop gets the mail of a relay domain: smtp://host:port, smtps://host:port, mx: or mx:DOMAIN.
	NextHop string `cbor:"5,keyasint,omitempty" json:"next_hop,omitempty"`
	// Verify means that the mailbox server, or the next hop, is asked whether a recipient exists that
	// the directory does not list. The domain then needs no list.
	Verify bool `cbor:"6,keyasint,omitempty" json:"verify,omitempty"`
	// HasList means that the directory lists the recipients of a relay domain, as a backup MX needs it.
	HasList bool `cbor:"7,keyasint,omitempty" json:"has_list,omitempty"`
	// Delimiters are the characters that separate a user from a detail. If there are none, "+" does.
	// "none" means that the domain has no subaddresses.
	Delimiters string `cbor:"8,keyasint,omitempty" json:"delimiters,omitempty"`
}

// HasAddresses reports whether the domain can have mailboxes and groups in the directory.
func (d Domain) HasAddresses() bool { return d.Kind == Accepted || d.HasList }

// RefusesUnlisted reports whether the directory alone knows which addresses of the domain exist.
func (d Domain) RefusesUnlisted() bool { return d.HasAddresses() && !d.AnyMailbox && !d.Verify }

// Mailbox is a mailbox in the directory. If its domain is a relay domain, its mail goes to the next hop, and it needs no database.
type Mailbox struct {
	Address  string   `cbor:"1,keyasint" json:"address"` // address to which its mail is delivered
	Database string   `cbor:"2,keyasint" json:"database"`
	Aliases  []string `cbor:"3,keyasint,omitempty" json:"aliases,omitempty"` // further addresses
	// Sources are the imports that contain the mailbox. It is empty if an administrator has created the mailbox.
	Sources []Source `cbor:"4,keyasint,omitempty" json:"sources,omitempty"`
}

// Group is one version of a distribution group. If its members change, it gets a new version.
type Group struct {
	Address string `cbor:"1,keyasint" json:"address"`
	Version uint64 `cbor:"2,keyasint" json:"version"`
	// Members are addresses of mailboxes, groups, and recipients in other domains.
	Members []string `cbor:"3,keyasint" json:"members"`
	// Sources are the imports that contain the group. It is empty if an administrator has created the group.
	Sources []string `cbor:"4,keyasint,omitempty" json:"sources,omitempty"`
}

// Key returns the name by which the domain is stored and found.
func (d Domain) Key() string { return DomainKey(d.Name) }

// Validate returns an error for the first invalid field. It does not check whether the database
// exists.
func (d Domain) Validate() error {
	switch {
	case d.Name == DefaultRoute && d.Kind == Accepted && (!d.AnyMailbox || d.Verify):
		return errors.New("any_mailbox: a default route to a database must accept any mailbox and cannot verify recipients")
	case d.Name != DefaultRoute && !isValidDomain(d.Name):
		return fmt.Errorf("name: %q is not a domain name", d.Name)
	case d.HasList && (d.Kind != Relay || d.Name == DefaultRoute):
		return errors.New("has_list: only valid for a named domain with a next hop")
	case d.Delimiters != NoDelimiters && strings.Trim(d.Delimiters, ValidDelimiters) != "":
		return fmt.Errorf("delimiters: %q contains characters other than + - _ . =", d.Delimiters)
	}

	switch d.Kind {
	case Accepted:
		if d.NextHop != "" {
			return errors.New("next_hop: not allowed for an accepted domain")
		}
		return checkName("database", d.Database)
	case Relay:
		if d.AnyMailbox {
			return errors.New("any_mailbox: not allowed for a relay domain")
		}
		if d.Database != "" {
			return errors.New("database: not allowed for a relay domain")
		}
		if d.Verify && (d.Name == DefaultRoute || strings.HasPrefix(d.NextHop, MX+":")) {
			return errors.New("verify: requires a next hop with an explicit address, " +
				"because third-party mail servers may block hosts that probe for recipients")
		}
		if err := checkHopAddress(d.NextHop, relayScheme); err != nil {
			return fmt.Errorf("next_hop: %w", err)
		}
		return nil
	}
	return fmt.Errorf("kind: must be accepted or relay, got %d", d.Kind)
}

// Key returns the address by which the mailbox is stored.
func (m Mailbox) Key() string { return AddressKey(m.Address) }

// Keys returns the keys of all addresses of the mailbox, its own first. No other object may have
// one of them.
func (m Mailbox) Keys() []string {
	keys := []string{m.Key()}
	for _, a := range m.Aliases {
		keys = append(keys, AddressKey(a))
	}
	return keys
}

// Validate returns an error for the first invalid field.
func (m Mailbox) Validate() error {
	if err := checkAddress("address", m.Address); err != nil {
		return err
	}
	known := map[string]bool{m.Key(): true}
	for i, a := range m.Aliases {
		field := fmt.Sprintf("aliases[%d]", i)
		if err := checkAddress(field, a); err != nil {
			return err
		}
		if known[AddressKey(a)] {
			return fmt.Errorf("%s: %q is used twice", field, a)
		}
		known[AddressKey(a)] = true
	}
	if m.Database == "" {
		return nil // the domain decides
	}
	return checkName("database", m.Database)
}

// Key returns the address by which the group is stored.
func (g Group) Key() string { return AddressKey(g.Address) }

// Validate returns an error for the first invalid field. A group must have members, because mail to
// it would disappear otherwise.
func (g Group) Validate() error {
	if err := checkAddress("address", g.Address); err != nil {
		return err
	}
	if len(g.Members) == 0 {
		return errors.New("members: a group must have at least one member")
	}
	for i, m := range g.Members {
		if err := checkAddress("members["+strconv.Itoa(i)+"]", m); err != nil {
			return err
		}
	}
	return nil
}

// CheckHome returns an error if a mailbox or a group cannot have an address, because its domain does
// not exist, or belongs to another mail system and has no list. find returns a domain by its key.
func CheckHome(find func(key string) (Domain, bool), address string) error {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return fmt.Errorf("%q is not a valid address", address)
	}
	switch d, ok := find(DomainKey(a.Domain)); {
	case !ok || a.Domain == DefaultRoute:
		return fmt.Errorf("domain %s is not in the directory; add it first: %s",
			DomainKey(a.Domain), mail.ShellCommand("mailraft directory domain add", DomainKey(a.Domain), "--database", "NAME"))
	case !d.HasAddresses():
		return fmt.Errorf("all mail for %s is relayed to %s; to accept only addresses listed in the directory, run: %s",
			d.Name, d.NextHop, mail.ShellCommand("mailraft directory domain set", d.Name, "--has-list"))
	}
	return nil
}

func checkAddress(field, s string) error {
	if a, err := mail.ParseAddress(s); err != nil || a.Domain == "" {
		return fmt.Errorf("%s: %q is not a valid address", field, s)
	}
	return nil
}

func isValidDomain(s string) bool {
	a, err := mail.ParseAddress("x@" + s)
	return err == nil && !strings.HasSuffix(s, ".") && a.Domain != ""
}

const nameMax = 64

func checkName(field, s string) error {
	if s == "" || len(s) > nameMax {
		return fmt.Errorf("%s: must be 1 to %d characters long", field, nameMax)
	}
	if !mail.IsSafeName(s) {
		return fmt.Errorf("%s: %q may contain only letters, digits, dots, hyphens and underscores", field, s)
	}
	return nil
}
