package fsm

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file guards against directory changes that would strand mail, such as
// removing a domain that still has mailboxes. These changes are rejected unless
// the command sets Force. The admin API calls the exported functions to warn
// the administrator before proposing a change, and the state machine checks
// again in case someone else has modified the directory since.

// checkAddressDomains returns an error if a mailbox or group in c has an
// address in a domain that, after the change, isn't in the directory or relays
// all of its mail. Force doesn't override this check.
func checkAddressDomains(t *tables.Tx, c command.Directory) error {
	domains := DomainsAfter(t.Tables, c)
	for _, m := range c.Mailboxes {
		for _, a := range append([]string{m.Address}, m.Aliases...) {
			if err := directory.CheckAddressDomain(domains, a); err != nil {
				return fmt.Errorf("mailbox %s: %w", m.Address, err)
			}
		}
	}
	for _, g := range c.Groups {
		if err := directory.CheckAddressDomain(domains, g.Address); err != nil {
			return fmt.Errorf("group %s: %w", g.Address, err)
		}
	}
	return nil
}

// DomainsAfter returns a function that looks up a domain by key as it would be
// after applying c. A domain that c both removes and writes still exists
// afterward.
func DomainsAfter(t tables.Tables, c command.Directory) func(key string) (directory.Domain, bool) {
	changed := map[string]*directory.Domain{} // nil means removed
	for _, n := range c.Remove {
		if n.Kind == ops.Domain {
			changed[directory.DomainKey(n.Name)] = nil
		}
	}
	for i := range c.Domains {
		changed[c.Domains[i].Key()] = &c.Domains[i]
	}
	return func(key string) (directory.Domain, bool) {
		switch d, ok := changed[key]; {
		case !ok:
			return t.Domain(key)
		case d != nil:
			return *d, true
		}
		return directory.Domain{}, false
	}
}

// DomainWarnings returns a warning for each domain whose mail c would cut off.
// This happens if c removes the domain, or switches it to relaying everything,
// while the directory still lists addresses in it. It also happens if c removes
// a relay domain and leaves its queued mail without a next hop.
func DomainWarnings(t tables.Tables, c command.Directory) (warnings []string) {
	after := DomainsAfter(t, c)
	counts := map[string]*addressCount{} // by domain key, for domains that lose their address list
	var names []string

	// consider checks a domain that c removes or rewrites. It warns about
	// stranded relay mail right away, and adds the domain to counts if its
	// addresses need counting.
	consider := func(name string) {
		key := directory.DomainKey(name)
		old, _ := t.Domain(key)
		updated, remains := after(key)
		route, _ := after(directory.DefaultRoute)
		takesDefaultRoute := old.Kind == directory.Outgoing && route.IsRelayed()
		for _, hop := range old.NextHops() {
			if !remains && !takesDefaultRoute && wouldStrandMail(t, old, hop, c.Domains, after) {
				warnings = append(warnings, fmt.Sprintf(
					"domain %s: mail queued for its next hop %s would be stuck until the domain is added back",
					name, hop))
			}
		}
		losesList := old.CanListAddresses() && !updated.CanListAddresses()
		if counts[key] == nil && (!remains || losesList) {
			counts[key] = new(addressCount)
			names = append(names, name)
		}
	}

	for _, n := range c.Remove {
		if n.Kind == ops.Domain {
			consider(n.Name)
		}
	}
	for _, d := range c.Domains {
		consider(d.Name)
	}
	if len(counts) == 0 {
		return warnings
	}

	countAddresses(t, counts, c)
	for _, name := range names {
		if count := counts[directory.DomainKey(name)]; count.n > 0 {
			warnings = append(warnings, fmt.Sprintf(
				"domain %s: the directory still lists %d of its addresses, including %s; those mailboxes and groups would stop receiving mail",
				name, count.n, strings.Join(count.examples, ", ")))
		}
	}
	return warnings
}

type addressCount struct {
	n        int
	examples []string // the first maxExamples addresses
}

const maxExamples = 3

// add counts an address. A nil receiver represents a domain that we aren't
// counting, and is a no-op.
func (count *addressCount) add(address string) {
	if count == nil {
		return
	}
	count.n++
	if count.n <= maxExamples {
		count.examples = append(count.examples, address)
	}
}

// countAddresses counts the addresses that each domain in counts would have
// after applying c. Address keys are sorted by local part rather than by
// domain, so this takes one scan of the whole directory.
func countAddresses(t tables.Tables, counts map[string]*addressCount, c command.Directory) {
	countOf := func(address string) *addressCount { return counts[address[strings.LastIndexByte(address, '@')+1:]] }
	for _, m := range c.Mailboxes {
		for _, address := range m.Keys() {
			countOf(address).add(address)
		}
	}
	for _, g := range c.Groups {
		countOf(g.Key()).add(g.Key())
	}
	// Add the existing addresses, except those of mailboxes and groups that c
	// removes or replaces.
	superseded := supersededObjects(c)
	for address := range t.MailboxKeys() {
		if countOf(address) == nil {
			continue
		}
		m, _ := t.Mailbox(address) // address may be an alias
		if !superseded[canonicalName(ops.Mailbox, m.Address)] {
			countOf(address).add(address)
		}
	}
	for address := range t.GroupKeys() {
		if !superseded[command.ObjectName{Kind: ops.Group, Name: address}] {
			countOf(address).add(address)
		}
	}
}

// wouldStrandMail reports whether removing relay domain d would leave the mail
// that's queued for hop without a route. written lists the domains that the change
// adds or updates, and after looks up a domain as it will be after the change.
func wouldStrandMail(
	t tables.Tables, d directory.Domain, hop directory.Addr, written []directory.Domain, after func(string) (directory.Domain, bool),
) bool {
	// With MX routing ("mx:"), each recipient domain has its own next hop, such
	// as "mx:example.org", so other domains that use "mx:" don't share d's. The
	// default route ("*") covers all unlisted domains, so we assume that any
	// such next hop belongs to it.
	if hop == directory.AnyMX {
		return hasQueued(t, func(queue mail.QueueKey) bool {
			to := directory.HopOf(queue)
			return to.IsMX() && (to.Target() == d.Key() || d.Name == directory.DefaultRoute)
		})
	}

	// Look at the queue first, since reading every domain for each one that's
	// removed would stall the state machine.
	relayQueue := hop.Queue()
	if !t.HasParked(relayQueue) && !hasQueued(t, func(queue mail.QueueKey) bool { return queue == relayQueue }) {
		return false
	}

	// Any other next hop can be shared. We can't afford to read its queue to see
	// whose mail it holds, and a busy smarthost's is rarely empty, so we don't
	// warn if a remaining domain uses it.
	sharesNextHop := func(other directory.Domain) bool {
		x, remains := after(other.Key())
		return remains && slices.Contains(x.NextHops(), hop)
	}
	for other := range t.Domains() {
		if sharesNextHop(other) {
			return false
		}
	}
	return !slices.ContainsFunc(written, sharesNextHop)
}

// hasQueued reports whether any queue that satisfies match contains messages.
// Queues are indexed by the member that delivers them, so it costs one seek per
// member and queue, regardless of queue length.
func hasQueued(t tables.Tables, match func(queue mail.QueueKey) bool) bool {
	for _, m := range t.Settings().Members {
		if slices.ContainsFunc(t.QueuedDestinations(m.ID), match) {
			return true
		}
	}
	return false
}

// NextHopWarnings returns a warning for each next hop in addresses whose
// settings can't safely be removed, because queued mail needs them. That mail
// would be sent without a password or encryption, or not sent at all.
func NextHopWarnings(t tables.Tables, addresses []directory.Addr) (warnings []string) {
	for _, address := range addresses {
		h, ok := t.NextHop(address)
		if !ok {
			continue
		}

		// Next hop settings also apply to a mailbox database that has a copy at
		// that address.
		databaseQueues := map[mail.QueueKey]bool{}
		for d := range t.Databases() {
			for _, c := range d.Copies {
				if c.Addr.Key() == h.Key() {
					databaseQueues[mail.QueueDatabase.Key(d.Name)] = true
				}
			}
		}

		usesHop := func(queue mail.QueueKey) bool {
			if queue.Kind() != mail.QueueRelay {
				return databaseQueues[queue]
			}
			return directory.UsesSettings(directory.HopOf(queue), h.Key(), t.NextHop)
		}
		if hasQueued(t, usesHop) {
			warnings = append(warnings, fmt.Sprintf(
				"next hop %s: queued mail would be sent without these settings: %s",
				address, h.Settings()))
		}
	}
	return warnings
}
