package failover

import (
	"cmp"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// RankCopies returns a database's copies, with the best candidate for
// activation first. The same order is used for automatic failover and when an
// administrator moves users off a server for maintenance, so both make the same
// choice. It doesn't take health or suspensions into account.
func RankCopies(t tables.Tables, d tables.Database, now mail.Time) []tables.Copy {
	through := map[string]mail.Time{}
	// Use the data-through time that activating each copy would use if the
	// administrator didn't supply one. It's zero if unknown.
	for _, c := range d.Copies {
		through[c.Name] = ResubmitStartFor(t, d, c.Name, 0 /* through */, now).Through
	}
	return sortCopies(d.Copies, through)
}

// sortCopies returns copies sorted by the following criteria, in order:
//
//   - Lagged copies come last, since they're deliberately behind.
//   - Lower preference numbers come first, except that 0 (no preference) comes
//     last.
//   - Later data-through times come first, to minimize resubmission. through
//     maps each copy's name to its time.
//   - Remaining ties are broken by name.
func sortCopies(copies []tables.Copy, through map[string]mail.Time) []tables.Copy {
	// lagged is 1 for a copy with any replication delay, and 0 otherwise.
	lagged := func(c tables.Copy) int { return min(int(c.Lag), 1) }
	preference := func(c tables.Copy) uint { return uint(c.Preference) - 1 } // 0 wraps around to the maximum
	return slices.SortedFunc(slices.Values(copies), func(a, b tables.Copy) int {
		return cmp.Or(
			cmp.Compare(lagged(a), lagged(b)),
			cmp.Compare(preference(a), preference(b)),
			cmp.Compare(through[b.Name], through[a.Name]),
			cmp.Compare(a.Name, b.Name),
		)
	})
}
