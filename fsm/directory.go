package fsm

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// changeDirectory applies Directory: it removes and writes objects, all or none. New
// objects may have addresses of removed ones.
func changeDirectory(t *tables.Tx, c command.Directory) command.Answer {
	r := checkObjects(t, c)
	if r == nil {
		r = checkUse(t, c)
	}
	if r != nil {
		return command.Answer{Refused: r}
	}
	removed := removeObjects(t, c.Remove)
	for _, d := range c.Domains {
		d.Database = databaseName(t, d.Database)
		t.PutDomain(d)
	}
	for _, m := range c.Mailboxes {
		if old, ok := t.Mailbox(m.Key()); ok {
			t.DeleteMailbox(old)
		}
	}
	for _, m := range c.Mailboxes { // after all removals, because an alias may have moved from one mailbox to another
		m.Database = databaseName(t, m.Database)
		t.PutMailbox(m)
	}
	for _, g := range c.Groups {
		t.PutGroup(g)
	}
	for _, r := range c.Refused {
		r.At = t.Now()
		t.PutImportRefusal(r)
	}
	return command.Answer{Count: len(c.Domains) + len(c.Mailboxes) + len(c.Groups) + removed}
}

// databaseName returns the name of a database with the case in which it was created.
// The queue of a database has its name, and there must be only one.
func databaseName(t *tables.Tx, s string) string {
	if d, ok := t.Database(s); ok {
		return d.Name
	}
	return s
}

// checkObjects refuses objects that are invalid, or that have an address of another
// object in the directory or in the same command.
func checkObjects(t *tables.Tx, c command.Directory) *mail.Reply {
	taken := map[string]string{}
	claim := func(address string, keys ...string) *mail.Reply {
		for _, k := range keys {
			if other, ok := taken[k]; ok {
				return mail.Replyf(501, "5.5.4", "%s: %s belongs to %s of the same change", address, k, other)
			}
			taken[k] = address
		}
		return nil
	}
	goes := map[command.ObjectName]bool{} // removed or replaced by the command
	for _, n := range c.Remove {
		goes[command.ObjectName{Kind: n.Kind, Name: directory.Mailbox{Address: n.Name}.Key()}] = true
	}
	for _, m := range c.Mailboxes {
		goes[command.ObjectName{Kind: ops.Mailbox, Name: m.Key()}] = true
	}
	for _, d := range c.Domains {
		if err := d.Validate(); err != nil {
			return mail.Replyf(501, "5.5.4", "domain %s: %v", d.Name, err)
		}
		if _, ok := t.Database(d.Database); d.Database != "" && !ok {
			return mail.Replyf(501, "5.5.4", "domain %s: there is no database %q", d.Name, d.Database)
		}
	}
	for _, m := range c.Mailboxes {
		if err := m.Validate(); err != nil {
			return mail.Replyf(501, "5.5.4", "mailbox %s: %v", m.Address, err)
		}
		if _, ok := t.Database(m.Database); !ok {
			return mail.Replyf(501, "5.5.4", "mailbox %s: there is no database %q", m.Address, m.Database)
		}
		if r := claim(m.Address, m.Keys()...); r != nil {
			return r
		}
		for _, k := range m.Keys() {
			if other, ok := t.Mailbox(k); ok && other.Key() != m.Key() && !goes[command.ObjectName{Kind: ops.Mailbox, Name: other.Key()}] {
				return mail.Replyf(501, "5.5.4", "mailbox %s: %s belongs to mailbox %s", m.Address, k, other.Address)
			}
			if g, ok := t.Group(k, 0); ok && !goes[command.ObjectName{Kind: ops.Group, Name: k}] {
				return mail.Replyf(501, "5.5.4", "mailbox %s: %s is a group", m.Address, g.Address)
			}
		}
	}
	for _, g := range c.Groups {
		if err := g.Validate(); err != nil {
			return mail.Replyf(501, "5.5.4", "group %s: %v", g.Address, err)
		}
		if m, ok := t.Mailbox(g.Key()); ok && !goes[command.ObjectName{Kind: ops.Mailbox, Name: m.Key()}] {
			return mail.Replyf(501, "5.5.4", "group %s: the address belongs to mailbox %s", g.Address, m.Address)
		}
		if r := claim(g.Address, g.Key()); r != nil {
			return r
		}
	}
	for _, n := range c.Remove {
		if !slices.Contains([]ops.Object{ops.Domain, ops.Mailbox, ops.Group}, n.Kind) {
			return mail.Replyf(501, "5.5.4", "unknown kind of object %q", n.Kind)
		}
	}
	return nil
}

// removeObjects removes objects by name, and returns how many of them there were.
func removeObjects(t *tables.Tx, names []command.ObjectName) (n int) {
	for _, name := range names {
		switch name.Kind {
		case ops.Domain:
			if d, ok := t.Domain(directory.DomainKey(name.Name)); ok {
				t.DeleteDomain(d)
				n++
			}
		case ops.Mailbox:
			k := directory.Mailbox{Address: name.Name}.Key()
			if m, ok := t.Mailbox(k); ok && m.Key() == k { // a mailbox cannot be removed by the name of an alias
				t.DeleteMailbox(m)
				n++
			}
		case ops.Group:
			if t.DeleteGroup(directory.Group{Address: name.Name}.Key()) {
				n++
			}
		}
	}
	return n
}

// setNextHops applies NextHops, all or none. The settings also apply to queued mail,
// because a queue only has the address of its next hop.
func setNextHops(t *tables.Tx, c command.NextHops) command.Answer {
	for _, h := range c.Put {
		if err := h.Validate(); err != nil {
			return command.Refuse(501, "5.5.4", "next hop %s: %v", h.Address, err)
		}
	}
	if used := NextHopsInUse(t.Tables, c.Remove); len(used) > 0 && !c.Force {
		return command.Refuse(501, "5.5.4", "%s", used[0])
	}
	n := len(c.Put)
	for _, h := range c.Put {
		t.PutNextHop(h)
	}
	for _, address := range c.Remove {
		if h, ok := t.NextHop(address); ok {
			t.DeleteNextHop(h)
			n++
		}
	}
	return command.Answer{Count: n}
}
