package mailuser

import (
	"fmt"
	"maps"
	"slices"
)

// A Record describes the expected contents of a mailbox. It has an entry for
// every message the user has ever had, keyed by message number.
type Record map[int]Expectation

// An Expectation describes where a message should be. The zero value means that
// the message must not be in any folder.
type Expectation struct {
	Match  Match
	Places []Place // one per copy, in any order; used with Exact and AnyFlags
}

// Match specifies how strictly an Expectation is checked.
type Match int

const (
	Exact     Match = iota // the copies must match Places exactly
	AnyFlags               // like Exact, but ignores whether a copy has been read
	Somewhere              // at least one copy must exist
	Unknown                // the message may be in any folder, or none
)

// A Place describes one copy of a message.
type Place struct {
	Folder string
	IsRead bool
}

// In returns the places for one unread copy in each of the given folders.
func In(folders ...string) (places []Place) {
	for _, folder := range folders {
		places = append(places, Place{Folder: folder})
	}
	return places
}

func (p Place) String() string {
	if p.IsRead {
		return p.Folder + " (read)"
	}
	return p.Folder
}

// A Fault classifies how a message differs from the Record.
type Fault string

const (
	Missing    Fault = "missing"
	Duplicated Fault = "twice"
	Reappeared Fault = "reappeared after deletion"
	Misfiled   Fault = "wrong folder or flags"
	Foreign    Fault = "not sent to this user"
)

// A Difference describes a message that doesn't match the Record.
type Difference struct {
	Number    int
	Fault     Fault
	Got, Want []Place
}

func (d Difference) String() string {
	return fmt.Sprintf("#%d: %s; found in %q, want %q", d.Number, d.Fault, d.Got, d.Want)
}

// Audit compares mailbox with record and returns the differences, sorted by
// message number.
func Audit(mailbox Mailbox, record Record) (differences []Difference) {
	found := mailbox.Locate()
	numbers := slices.AppendSeq(slices.Collect(maps.Keys(record)), maps.Keys(found))
	slices.Sort(numbers)

	for _, number := range slices.Compact(numbers) {
		want, isKnown := record[number]
		d := Difference{Number: number, Got: found[number], Want: want.Places}
		switch {
		case !isKnown:
			d.Fault = Foreign
		case want.isMetBy(d.Got):
			continue
		case len(d.Got) == 0 || len(d.Got) < len(d.Want):
			d.Fault = Missing
		case len(d.Want) == 0:
			d.Fault = Reappeared
		case len(d.Got) > len(d.Want):
			d.Fault = Duplicated
		default:
			d.Fault = Misfiled
		}
		differences = append(differences, d)
	}
	return differences
}

func (e Expectation) isMetBy(got []Place) bool {
	switch e.Match {
	case Unknown:
		return true
	case Somewhere:
		return len(got) > 0
	}
	return maps.Equal(e.countCopies(got), e.countCopies(e.Places))
}

func (e Expectation) countCopies(places []Place) map[Place]int {
	counts := map[Place]int{}
	for _, place := range places {
		if e.Match == AnyFlags {
			place.IsRead = false
		}
		counts[place]++
	}
	return counts
}
