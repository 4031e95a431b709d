package loopback

import "fmt"

// Shape says which members a boundary has. The members m1, m2 and so on fill the first shard, and then the next one.
// The witness w1 comes last.
type Shape struct {
	Members int // without the witness; a multiple of Shards
	Shards  int // 0 means 1
	Witness bool
}

// Size returns the number of members, including the witness.
func (s Shape) Size() int {
	if s.Witness {
		return s.Members + 1
	}
	return s.Members
}

// Place is the name and the task of a member.
type Place struct {
	Name    string `json:"name,omitempty"`
	Shard   int    `json:"shard,omitempty"` // from 1; a witness has none
	Witness bool   `json:"witness,omitempty"`
}

// Place returns the place of member i, which counts from 0 and is less than Size.
func (s Shape) Place(i int) Place {
	if i == s.Members {
		return Place{Name: "w1", Witness: true}
	}
	perShard := s.Members / max(s.Shards, 1)
	return Place{Name: fmt.Sprintf("m%d", i+1), Shard: i/perShard + 1}
}

// tokenFlags returns the flags of "boundary token" for a new member in this place.
func (p Place) tokenFlags() []string {
	if p.Witness {
		return []string{"--witness"}
	}
	return []string{"--shard", fmt.Sprint(p.Shard)}
}
