// Package shape defines the cluster topologies used in fault injection tests,
// such as "3", "2+witness" and "3x3". A [Topology] determines each host's role.
// Hosts are numbered from 0, one shard after another, with the witness last.
package shape

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/fsm/tables"
)

// A Topology describes a cluster with equally sized shards and an optional witness.
type Topology struct {
	Shards  int
	Size    int // members per shard
	Witness bool
}

// The topologies that we test.
var (
	Three        = Topology{Shards: 1, Size: 3}
	Five         = Topology{Shards: 1, Size: 5}
	Pair         = Topology{Shards: 1, Size: 2, Witness: true}
	TwoPairs     = Topology{Shards: 2, Size: 2, Witness: true}
	TwoTriples   = Topology{Shards: 2, Size: 3}
	ThreeTriples = Topology{Shards: 3, Size: 3}

	All = []Topology{Three, Pair, Five, TwoPairs, TwoTriples, ThreeTriples}
)

// String returns the topology's name, in the form accepted by Set.
func (s Topology) String() string {
	name := fmt.Sprint(s.Size)
	if s.Shards > 1 {
		name = fmt.Sprintf("%dx%d", s.Shards, s.Size)
	}
	if s.Witness {
		name += "+witness"
	}
	return name
}

// Set implements [flag.Value]. It only accepts the names of the topologies in All.
func (s *Topology) Set(name string) error {
	i := slices.IndexFunc(All, func(known Topology) bool { return known.String() == name })
	if i < 0 {
		return fmt.Errorf("unknown topology %q; must be one of %s", name, Names())
	}
	*s = All[i]
	return nil
}

// Names returns a comma-separated list of all topology names, for use in help text.
func Names() string {
	var names []string
	for _, s := range All {
		names = append(names, s.String())
	}
	return strings.Join(names, ", ")
}

// Members returns the number of hosts that accept mail, which excludes the witness.
func (s Topology) Members() int { return s.Shards * s.Size }

// Hosts returns the total number of hosts, including the witness. All of them
// are voters.
func (s Topology) Hosts() int {
	if s.Witness {
		return s.Members() + 1
	}
	return s.Members()
}

// Copies returns the number of disks that must hold a message before it's
// acknowledged, according to docs/queue/guarantees.md.
func (s Topology) Copies() int { return max(2, s.Size/2+1) }

// IsWitness reports whether host is the witness.
func (s Topology) IsWitness(host int) bool { return s.Witness && host == s.Members() }

// ShardOf returns the shard that host belongs to. host must not be the witness.
func (s Topology) ShardOf(host int) tables.Shard { return tables.Shard(host / s.Size) }

// Name returns the name that package loopback assigns to host.
func (s Topology) Name(host int) string {
	if s.IsWitness(host) {
		return "w1"
	}
	return fmt.Sprintf("m%d", host+1)
}

// Options returns the loopback options for a cluster with this topology that
// serves the domain example.test.
func (s Topology) Options(exe, dir string) loopback.Options {
	return loopback.Options{Exe: exe, Dir: dir, Members: s.Members(), Shards: s.Shards, Witness: s.Witness, Domain: "example.test"}
}

// Servers returns the SMTP addresses of b's members, excluding the witness. b
// must have been started with s.Options.
func (s Topology) Servers(b *loopback.Boundary) (addrs []string) {
	for _, m := range b.Members[:s.Members()] {
		addrs = append(addrs, m.SMTP)
	}
	return addrs
}
