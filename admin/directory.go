package admin

import (
	"iter"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file answers the requests that read the directory: the domains, mailboxes, groups and next hops that
// decide which recipients are accepted, and where their mail goes. directoryplan.go changes the directory.

func lookUpDomain(v *tables.View, name string) (api.Domain, bool) {
	return v.StoredDomain(directory.DomainKey(name))
}

func lookUpMailbox(v *tables.View, address string) (api.Mailbox, bool) {
	return v.Mailbox(directory.AddressKey(address))
}

func lookUpGroup(v *tables.View, address string) (api.AddressGroup, bool) {
	return v.Group(directory.AddressKey(address), directory.CurrentVersion)
}

// uniqueMailboxes returns each mailbox once. The table has the same row for the address and for
// each alias.
func uniqueMailboxes(v *tables.View) iter.Seq[api.Mailbox] {
	return func(yield func(api.Mailbox) bool) {
		pending := map[string]int{} // number of rows still to come, by the key of the address
		for m := range v.Mailboxes() {
			k := m.Key()
			left, known := pending[k]
			if !known {
				left = len(m.Aliases) + 1
			}
			if left--; left == 0 {
				delete(pending, k)
			} else {
				pending[k] = left
			}

			if !known && !yield(m) {
				return
			}
		}
	}
}

// membersPerStep is the number of group members that are resolved together.
const membersPerStep = 1000

// resolveAddresses returns the recipients for each address in the query, with the members of
// groups. Each address is resolved as if it were the only recipient of a message.
func resolveAddresses(c *call) (iter.Seq[api.Resolution], error) {
	addresses := c.query["address"]
	if len(addresses) == 0 {
		return nil, api.BadRequestf("address is required")
	}
	for _, text := range addresses {
		if _, err := mail.ParseAddress(text); err != nil {
			return nil, api.BadRequestf("%q is not a valid address", text)
		}
	}
	return func(yield func(api.Resolution) bool) {
		for _, text := range addresses {
			if !c.resolveAddress(text, yield) {
				return
			}
		}
	}, nil
}

// resolveAddress calls yield for each recipient that would get the mail for an address. It returns false if yield did.
func (c *call) resolveAddress(text string, yield func(api.Resolution) bool) bool {
	a, _ := mail.ParseAddress(text)

	// The result depends on whether the client may relay, which means to send mail to any domain. The recipients are shown as
	// for a client that may. The field RCPT adds the refusal that any other client would get.
	const withRelay, withoutRelay = true, false
	rcpt, _ := directory.Verify(c.v.Tables, a, withoutRelay).(*mail.Reply)
	resolved, rest := directory.Resolve(c.v.Tables, []string{text}, withRelay, membersPerStep)

	// Large groups are expanded in steps. A recipient that an earlier step has returned is not returned again.
	seen := map[string]bool{}
	for {
		for _, x := range resolved {
			seen[x.Key()] = true
			resolution := api.Resolution{
				Original: x.Original,
				Address:  x.Address,
				Kind:     x.Kind.String(),
				Database: x.Database,
				NextHop:  x.NextHop,
				Via:      x.Via,
				Reply:    x.Reply,
				RCPT:     rcpt,
				Server:   c.describeAnswers(x.Address),
			}
			if !yield(resolution) {
				return false
			}
		}

		if len(rest) == 0 {
			return true
		}
		resolved, rest = directory.Expand(c.v.Tables, rest, membersPerStep, func(k string) bool { return seen[k] })
	}
}

// exportDirectory returns the settings of the boundary as a document that can be imported again. It leaves
// out what changes during operation: which copy is active, suspensions, and up to which time copies are complete.
func exportDirectory(c *call) (api.ExportedDocument, error) {
	doc := api.Document{
		Parameters: map[string]string{},
		Databases:  []api.DocumentDatabase{},
		Domains:    []api.Domain{},
		Mailboxes:  []api.DocumentMailbox{},
		Groups:     []api.DocumentGroup{},
		NextHops:   []api.NextHop{},
	}

	for _, x := range params.Parameters {
		doc.Parameters[x.Name] = x.Text(c.v.Params())
	}

	for x := range c.v.Databases() {
		copies := append([]api.Copy{}, x.Copies...)
		for i := range copies {
			copies[i].Suspended, copies[i].DataThrough = nil, 0
		}
		database := api.DocumentDatabase{Name: x.Name, Verify: &x.Verify, TestMailbox: &x.TestMailbox, Copies: copies}
		doc.Databases = append(doc.Databases, database)
	}

	doc.Domains = slices.AppendSeq(doc.Domains, c.v.Domains())
	for m := range uniqueMailboxes(c.v) {
		doc.Mailboxes = append(doc.Mailboxes, api.DocumentMailbox{
			Address:  m.Address,
			Database: m.Database,
			Aliases:  append([]string{}, m.Aliases...),
		})
	}
	for g := range c.v.Groups() {
		doc.Groups = append(doc.Groups, api.DocumentGroup{Address: g.Address, Members: g.Members})
	}
	doc.NextHops = slices.AppendSeq(doc.NextHops, c.v.NextHops())

	return api.ExportedDocument{AsOf: c.asOf, Document: doc}, nil
}
