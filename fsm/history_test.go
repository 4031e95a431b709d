package fsm

import (
	"testing"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// Two clones of a cluster that were started separately can have entries with
// the same index and term, even though their histories have diverged.
func TestFindFork(t *testing.T) {
	m := newMachineWithTerms(t)
	v := m.f.View()
	defer v.Close()
	own := v.Position()
	five := tables.Term{Term: 5, Begin: own.Last.Begin - 10, Nonce: 100}
	for _, c := range []struct {
		name  string
		other tables.Position
		fork  uint64
		known bool
	}{
		{"no history yet", tables.Position{}, 0, true},
		{"the same position", own, 0, true},
		{"behind in the same term", tables.Position{Last: own.Last, Applied: own.Applied - 3}, 0, true},
		{"behind in an earlier term", tables.Position{Last: five, Applied: own.Last.Begin - 1}, 0, true},
		{"ahead", tables.Position{Last: tables.Term{Term: 8, Begin: own.Applied + 1, Nonce: 9}, Applied: own.Applied + 5}, 0, false},
		{"continued an earlier term", tables.Position{Last: five, Applied: own.Last.Begin}, own.Last.Begin, true},
		{"another leader in the same term", tables.Position{Last: tables.Term{Term: 7, Begin: own.Last.Begin, Nonce: 9}, Applied: own.Applied}, own.Last.Begin, true},
		{"a term that this history skipped", tables.Position{Last: tables.Term{Term: 6, Begin: own.Last.Begin - 2, Nonce: 9}, Applied: own.Applied}, own.Last.Begin - 2, true},
		{"a later term that began earlier", tables.Position{Last: tables.Term{Term: 8, Begin: own.Applied - 1, Nonce: 9}, Applied: own.Applied + 5}, own.Applied - 1, true},
	} {
		if fork, known := v.FindFork(c.other); fork != c.fork || known != c.known {
			t.Errorf("%s: fork at %d, known %v; want %d, %v", c.name, fork, known, c.fork, c.known)
		}
	}
}

// Two histories match up to the first term that appears in only one of them.
func TestLastCommonIndex(t *testing.T) {
	m := newMachineWithTerms(t)
	v := m.f.View()
	defer v.Close()
	var own []tables.Term
	for n := range v.Terms() {
		own = append(own, n)
	}
	five, seven, end := own[len(own)-2], own[len(own)-1], v.Position().Applied
	for _, c := range []struct {
		name   string
		other  []tables.Term
		end    uint64
		common uint64
		ok     bool
	}{
		{"the same history", own, end, end, true},
		{"an older disk", []tables.Term{five}, seven.Begin - 3, seven.Begin - 3, true},
		{"continued an earlier term", []tables.Term{five}, end + 50, seven.Begin - 1, true},
		{"ahead in the same term", own, end + 50, end, true},
		{"another leader in the same term", []tables.Term{five, {Term: 7, Begin: seven.Begin - 2, Nonce: 9}}, end, seven.Begin - 3, true},
		{"another boundary", []tables.Term{{Term: 5, Begin: five.Begin, Nonce: 9}}, end, 0, false},
	} {
		if common, ok := v.LastCommonIndex(c.other, c.end); common != c.common || ok != c.ok {
			t.Errorf("%s: %d, %v; want %d, %v", c.name, common, ok, c.common, c.ok)
		}
	}
}

// newMachineWithTerms returns a machine whose history includes terms 5 and 7,
// with ten entries each.
func newMachineWithTerms(t *testing.T) *machine {
	t.Helper()
	m := newMachine(t)
	m.boundary()
	for i, term := range []uint64{5, 7} {
		m.do(command.KindTermStart, command.TermStart{Term: term, Leader: m1, Nonce: uint64(i + 100)})
		for range 9 {
			m.do(command.KindTick, command.Tick{})
		}
	}
	return m
}
