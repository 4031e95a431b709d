package tables

import (
	"mailraft/internal/directory"
	"mailraft/internal/mail"

	"github.com/cespare/xxhash/v2"
)

// This file remembers when each mailbox was last removed, so that its mail isn't
// resubmitted to someone who gets the address later. The Safety Net can keep
// mail for much longer than its hold time, so the rows are permanent. They only
// contain a hash of the address.

func removalKey(key string) Key { return directoryKey(dirRemoval).U64(xxhash.Sum64String(key)) }

// RecordRemoval records that the current log entry removed the mailbox with the
// given key. The row holds a queue ID that sorts after those of all earlier messages.
func (t *Tx) RecordRemoval(key string) { t.Put(removalKey(key), mail.NewID(t.Now(), t.At.Index, 0)) }

// IsReused reports whether address leads to a listed mailbox that has been
// removed and added again since m was created. isSubaddress is as for
// [directory.ForResolved].
//
// A mailbox that's no longer listed doesn't count. If its domain still accepts
// the address, the user has only left the directory, not the mailbox server.
func (t Tables) IsReused(m *Message, address string, isSubaddress bool) bool {
	if isSubaddress {
		found, _ := directory.Relocate(t, address, true /* domainWasListed */)
		address = found.Address
	}

	key := directory.AddressKey(address)
	if _, isListed := t.Mailbox(key); !isListed {
		return false
	}
	removal, wasRemoved := load[mail.ID](t, removalKey(key))
	return wasRemoved && m.ID.Compare(removal) < 0
}
