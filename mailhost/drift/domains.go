package drift

import (
	"slices"
	"strings"
)

// Identical settings, such as "virtual_mailbox_domains = $mydomain", can accept
// different domains on servers with different hostnames. Masking hides that, so
// this file compares the effect for the domains of Dovecot's users.
//
// A difference impairs the passive server, so we only report a certain one.
// That leaves out usernames without a domain, and domains that may be in a
// lookup table.

// addHostnameDomains adds an item for each of the users' domains that Postfix
// either rejects, or accepts and has in its hostname. expanded holds all of
// Postfix's parameters. The users and services must already be in the inventory.
func (in *Inventory) addHostnameDomains(expanded map[string]string) {
	if _, isConnected := in.Items["Postfix service mailraft/unix"]; !isConnected {
		return // Postfix may only handle outgoing mail
	}

	lists := strings.ToLower(expanded["mydestination"] + " " + expanded["virtual_mailbox_domains"] + " " + expanded["relay_domains"])
	accepted, hasTables := makeSet(splitList(lists)), strings.ContainsAny(lists, ":/")
	ownNames := []string{strings.ToLower(expanded["myhostname"]), strings.ToLower(expanded["mydomain"])}

	for _, domain := range in.listUserDomains() {
		// Being its own parent, the item is only compared if both servers have it.
		name := "Postfix mail for " + domain
		switch {
		case accepted[domain] && slices.Contains(ownNames, domain):
			in.Items[name] = Item{Kind: domainItem, Value: "accepted", Shown: "accepted", Parent: name}
		case !accepted[domain] && !hasTables:
			in.Items[name] = Item{Kind: domainItem, Value: "rejected", Shown: "rejected", Parent: name}
		}
	}
}

// listUserDomains returns the domains in the names of enabled users, in
// lowercase.
func (in *Inventory) listUserDomains() (domains []string) {
	for name, item := range in.Items {
		if _, domain, hasDomain := strings.Cut(name, "@"); hasDomain && item.Kind == userItem && isPresent(item) {
			domains = append(domains, strings.ToLower(domain))
		}
	}
	slices.Sort(domains)
	return slices.Compact(domains)
}
