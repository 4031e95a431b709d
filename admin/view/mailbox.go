package view

import (
	"iter"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
)

// Mailboxes yields each mailbox once. The table itself repeats a
// mailbox's row under its main address and each of its aliases.
func Mailboxes(v *tables.View) iter.Seq[api.Mailbox] {
	return func(yield func(api.Mailbox) bool) {
		pending := map[string]int{} // mailbox key -> number of duplicate rows still to come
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
