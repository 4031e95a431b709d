package postfix

import (
	"context"
	"slices"
	"strings"
)

// This file chooses [Routes.SampleRecipients] and [Routes.GuessedRecipients].

// addSampleRecipient adds an address for a route that serves virtual or system
// users. Virtual usernames normally include a domain and system ones don't, so
// it prefers the first user whose name fits. Otherwise any user will do, since
// a route without a sample would move to LMTP unchecked.
func (s *detector) addSampleRecipient(ctx context.Context, isVirtual bool) {
	if len(s.users) == 0 {
		return
	}
	i := slices.IndexFunc(s.users, func(name string) bool { return strings.Contains(name, "@") == isVirtual })
	address, isGuess := s.users[max(i, 0)], false

	switch {
	case strings.Contains(address, "@"):
	case isVirtual:
		address, isGuess = s.all.findVirtualAddress(ctx, address)
	default:
		address += "@" + s.all["myhostname"]
	}

	list := &s.SampleRecipients
	if isGuess {
		list = &s.GuessedRecipients
	}
	if !slices.Contains(*list, address) {
		*list = append(*list, address)
	}
}

// findVirtualAddress returns the likeliest address of a virtual user whose name
// has no domain. The domain matters if Dovecot's userdb only accepts the user's
// real addresses. The result is a guess unless it's in virtual_mailbox_maps.
func (all Settings) findVirtualAddress(ctx context.Context, name string) (address string, isGuess bool) {
	var addresses []string
	for _, domain := range append(expandDomains(ctx, all["virtual_mailbox_domains"]), all["myhostname"], all["mydomain"]) {
		addresses = append(addresses, name+"@"+domain)
	}

	for _, table := range splitTables(all["virtual_mailbox_maps"]) {
		if rows := queryTable(ctx, table, addresses); len(rows) > 0 {
			return rows[0].key, false
		}
	}
	return addresses[0], true
}
