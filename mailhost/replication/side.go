package replication

// Side is one of the two servers of a pair.
type Side int

// The sides keep their names when the servers change their roles.
const (
	Local Side = iota // this process runs there
	Peer
)

// BothSides is for loops.
var BothSides = []Side{Local, Peer}

// Other returns the other server.
func (s Side) Other() Side { return Local + Peer - s }

// NameRole returns "active" or "passive", for a message.
func (s Side) NameRole(active Side) string {
	if s == active {
		return "active"
	}
	return "passive"
}
