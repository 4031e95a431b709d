package tables

import (
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file lets a switchover skip mail that the new active copy already has.
//
// An activation normally resubmits everything delivered since the copy's
// data-through time. That time comes from the mailbox server's clock, and may
// be based only on a quick check of the files. The activation therefore starts
// earlier by the replication slack, which resubmits several minutes of mail
// that the copy almost always has.
//
// A switchover has better evidence. The replication service lists the mailboxes
// that it actually compared between the two copies. Before comparing them, it
// fetches the copies' roles (active or passive) from the cluster, and the
// response includes the current log time. Deliveries are stamped with log time
// after they finish, so a comparison has seen every delivery with an earlier
// time, regardless of clock skew.

// Compared lists the mailboxes that were identical on both copies when the
// replication service last compared them.
type Compared struct {
	Mailboxes []ComparedMailbox `cbor:"1,keyasint,omitempty" json:"mailboxes"` // sorted by name
	// how the mailbox server maps addresses to mailbox names
	Naming mail.Naming `cbor:"2,keyasint,omitempty" json:"naming,omitzero"`
}

// ComparedMailbox records the most recent comparison of a mailbox.
type ComparedMailbox struct {
	Mailbox string `cbor:"1,keyasint" json:"mailbox"`
	// The log_time in the roles that the replication service fetched before the
	// comparison started.
	After mail.Time `cbor:"2,keyasint" json:"after"`
}

// MaxCompared is the maximum length of Compared.Mailboxes. It bounds the size
// of a report.
const MaxCompared = 2000

// Covers reports whether the mailbox for address was compared after the log
// time at. If so, and the active copy has a message that was delivered at that
// time, the other copy has it too. It returns false if we can't tell which
// mailbox the address belongs to. An unsorted list can cause false negatives,
// but never false positives.
func (c Compared) Covers(address mail.Address, at mail.Time) bool {
	byName := func(m ComparedMailbox, name string) int { return strings.Compare(m.Mailbox, name) }
	i, isListed := slices.BinarySearchFunc(c.Mailboxes, c.Naming.Username(address), byName)
	return isListed && !c.Naming.IsUnknown && at < c.Mailboxes[i].After
}

// Compared returns the mailboxes that were compared for the copy's last
// switchover. The list is empty if none were reported.
func (t Tables) Compared(database, copy string) (c Compared) {
	t.Load(comparedKey(database, copy), &c)
	return c
}

// PutCompared replaces a copy's list of compared mailboxes, or deletes it if c is nil.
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
