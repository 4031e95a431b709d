package fsm

import (
	"fmt"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file protects administrators from changes of the directory that would cut off mail, such as the
// removal of a domain that still has mailboxes. Such a change needs Force. The admin API calls the
// exported functions to warn before it proposes the change. The state machine checks again, because
// another administrator may have changed the directory since.
//
// The directory says where the mail for an address goes. An accepted domain has its mailboxes here. The mail of a
// relay domain is passed on to another server, its next hop.

// checkHomes refuses mailboxes and groups whose domain cannot have addresses after the change. Force does not
// override this.
func checkHomes(t *tables.Tx, c command.Directory) error {
	domains := DomainsAfter(t.Tables, c)
	for _, m := range c.Mailboxes {
		for _, a := range append([]string{m.Address}, m.Aliases...) {
			if err := directory.CheckHome(domains, a); err != nil {
				return fmt.Errorf("mailbox %s: %w", m.Address, err)
			}
		}
	}
	for _, g := range c.Groups {
		if err := directory.CheckHome(domains, g.Address); err != nil {
			return fmt.Errorf("group %s: %w", g.Address, err)
		}
	}
	return nil
}

// DomainsAfter returns a function that finds a domain as it is after a change.
func DomainsAfter(t tables.Tables, c command.Directory) func(key string) (directory.Domain, bool) {
	changed := map[string]*directory.Domain{} // nil for a removed domain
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

// DomainsInUse describes the domains that the change removes or relays although the directory
// still has addresses of them, and those whose queued mail would have no next hop any more.
func DomainsInUse(t tables.Tables, c command.Directory) (used []string) {
	after := DomainsAfter(t, c)
	lost := map[string]*addressCount{} // by key of a domain that has no local addresses after the change
	var names []string

	consider := func(name string) {
		key := directory.DomainKey(name)
		old, exists := t.Domain(key)
		next, remains := after(key)
		isRemovedRelay := exists && old.Kind == directory.Relay && !remains
		if isRemovedRelay && isQueuedOnlyFor(t, old, after) {
			used = append(used, fmt.Sprintf(
				"domain %s: mail queued for its next hop %s would be stuck until the domain is added back",
				name, old.NextHop))
		}
		losesList := old.HasAddresses() && !next.HasAddresses()
		if lost[key] == nil && (!remains || losesList) {
			lost[key] = new(addressCount)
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
	if len(lost) == 0 {
		return used
	}

	// Count the addresses that would be left without their domain.
	countAddresses(t, lost, c)
	for _, name := range names {
		if count := lost[directory.DomainKey(name)]; count.n > 0 {
			used = append(used, fmt.Sprintf(
				"domain %s: the directory still lists %d of its addresses, including %s; those mailboxes and groups would stop receiving mail",
				name, count.n, strings.Join(count.examples, ", ")))
		}
	}
	return used
}

// addressCount counts the addresses of a domain.
type addressCount struct {
	n        int
	examples []string // the first addresses, at most examplesMax
}

const examplesMax = 3

// add counts an address. It does nothing for nil, which stands for a domain whose addresses are not counted.
func (count *addressCount) add(address string) {
	if count == nil {
		return
	}
	count.n++
	if count.n <= examplesMax {
		count.examples = append(count.examples, address)
	}
}

// countAddresses counts the addresses that the domains in lost have after a change. It reads the keys of all domains
// once, because they are sorted by local part.
func countAddresses(t tables.Tables, lost map[string]*addressCount, c command.Directory) {
	countOf := func(address string) *addressCount { return lost[address[strings.LastIndexByte(address, '@')+1:]] }
	for _, m := range c.Mailboxes {
		for _, address := range m.Keys() {
			countOf(address).add(address)
		}
	}
	for _, g := range c.Groups {
		countOf(g.Key()).add(g.Key())
	}
	leaving := findLeaving(c)
	for address := range t.MailboxKeys() {
		if countOf(address) == nil {
			continue
		}
		m, _ := t.Mailbox(address) // the address may be an alias
		if !leaving[byKey(ops.Mailbox, m.Address)] {
			countOf(address).add(address)
		}
	}
	for address := range t.GroupKeys() {
		if !leaving[command.ObjectName{Kind: ops.Group, Name: address}] {
			countOf(address).add(address)
		}
	}
}

// isQueuedOnlyFor reports whether mail is queued for the next hop of a relay domain, and no other
// domain has this next hop after the change.
func isQueuedOnlyFor(t tables.Tables, d directory.Domain, after func(string) (directory.Domain, bool)) bool {
	if d.NextHop == directory.MX+":" { // the next hop comes from MX records, so each recipient domain has its own queue
		return hasQueued(t, func(queue mail.QueueKey) bool {
			domain, ok := strings.CutPrefix(queue.NextHop(), d.NextHop)
			return ok && (domain == d.Key() || d.Name == directory.DefaultRoute)
		})
	}
	for other := range t.Domains() {
		if x, ok := after(other.Key()); ok && x.NextHop == d.NextHop {
			return false
		}
	}
	return hasQueued(t, func(queue mail.QueueKey) bool { return queue == mail.QueueRelay.Key(d.NextHop) })
}

// hasQueued reports whether messages wait in a queue for which match returns true. It needs one seek for
// each queue, however many messages wait.
func hasQueued(t tables.Tables, match func(queue mail.QueueKey) bool) bool {
	for _, m := range t.Settings().Members {
		for _, queue := range t.Destinations(m.ID) {
			if match(queue) {
				return true
			}
		}
	}
	return false
}

// NextHopsInUse describes the next hops whose settings are needed for queued mail. Without the settings,
// that mail would be sent without password or encryption, or not at all.
func NextHopsInUse(t tables.Tables, addresses []string) (used []string) {
	for _, address := range addresses {
		h, ok := t.NextHop(address)
		if !ok {
			continue
		}
		queues := map[mail.QueueKey]bool{}
		for d := range t.Databases() {
			for _, c := range d.Copies {
				if directory.NextHopKey(c.Addr) == h.Key() {
					queues[mail.QueueDatabase.Key(d.Name)] = true
				}
			}
		}
		usesHop := func(queue mail.QueueKey) bool {
			return queues[queue] || queue.Kind() == mail.QueueRelay && directory.NextHopKey(queue.NextHop()) == h.Key()
		}
		if hasQueued(t, usesHop) {
			used = append(used, fmt.Sprintf(
				"next hop %s: queued mail would be sent without these settings: %s",
				address, h.Settings()))
		}
	}
	return used
}
