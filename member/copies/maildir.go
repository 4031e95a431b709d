package copies

import (
	"slices"

	"mailraft/fsm"
	"mailraft/fsm/tables"
)

// MayCreateMaildir reports whether path is the directory of a Maildir copy that
// has never been healthy, and can therefore be created.
//
// If the directory goes missing after the copy has been in use, its disk
// probably isn't mounted. Creating it would cause mail to be delivered to an
// empty directory instead of the real mailboxes.
func MayCreateMaildir(state *fsm.FSM, path string) bool {
	v := state.View()
	defer v.Close()
	for d := range v.Databases() {
		for _, c := range d.Copies {
			if !c.Addr.IsMaildir() || c.Addr.Target() != path {
				continue
			}
			wasHealthy := func(r tables.CopyRecord) bool { return r.Copy == c.Name && r.LastHealthy != 0 }
			return !slices.ContainsFunc(v.Health(d.Name), wasHealthy)
		}
	}
	return false
}
