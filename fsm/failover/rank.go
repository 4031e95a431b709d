package failover

import (
	"cmp"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// RankCopies returns the copies of a mailbox database in the order in which they should be activated. The
// automatic failover uses it, and so does an operator's order to move all databases away from one mailbox server,
// so that both choose alike.
func RankCopies(t tables.Tables, d tables.Database, now mail.Time) []tables.Copy {
	through := map[string]mail.Time{}
	for _, c := range d.Copies {
		through[c.Name] = MissingSince(t, d, c.Name, 0, now).Through
	}
	return sortCopies(d.Copies, through)
}

// sortCopies puts copies with a replay lag last, because they are kept behind on purpose. Then the order
// is by the operator's preference, where 0 means none, then by completeness, so that the least mail must
// be sent again, and then by name. through has the time up to which each copy is complete.
func sortCopies(copies []tables.Copy, through map[string]mail.Time) []tables.Copy {
	lagged := func(c tables.Copy) int { return min(int(c.Lag), 1) }
	preference := func(c tables.Copy) uint { return uint(c.Preference) - 1 } // makes 0 the largest number
	return slices.SortedFunc(slices.Values(copies), func(a, b tables.Copy) int {
		return cmp.Or(
			cmp.Compare(lagged(a), lagged(b)),
			cmp.Compare(preference(a), preference(b)),
			cmp.Compare(through[b.Name], through[a.Name]),
			cmp.Compare(a.Name, b.Name),
		)
	})
}
