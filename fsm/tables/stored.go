package tables

import (
	"cmp"
	"slices"

	"mailraft/internal/mail"
)

// When disk space is short, the clients that have stored most must wait first (mail.Space). The sums for this decision
// are replicated, so that a client gains nothing by using several members, or by waiting for a restart.

// Stored is the disk space that the mail of one client occupies in the queue and in the Safety Net, on one disk, for
// each message. The sum covers all shards, so with several shards a member usually stores only a part of it.
type Stored struct {
	Client mail.Client `cbor:"1,keyasint"`
	Bytes  int64       `cbor:"2,keyasint"`
}

// recipientBytes is charged for each recipient of the envelope, because a message of one line can have a large row.
const recipientBytes = 1 << 10

// ChargedBytes returns the bytes that are charged to the client of a message. Resubmissions and the pieces of a
// large group cost nothing, because they share the content of the original message.
func (m *Message) ChargedBytes() int64 {
	if m.Trace.Client == (mail.Client{}) || OriginOf(m) != m.ID {
		return 0
	}
	return m.Content.Size + recipientBytes*int64(len(m.Envelope.Recipients))
}

func storedKey(c mail.Client) Key { return Tab(tabStored).Byte(byte(c.Kind)).Text(c.Name) }

// StoredBy returns the bytes that are charged to a client.
func (t Tables) StoredBy(c mail.Client) int64 {
	var row Stored
	t.Load(storedKey(c), &row)
	return row.Bytes
}

// LargestClients returns all clients that have stored mail, the largest first.
func (t Tables) LargestClients() []Stored {
	bySize := func(a, b Stored) int { return cmp.Compare(b.Bytes, a.Bytes) }
	return slices.SortedStableFunc(Rows[Stored](t, Tab(tabStored)), bySize)
}

// Charge adds bytes to the sum of a client, or subtracts them if they are negative.
func (t *Tx) Charge(c mail.Client, bytes int64) {
	if bytes == 0 {
		return
	}
	if sum := t.StoredBy(c) + bytes; sum > 0 {
		t.Put(storedKey(c), Stored{Client: c, Bytes: sum})
	} else {
		t.Delete(storedKey(c))
	}
}
