// Package shape names the boundaries that the fault tests run, such as "3", "2+witness" or "3x3", and says which
// host has which role in them. Hosts are counted from 0. They fill one shard after the other, and the witness is last.
package shape

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/fsm/tables"
)

// Shape is a boundary with shards of equal size, and perhaps a witness.
type Shape struct {
	Shards  int
	Size    int // members in each shard
	Witness bool
}

// The shapes that are tested.
var (
	Three        = Shape{Shards: 1, Size: 3}
	Five         = Shape{Shards: 1, Size: 5}
	Pair         = Shape{Shards: 1, Size: 2, Witness: true}
	TwoPairs     = Shape{Shards: 2, Size: 2, Witness: true}
	TwoTriples   = Shape{Shards: 2, Size: 3}
	ThreeTriples = Shape{Shards: 3, Size: 3}

	All = []Shape{Three, Pair, Five, TwoPairs, TwoTriples, ThreeTriples}
)

// String returns the name that Set accepts.
func (s Shape) String() string {
	name := fmt.Sprint(s.Size)
	if s.Shards > 1 {
		name = fmt.Sprintf("%dx%d", s.Shards, s.Size)
	}
	if s.Witness {
		name += "+witness"
	}
	return name
}

// Set implements flag.Value.
func (s *Shape) Set(name string) error {
	i := slices.IndexFunc(All, func(known Shape) bool { return known.String() == name })
	if i < 0 {
		return fmt.Errorf("unknown topology %q; must be one of %s", name, Names())
	}
	*s = All[i]
	return nil
}

// Names lists all shapes, for help texts.
func Names() string {
	var names []string
	for _, s := range All {
		names = append(names, s.String())
	}
	return strings.Join(names, ", ")
}

// Members returns the number of hosts that accept mail. The witness is not among them.
func (s Shape) Members() int { return s.Shards * s.Size }

// Hosts returns the number of all hosts. Each has a vote.
func (s Shape) Hosts() int {
	if s.Witness {
		return s.Members() + 1
	}
	return s.Members()
}

// Copies returns on how many disks a message must be before its 250, as docs/reference/guarantees.md promises.
func (s Shape) Copies() int { return max(2, s.Size/2+1) }

// IsWitness reports whether a host is the witness.
func (s Shape) IsWitness(host int) bool { return s.Witness && host == s.Members() }

// ShardOf returns the shard of a host that is no witness.
func (s Shape) ShardOf(host int) tables.Shard { return tables.Shard(host / s.Size) }

// Name returns the name of a host, as package loopback gives it.
func (s Shape) Name(host int) string {
	if s.IsWitness(host) {
		return "w1"
	}
	return fmt.Sprintf("m%d", host+1)
}

// Options returns the options with which package loopback starts a boundary of this shape, for the domain example.test.
func (s Shape) Options(exe, dir string) loopback.Options {
	return loopback.Options{Exe: exe, Dir: dir, Members: s.Members(), Shards: s.Shards, Witness: s.Witness, Domain: "example.test"}
}

// Servers returns the SMTP addresses of a boundary that was started with Options.
func (s Shape) Servers(b *loopback.Boundary) (addrs []string) {
	for _, m := range b.Members[:s.Members()] {
		addrs = append(addrs, m.SMTP)
	}
	return addrs
}
