package tables

import (
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// The time in a report comes from the clock of a mailbox server, and may rest on a mere look at files. So an activation
// subtracts the slack, and sends minutes of mail that the copy nearly always has. A switchover has better evidence: the replication
// names the mailboxes that it has really compared, each with a time of the log that it had read before. A delivery is recorded
// with a time of the same log, after it has ended. So the comparison has seen each earlier delivery, whatever the clocks say.

// Compared lists the mailboxes that the replication has last found equal on both copies.
type Compared struct {
	Mailboxes []ComparedMailbox `cbor:"1,keyasint,omitempty" json:"mailboxes"` // sorted by name
	// how the mailbox server finds the name of a mailbox from an address
	Naming mail.Naming `cbor:"2,keyasint,omitempty" json:"naming,omitzero"`
}

// ComparedMailbox is the last comparison of one mailbox.
type ComparedMailbox struct {
	Mailbox string    `cbor:"1,keyasint" json:"mailbox"`
	After   mail.Time `cbor:"2,keyasint" json:"after"` // log_time of the roles that were read before the comparison began
}

// ComparedMax limits Compared.Mailboxes, and so the size of a report.
const ComparedMax = 2000

// Covers reports whether the mailbox of an address was compared after a time of the log. An unsorted list can only miss names.
func (c Compared) Covers(address mail.Address, at mail.Time) bool {
	byName := func(m ComparedMailbox, name string) int { return strings.Compare(m.Mailbox, name) }
	i, isListed := slices.BinarySearchFunc(c.Mailboxes, c.Naming.NameOf(address), byName)
	return isListed && !c.Naming.IsUnknown && at < c.Mailboxes[i].After
}

// Compared returns the list from the last report about a copy that has answered a switchover.
func (t Tables) Compared(database, copy string) (c Compared) {
	t.Load(comparedKey(database, copy), &c)
	return c
}

// PutCompared replaces the list of a copy, or deletes it if c is nil.
func (t *Tx) PutCompared(database, copy string, c *Compared) {
	if c == nil {
		t.Delete(comparedKey(database, copy))
		return
	}
	t.Put(comparedKey(database, copy), c)
}

func comparedKey(database, copy string) Key {
	return Tab(tabCompared).Str(strings.ToLower(database)).Text(copy)
}
