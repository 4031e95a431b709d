package api

import "slices"

// Shard has the members that store the same mail. The status, the console and the command line all judge the shape
// of a boundary by its shards and its witness, which is a member without a shard.
type Shard struct {
	Number  int
	Members []*MemberInfo // without retired ones; empty if mail waits for members that were lost
	Running []*MemberInfo // those of Members that are not down
}

// Shards returns the shards in the order of their numbers.
func (st *Status) Shards() (shards []Shard) {
	for i := range st.Members {
		m := &st.Members[i]
		if m.Witness {
			continue
		}

		k, isKnown := slices.BinarySearchFunc(shards, m.Shard, func(s Shard, number int) int { return s.Number - number })
		if !isKnown {
			shards = slices.Insert(shards, k, Shard{Number: m.Shard})
		}

		if m.State != MemberRetired {
			shards[k].Members = append(shards[k].Members, m)
		}
		if m.IsRunning() {
			shards[k].Running = append(shards[k].Running, m)
		}
	}

	return shards
}

// IsUniform reports whether all members are in the first shard, so that there is no need to speak of shards.
func (st *Status) IsUniform() bool {
	return !slices.ContainsFunc(st.Members, func(m MemberInfo) bool { return m.Witness || m.Shard > 1 })
}

// IsRunning reports whether the member is neither down nor retired.
func (m *MemberInfo) IsRunning() bool { return m.State != MemberDown && m.State != MemberRetired }
