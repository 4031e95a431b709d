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

// checkUse refuses a change that would cut off mail: mailboxes and groups in domains that do not
// receive mail here, and the removal of objects that are in use.
func checkUse(t *tables.Tx, c command.Directory) *mail.Reply {
	b := t.Settings().Boundary
	if r := checkHomes(t, c); r != nil {
		return r
	}
	// The admin API has searched all groups for the removed addresses, which is too slow for a log entry. Its
	// result is outdated if a group was written since. GroupsAsOf is LastGroupVersion at the time of the search plus
	// one, so that zero can mean that there was no search.
	if c.GroupsAsOf != 0 && c.GroupsAsOf != b.LastGroupVersion+1 {
		return mail.Replyf(451, "4.3.0", "a group was changed at the same time; try again")
	}
	if used := DomainsInUse(t.Tables, c); len(used) > 0 && !c.Force {
		return mail.Replyf(501, "5.5.4", "%s", used[0])
	}
	return nil
}

// checkHomes refuses mailboxes and groups whose domain cannot have addresses after the change. Force does not
// override this.
func checkHomes(t *tables.Tx, c command.Directory) *mail.Reply {
	domains := DomainsAfter(t.Tables, c)
	for _, m := range c.Mailboxes {
		for _, a := range append([]string{m.Address}, m.Aliases...) {
			if err := directory.CheckHome(domains, a); err != nil {
				return mail.Replyf(501, "5.5.4", "mailbox %s: %v", m.Address, err)
			}
		}
	}
	for _, g := range c.Groups {
		if err := directory.CheckHome(domains, g.Address); err != nil {
			return mail.Replyf(501, "5.5.4", "group %s: %v", g.Address, err)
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
				"domain %s: mail is queued for its next hop %s, and would wait until the domain is there again",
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
	countAddresses(t, lost, c)
	for _, name := range names {
		if count := lost[directory.DomainKey(name)]; count.n > 0 {
			used = append(used, fmt.Sprintf(
				"domain %s: %d of its addresses are in the directory, such as %s; their mailboxes and groups would get no more mail",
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

// countAddress counts an address if its domain is one of those in lost.
func countAddress(lost map[string]*addressCount, address string) {
	count := lost[address[strings.LastIndexByte(address, '@')+1:]]
	if count == nil {
		return
	}
	count.n++
	if count.n <= examplesMax {
		count.examples = append(count.examples, address)
	}
}

// countAddresses counts the addresses that domains have after a change.
func countAddresses(t tables.Tables, lost map[string]*addressCount, c command.Directory) {
	changed := map[command.ObjectName]bool{}
	for _, n := range c.Remove {
		if n.Kind != ops.Domain {
			changed[command.ObjectName{Kind: n.Kind, Name: directory.Mailbox{Address: n.Name}.Key()}] = true
		}
	}
	for _, m := range c.Mailboxes {
		changed[command.ObjectName{Kind: ops.Mailbox, Name: m.Key()}] = true
		for _, k := range m.Keys() {
			countAddress(lost, k)
		}
	}
	for _, g := range c.Groups {
		changed[command.ObjectName{Kind: ops.Group, Name: g.Key()}] = true
		countAddress(lost, g.Key())
	}
	countUnchanged(t, lost, changed)
}

// countUnchanged counts the addresses of mailboxes and groups that the change leaves
// alone. It reads the keys of all domains once, because they are sorted by local part.
func countUnchanged(t tables.Tables, lost map[string]*addressCount, changed map[command.ObjectName]bool) {
	for address := range t.MailboxKeys() {
		if lost[address[strings.LastIndexByte(address, '@')+1:]] == nil {
			continue
		}
		m, _ := t.Mailbox(address) // the address may be an alias
		if !changed[command.ObjectName{Kind: ops.Mailbox, Name: m.Key()}] {
			countAddress(lost, address)
		}
	}
	for address := range t.GroupKeys() {
		if !changed[command.ObjectName{Kind: ops.Group, Name: address}] {
			countAddress(lost, address)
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
				"next hop %s: mail is queued for it, and would be sent without these settings: %s",
				address, h.Settings()))
		}
	}
	return used
}
