package tables

import (
	"cmp"
	"slices"

	"mailraft/internal/mail"
)

// This file tracks disk usage per SMTP client. When space runs low, the clients
// using the most are deferred first (see mail.Space). The totals are
// replicated, so a client can't get around this by using several members or
// waiting for a restart.

// Stored is the disk space used by one client's mail in the queue and the
// Safety Net. Each message is counted once, however many members store it. The
// total covers all shards.
type Stored struct {
	Client mail.Client `cbor:"1,keyasint"`
	Bytes  int64       `cbor:"2,keyasint"`
}

// recipientBytes is the charge for each envelope recipient. Even a one-line
// message has a large row if it has many recipients.
const recipientBytes = 1 << 10

// ChargedBytes returns the number of bytes charged to the client that sent m.
// Mail that the cluster generates has no client and is free. So are messages
// derived from another one, because they share the original's content.
func (m *Message) ChargedBytes() int64 {
	if m.Trace.Client == (mail.Client{}) || OriginOf(m) != m.ID {
		return 0
	}
	return m.Content.Size + recipientBytes*int64(len(m.Envelope.Recipients))
}

func storedKey(c mail.Client) Key { return Tab(tabStored).Byte(byte(c.Kind)).Text(c.Name) }

// StoredBy returns the number of bytes charged to c.
func (t Tables) StoredBy(c mail.Client) int64 {
	var row Stored
	t.Load(storedKey(c), &row)
	return row.Bytes
}

// ClientsBySize returns the usage of every client that has stored mail, largest first.
func (t Tables) ClientsBySize() []Stored {
	bySize := func(a, b Stored) int { return cmp.Compare(b.Bytes, a.Bytes) }
	return slices.SortedStableFunc(Rows[Stored](t, Tab(tabStored)), bySize)
}

// Charge adds bytes to c's total. It's called with a message's ChargedBytes
// when the message is accepted, and with the negated value when it's deleted.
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
