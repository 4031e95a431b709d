// Package directory routes recipients. For each address, it decides whether
// mail goes to a mailbox database, is relayed to another mail system (the next
// hop), or fails.
//
// The directory consists of [Domain], [Mailbox], [Group] and [NextHop] entries,
// and the [Application] policies that restrict who may send where.
// This package defines and validates the entries but doesn't store them.
// Callers provide access through a [Lookup], using normalized addresses and
// domain names as keys (see [Key]).
//
// These terms come up throughout:
//
//   - An address or domain that has an entry is "listed". Mailboxes and groups
//     can be listed in an accepted domain, or in a relay domain with ListedOnly
//     set. Depending on the domain, an unlisted address is rejected, verified
//     with its server, or simply accepted.
//   - In a subaddress such as anna+shop@example.org, "+shop" is the "detail"
//     and anna@example.org is the base address.
//   - Groups also implement forwarding, catch-alls and alias domains (see
//     match.go). A group that includes itself may share a mailbox's address,
//     which means "forward and keep a copy".
//   - An "import" is an address list loaded from another system. An entry's
//     Sources name the imports that contain it.
//
// Start reading at [Resolve], which routes a message's recipients, and
// [Verify], which applies the same rules at RCPT time. Large groups are
// expanded in steps: call Resolve, then [Expand] until no groups remain. The
// result doesn't depend on the step size.
//
// This code runs while Raft log entries are applied, so it must be
// deterministic. It can't use the clock, I/O, randomness or map iteration
// order.
package directory

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/phrase"
)

// DomainKind specifies how the cluster handles a domain's mail. The values are
// persisted and must not change.
type DomainKind uint8

// Domain kinds.
const (
	Accepted DomainKind = 1 // its mail is delivered to the cluster's mailbox databases
	Relay    DomainKind = 2 // mail from any client is relayed to its next hop
	Outgoing DomainKind = 3 // someone else's domain, for which its next hop replaces the default route; needs format 2
)

var domainKinds = map[DomainKind]string{Accepted: "accepted", Relay: "relay", Outgoing: "outgoing"}

// String returns the kind's lowercase name.
func (k DomainKind) String() string { return domainKinds[k] }

// MarshalText implements encoding.TextMarshaler.
func (k DomainKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (k *DomainKind) UnmarshalText(b []byte) error {
	for kind, name := range domainKinds {
		if name == string(b) {
			*k = kind
			return nil
		}
	}
	return fmt.Errorf("kind: must be accepted, relay or outgoing, got %q", b)
}

// DefaultRoute is the name of the Domain entry that covers all unlisted
// domains. It only applies to the members of distribution groups and to mail
// from clients that are allowed to relay. Otherwise, the cluster would be an
// open relay.
//
// The default route usually has Kind Relay and points to a next hop. If a mail
// server in front of the cluster has already checked the domains and
// recipients, the route can have Kind Accepted instead, and point to a
// database.
const DefaultRoute = "*"

// Domain is a domain that the cluster accepts or routes mail for, or the default
// route.
type Domain struct {
	Name string     `cbor:"1,keyasint" json:"name"`
	Kind DomainKind `cbor:"2,keyasint" json:"kind"`
	// AnyMailbox treats every local part as a mailbox, even if it isn't in the
	// directory.
	AnyMailbox bool `cbor:"3,keyasint,omitempty" json:"any_mailbox,omitempty"`
	// Database receives an accepted domain's mail for unlisted mailboxes, and
	// for listed ones that don't name a database. It's required even if all
	// mailboxes do, because mail for postmaster must always be accepted (RFC
	// 5321 §4.5.1).
	Database string `cbor:"4,keyasint,omitempty" json:"database,omitempty"`
	// NextHop is where a relay or outgoing domain's mail is sent:
	// smtp://host:port, smtps://host:port, mx:DOMAIN for that domain's MX hosts,
	// or a bare mx: for those of the recipient's domain. A next hop entry in the
	// directory may hold connection settings for this address.
	NextHop Addr `cbor:"5,keyasint,omitempty" json:"next_hop,omitempty"`
	// Verify checks unlisted recipients with the mailbox server or next hop, so
	// that they don't have to be added to the directory.
	Verify bool `cbor:"6,keyasint,omitempty" json:"verify,omitempty"`
	// ListedOnly indicates that the directory lists a relay domain's recipients,
	// as is needed for a backup MX.
	ListedOnly bool `cbor:"7,keyasint,omitempty" json:"listed_only,omitempty"`
	// Delimiters is the set of characters that start the suffix (the "detail")
	// of a subaddress such as anna+shop@example.org. The default is "+", and
	// "none" disables subaddresses.
	Delimiters string `cbor:"8,keyasint,omitempty" json:"delimiters,omitempty"`
	// SenderRoutes replace NextHop for some senders. Only the default route can
	// have them.
	SenderRoutes []SenderRoute `cbor:"9,keyasint,omitempty" json:"sender_routes,omitempty"`
	// AnyClient confirms that anyone may send mail for a relay domain, even if it
	// then leaves through a login or goes to MX hosts. It doesn't affect routing.
	AnyClient bool `cbor:"10,keyasint,omitempty" json:"any_client,omitempty" format:"2"`
}

// IsRelayed reports whether d's mail goes to its next hop.
func (d Domain) IsRelayed() bool { return d.Kind == Relay || d.Kind == Outgoing }

// Outlets returns the keys of the next hops through which a stranger's mail for d
// would leave in our name: MX hosts, and servers that we log in to. hopAt looks
// up a next hop's settings.
func (d Domain) Outlets(hopAt func(Addr) (NextHop, bool)) (outlets []Addr) {
	if d.Kind != Relay || d.Name == DefaultRoute {
		return nil
	}

	first, _ := hopAt(d.NextHop)
	for _, a := range []Addr{d.NextHop, first.Fallback} {
		if h, _ := hopAt(a); a.IsMX() || h.Credential != "" {
			outlets = append(outlets, a.Key())
		}
	}
	return outlets
}

// ChecksRecipients reports whether a relay domain has a recipient list or
// verification.
func (d Domain) ChecksRecipients() bool { return d.ListedOnly || d.Verify }

// MayBeOutgoing reports whether d is a relay domain that looks like someone
// else's: strangers can reach any address through an outlet, and nobody has
// confirmed that. Version 0.9.0 had no outgoing domains.
func (d Domain) MayBeOutgoing(hopAt func(Addr) (NextHop, bool)) bool {
	return !d.AnyClient && !d.ChecksRecipients() && len(d.Outlets(hopAt)) > 0
}

// CanListAddresses reports whether the directory can hold mailboxes and groups for d.
func (d Domain) CanListAddresses() bool { return d.Kind == Accepted || d.ListedOnly }

// RejectsUnlisted reports whether the directory is authoritative for d, meaning
// that an unlisted address is known not to exist.
func (d Domain) RejectsUnlisted() bool { return d.CanListAddresses() && !d.AnyMailbox && !d.Verify }

// Mailbox is a mailbox's directory entry. If Database is empty, its mail goes
// to the domain's database. A mailbox in a relay domain doesn't need a
// database, because its mail goes to the next hop.
type Mailbox struct {
	Address  string   `cbor:"1,keyasint" json:"address"` // primary address, used for delivery
	Database string   `cbor:"2,keyasint" json:"database"`
	Aliases  []string `cbor:"3,keyasint,omitempty" json:"aliases,omitempty"` // additional addresses
	// Sources lists the imports (address lists loaded from another system) that
	// contain the mailbox, with the aliases that each supplied. A mailbox that
	// an administrator created has either no sources or an unnamed one.
	Sources []Source `cbor:"4,keyasint,omitempty" json:"sources,omitempty"`
}

// Group is one version of a distribution group. Changing its members creates a
// new version, so that a message that's partway through expanding the group can
// finish with the old list.
type Group struct {
	Address string `cbor:"1,keyasint" json:"address"`
	Version uint64 `cbor:"2,keyasint" json:"version"`
	// Members lists the addresses of mailboxes, other groups and external recipients.
	Members []string `cbor:"3,keyasint" json:"members"`
	// Sources lists the imports that contain the group. It is empty if an
	// administrator created the group.
	Sources []string `cbor:"4,keyasint,omitempty" json:"sources,omitempty"`
	// Mailbox is the entry of the user whose mail the group forwards, if any. It
	// has no effect until it's restored, when the forwarding ends.
	Mailbox *Mailbox `cbor:"5,keyasint,omitempty" json:"mailbox,omitempty" format:"2"`
}

// Key returns d's normalized name, under which the directory stores it.
func (d Domain) Key() string { return DomainKey(d.Name) }

// Validate returns an error describing the first invalid field. It doesn't
// check that the database exists.
func (d Domain) Validate() error {
	switch {
	case d.Name == DefaultRoute && d.Kind == Accepted && (!d.AnyMailbox || d.Verify):
		return errors.New("any_mailbox: a default route to a database must accept any mailbox and cannot verify recipients")
	case d.Name != DefaultRoute && !isValidDomain(d.Name):
		return fmt.Errorf("name: %q is not a domain name", d.Name)
	case d.ListedOnly && (d.Kind != Relay || d.Name == DefaultRoute):
		return errors.New("listed_only: only valid for a named relay domain")
	case d.AnyClient && (d.Kind != Relay || d.Name == DefaultRoute):
		return errors.New("any_client: only valid for a named relay domain")
	case d.Kind == Outgoing && d.Name == DefaultRoute:
		return errors.New("kind: must be relay for the default route, which only takes outgoing mail anyway")
	case d.Kind == Outgoing && d.Verify:
		return errors.New("verify: not allowed for an outgoing domain")
	case d.Delimiters != NoDelimiters && strings.Trim(d.Delimiters, ValidDelimiters) != "":
		return fmt.Errorf("delimiters: %q contains characters other than + - _ . =", d.Delimiters)
	}
	if err := d.checkSenderRoutes(); err != nil {
		return fmt.Errorf("sender_routes: %w", err)
	}

	switch d.Kind {
	case Accepted:
		if d.NextHop != "" {
			return errors.New("next_hop: not allowed for an accepted domain")
		}
		return checkName("database", d.Database)
	case Relay, Outgoing:
		if d.AnyMailbox {
			return errors.New("any_mailbox: not allowed for a domain with a next hop")
		}
		if d.Database != "" {
			return errors.New("database: not allowed for a domain with a next hop")
		}
		if d.Verify && (d.Name == DefaultRoute || d.NextHop.IsMX()) {
			return errors.New("verify: requires a next hop with an explicit address, " +
				"because third-party mail servers may block hosts that probe for recipients")
		}
		if err := checkHopAddress(d.NextHop, relayScheme); err != nil {
			return fmt.Errorf("next_hop: %w", err)
		}
		return nil
	}
	return fmt.Errorf("kind: must be accepted, relay or outgoing, got %d", d.Kind)
}

// Key returns the directory key for m's primary address.
func (m Mailbox) Key() string { return AddressKey(m.Address) }

// Keys returns the keys for m's primary address and its aliases, in that order.
// These must be unique in the directory, with one exception: a group may share
// a mailbox's address if it includes itself, which means "forward and keep a
// copy".
func (m Mailbox) Keys() []string {
	keys := []string{m.Key()}
	for _, a := range m.Aliases {
		keys = append(keys, AddressKey(a))
	}
	return keys
}

// Validate returns an error describing the first invalid field.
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
		return nil
	}
	return checkName("database", m.Database)
}

// Key returns the directory key for g.
func (g Group) Key() string { return AddressKey(g.Address) }

// Validate returns an error describing the first invalid field. An empty group
// is invalid because mail sent to it would vanish.
func (g Group) Validate() error {
	if err := checkAddress("address", g.Address); err != nil {
		return err
	}
	if len(g.Members) == 0 {
		return errors.New("members: a group must have at least one member")
	}
	if m := g.Mailbox; m != nil && (m.Key() != g.Key() || len(m.Aliases) > 0) {
		return errors.New("mailbox: must have the group's address and no aliases")
	}
	for i, m := range g.Members {
		if err := checkAddress("members["+strconv.Itoa(i)+"]", m); err != nil {
			return err
		}
	}
	return nil
}

// CheckAddressDomain checks that a mailbox or group can be created at address.
// It returns an error if the address is invalid, or if its domain is unlisted
// or is a relay domain without a recipient list. lookup returns the domain with
// the given key.
func CheckAddressDomain(lookup func(key string) (Domain, bool), address string) error {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return fmt.Errorf("%q is not a valid address", address)
	}
	switch d, ok := lookup(DomainKey(a.Domain)); {
	case !ok || a.Domain == DefaultRoute:
		args := []string{DomainKey(a.Domain), "--database", "NAME"}
		// The new entry must keep serving the users that the default route does.
		if route, _ := lookup(DefaultRoute); route.Kind == Accepted {
			args = []string{DomainKey(a.Domain), "--database", route.Database, "--any-mailbox"}
			if route.Delimiters != "" {
				args = append(args, "--delimiters="+route.Delimiters)
			}
		}
		return fmt.Errorf("domain %s is not in the directory; add it first: %s",
			DomainKey(a.Domain), phrase.ShellCommand("mailraft directory domain add", args...))
	case d.Kind == Outgoing:
		return fmt.Errorf("%s is an outgoing domain, so its addresses are not ours", d.Name)
	case !d.CanListAddresses():
		return fmt.Errorf("all mail for %s is relayed to %s; to reject all addresses that are not listed in the directory, run: %s",
			d.Name, d.NextHop, phrase.ShellCommand("mailraft directory domain set", d.Name, "--listed-only"))
	}
	return nil
}

// checkAddress returns an error unless s is a valid address with a domain.
// ParseAddress alone would also accept a bare "postmaster".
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

const maxNameLength = 64

func checkName(field, s string) error {
	if s == "" || len(s) > maxNameLength {
		return fmt.Errorf("%s: must be 1 to %d characters long", field, maxNameLength)
	}
	if !mail.IsSafeName(s) {
		return fmt.Errorf("%s: %q may contain only letters, digits, dots, hyphens and underscores", field, s)
	}
	return nil
}
