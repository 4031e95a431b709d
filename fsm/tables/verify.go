package tables

import (
	"fmt"

	"mailraft/internal/mail"
)

// Verify checks the state's integrity, for when an administrator suspects a bad
// disk. Storage checksums only show that bytes are unchanged, so Verify also
// checks that the rows are consistent with each other.
//
// It reads every replicated row and calls report for each problem: a message
// that can't be decoded, missing or extra index keys, or an incorrect content
// reference count. It returns the number of messages.
func (t Tables) Verify(report func(error)) (messages int) {
	t.Fatal = report       // report corrupt rows instead of exiting; t is a copy
	keys := map[byte]int{} // expected number of index keys, by table
	refs := map[mail.ContentID]int{}

	// Stop looking up keys after the first missing one. It may be in a corrupt
	// block, where every read can take up to a second.
	hasAllKeys := true
	for m := range t.Messages(mail.ID{}) {
		messages++
		refs[m.Content.ID]++
		for _, k := range m.Indexes() {
			keys[k[1]]++
			if hasAllKeys && !t.Has(k) {
				hasAllKeys = false
				report(fmt.Errorf("message %s: index key %q is missing", m.ID, k))
			}
		}
	}

	for _, table := range IndexTables {
		n := 0
		for range t.ScanPrefix(Tab(table)) {
			n++
		}
		if n != keys[table] {
			report(fmt.Errorf("index %q has %d keys, expected %d", table, n, keys[table]))
		}
	}

	for row := range t.ContentRows(mail.ContentID{}) {
		if refs[row.Content.ID] != row.Refs {
			report(fmt.Errorf("content %s: reference count is %d, expected %d", row.Content.ID, row.Refs, refs[row.Content.ID]))
		}
		delete(refs, row.Content.ID)
	}
	for id, n := range refs { // map order is harmless here
		report(fmt.Errorf("content %s: used by %d messages but has no reference count", id, n))
	}

	for range t.Scan(ReplicatedLow, ReplicatedHigh) { // make the storage verify all remaining checksums
	}
	return messages
}
