package copies

import (
	"slices"

	"mailraft/deliver/maildir"
	"mailraft/fsm"
	"mailraft/fsm/tables"
)

// MayCreateMaildir reports whether the directory of a Maildir copy may be created. This
// is allowed only until the copy was healthy for the first time. If the directory is
// missing after that, its disk is probably not mounted, and mail must not be
// delivered to an empty directory in its place.
//
// A path that no copy has is never created.
func MayCreateMaildir(state *fsm.FSM, path string) bool {
	v := state.View()
	defer v.Close()
	for d := range v.Databases() {
		for _, c := range d.Copies {
			if c.Addr != maildir.Scheme+":"+path {
				continue
			}
			wasHealthy := func(r tables.CopyRecord) bool { return r.Copy == c.Name && r.LastHealthy != 0 }
			return !slices.ContainsFunc(v.Health(d.Name), wasHealthy)
		}
	}
	return false
}
