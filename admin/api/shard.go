package api

import "slices"

// Shard is a group of members that store the same mail. Most clusters have only
// one. The status, web console and command line all use shards to evaluate the
// cluster's topology. A witness, which is a member that votes but doesn't
// accept or deliver mail, doesn't belong to any shard.
type Shard struct {
	Number  int
	Members []*MemberInfo // excludes retired (removed or replaced) members, so it's empty if only those are left
	Running []*MemberInfo // the subset of Members that aren't down
}

// Shards groups the members by shard and returns the shards in numerical order.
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

// IsUnsharded reports whether all members are in the first shard, with no
// witness. If so, every member stores all mail, and output doesn't need to
// mention shards.
func (st *Status) IsUnsharded() bool {
	return !slices.ContainsFunc(st.Members, func(m MemberInfo) bool { return m.Witness || m.Shard > 1 })
}

// IsRunning reports whether the member is neither down nor retired.
func (m *MemberInfo) IsRunning() bool { return m.State != MemberDown && m.State != MemberRetired }
