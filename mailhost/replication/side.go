package replication

// Side identifies one of the two servers in a pair. It doesn't change when they
// swap their active and passive roles.
type Side int

// The two sides.
const (
	Local Side = iota // the server that this process runs on
	Peer
)

// BothSides lists Local and Peer, in that order. It must not be modified.
var BothSides = []Side{Local, Peer}

// Other returns the opposite side.
func (s Side) Other() Side { return Local + Peer - s }

// RoleName returns "active" or "passive", given the side that's active.
func (s Side) RoleName(active Side) string {
	if s == active {
		return "active"
	}
	return "passive"
}
