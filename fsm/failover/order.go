package failover

import (
	"cmp"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// InOrder returns the copies of a database in the order in which they should be activated.
func InOrder(t tables.Tables, d tables.Database, now mail.Time) []tables.Copy {
	through := map[string]mail.Time{}
	for _, c := range d.Copies {
		through[c.Name] = MissingSince(t, d, c.Name, 0, now).Through
	}
	return sortCopies(d.Copies, through)
}

// sortCopies puts copies with a replay lag last. Then the order is by preference, where 0
// means none, by completeness, and by name.
func sortCopies(copies []tables.Copy, through map[string]mail.Time) []tables.Copy {
	lagged := func(c tables.Copy) int { return min(int(c.Lag), 1) }
	preference := func(c tables.Copy) uint { return uint(c.Preference) - 1 } // makes 0 the largest number
	return slices.SortedFunc(slices.Values(copies), func(a, b tables.Copy) int {
		return cmp.Or(cmp.Compare(lagged(a), lagged(b)), cmp.Compare(preference(a), preference(b)),
			cmp.Compare(through[b.Name], through[a.Name]), cmp.Compare(a.Name, b.Name))
	})
}
