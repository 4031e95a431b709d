package tables

import (
	"fmt"

	"mailraft/internal/mail"
)

// Verify checks the state for an operator who doubts a disk. The checksums of the storage only show that bytes are as
// they were written. Verify also checks that the rows agree with each other. It reads all replicated rows, and calls
// bad for each error that it finds: messages that do not decode, missing or extra index keys, and wrong reference
// counts of contents, which messages may share. It returns the number of messages.
func (t Tables) Verify(bad func(error)) (messages int) {
	t.Fatal = bad          // report a damaged row instead of stopping the process; t is a copy
	keys := map[byte]int{} // number of expected index keys, by table
	refs := map[mail.ContentID]int{}

	// The lookups end at the first missing key. It may be in a damaged block, of which each read takes up to a second.
	hasAllKeys := true
	for m := range t.Messages(mail.ID{}) {
		messages++
		refs[m.Content.ID]++
		for _, k := range m.Indexes() {
			keys[k[1]]++
			if hasAllKeys && !t.Has(k) {
				hasAllKeys = false
				bad(fmt.Errorf("message %s: index key %q is missing", m.ID, k))
			}
		}
	}

	for _, table := range IndexTables {
		n := 0
		for range t.ScanPrefix(Tab(table)) {
			n++
		}
		if n != keys[table] {
			bad(fmt.Errorf("index %q has %d keys, expected %d", table, n, keys[table]))
		}
	}

	for row := range t.ContentRows(mail.ContentID{}) {
		if refs[row.Content.ID] != row.Refs {
			bad(fmt.Errorf("content %s: reference count is %d, expected %d", row.Content.ID, row.Refs, refs[row.Content.ID]))
		}
		delete(refs, row.Content.ID)
	}
	for id, n := range refs { // the order does not matter here
		bad(fmt.Errorf("content %s: used by %d messages but has no reference count", id, n))
	}

	for range t.Scan(ReplicatedLow, ReplicatedHigh) { // let the storage check the blocks of all other tables
	}
	return messages
}
