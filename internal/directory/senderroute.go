package directory

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// SenderRoute replaces the default route's next hop for some envelope senders,
// like Postfix's sender_dependent_default_transport_maps. It doesn't apply to
// listed domains, and has no bearing on who may relay.
type SenderRoute struct {
	// Sender is an address, or @DOMAIN for all of a domain's other addresses. The
	// directory stores it in the form that [SenderKey] returns.
	Sender  string `cbor:"1,keyasint" json:"sender"`
	NextHop Addr   `cbor:"2,keyasint" json:"next_hop"` // same syntax as Domain.NextHop
}

// maxSenderRoutes bounds the search for a sender's route, which is repeated
// before each delivery.
const maxSenderRoutes = 1000

// SenderKey normalizes an address or an @DOMAIN pattern.
func SenderKey(sender string) string {
	if domain, ok := strings.CutPrefix(sender, "@"); ok {
		return "@" + DomainKey(domain)
	}
	return AddressKey(sender)
}

// isPattern reports whether s is an address or @DOMAIN.
func isPattern(s string) bool {
	if domain, ok := strings.CutPrefix(s, "@"); ok {
		return isValidDomain(domain)
	}
	return checkAddress("", s) == nil
}

// ForSender returns a view of l in which the default route has the next hop for
// the given envelope sender. If coversSubaddresses is set, a subaddress without a
// route of its own takes that of its base address.
func ForSender(l Lookup, sender string, coversSubaddresses bool) Lookup {
	return senderLookup{Lookup: l, sender: sender, coversSubaddresses: coversSubaddresses}
}

type senderLookup struct {
	Lookup
	sender             string
	coversSubaddresses bool
}

// Domain implements Lookup.
func (l senderLookup) Domain(key string) (Domain, bool) {
	d, ok := l.Lookup.Domain(key)
	if len(d.SenderRoutes) == 0 {
		return d, ok
	}
	a, err := mail.ParseAddress(l.sender)
	if err != nil { // the null sender
		return d, ok
	}

	for _, sender := range []string{Key(a), Key(l.baseOf(a)), "@" + DomainKey(a.Domain)} {
		if i := slices.IndexFunc(d.SenderRoutes, func(r SenderRoute) bool { return r.Sender == sender }); i >= 0 {
			d.NextHop = d.SenderRoutes[i].NextHop
			break
		}
	}
	return d, ok
}

// baseOf returns a without its detail, unless the whole address has its own
// mailbox, alias or group.
func (l senderLookup) baseOf(a mail.Address) mail.Address {
	m := findListed(l.Lookup, a)
	if !l.coversSubaddresses || m.isListed() && m.detail == "" {
		return a
	}
	base, _ := m.domain.cutDetail(a)
	return base
}

// NextHops returns all the next hops that d's mail can be routed to.
func (d Domain) NextHops() []Addr {
	if !d.IsRelayed() {
		return nil
	}
	hops := []Addr{d.NextHop}
	for _, r := range d.SenderRoutes {
		hops = append(hops, r.NextHop)
	}
	return hops
}

func (d Domain) checkSenderRoutes() error {
	switch {
	case len(d.SenderRoutes) > 0 && (d.Name != DefaultRoute || d.Kind != Relay):
		return errors.New("only valid for the default route (*) with a next hop")
	case len(d.SenderRoutes) > maxSenderRoutes:
		return fmt.Errorf("at most %d are allowed; use @DOMAIN to cover a whole domain", maxSenderRoutes)
	}

	seen := map[string]bool{}
	for _, r := range d.SenderRoutes {
		switch {
		case !isPattern(r.Sender):
			return fmt.Errorf("%q is neither an address nor @DOMAIN", r.Sender)
		case seen[r.Sender]:
			return fmt.Errorf("%s has two routes", r.Sender)
		}
		seen[r.Sender] = true

		if err := checkHopAddress(r.NextHop, relayScheme); err != nil {
			return fmt.Errorf("%s: %w", r.Sender, err)
		}
	}
	return nil
}
