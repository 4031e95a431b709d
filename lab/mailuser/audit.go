package mailuser

import (
	"fmt"
	"maps"
	"slices"
)

// Record has an expectation for each message that a user has ever had, by its number.
type Record map[int]Expectation

// Expectation says where a message should be. The zero value means that it must be nowhere.
type Expectation struct {
	Match  Match
	Places []Place // one for each copy, in any order; only for Exact and AnyFlags
}

// Match says how much a test knows about a message.
type Match int

const (
	Exact     Match = iota // the message has exactly these copies
	AnyFlags               // like Exact, but each copy may be read or unread
	Somewhere              // the message has at least one copy
	Unknown                // the message may be anywhere, or gone
)

// Place is one copy of a message.
type Place struct {
	Folder string
	IsRead bool
}

// In returns an unread copy in each of the folders.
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

// Fault says how a message differs from the record.
type Fault string

const (
	Missing  Fault = "missing"
	Twice    Fault = "twice"
	CameBack Fault = "reappeared after deletion"
	Misfiled Fault = "wrong folder or flags"
	Foreign  Fault = "not sent to this user"
)

// Difference is a message that is not where the record expects it.
type Difference struct {
	Number    int
	Fault     Fault
	Got, Want []Place
}

func (d Difference) String() string {
	return fmt.Sprintf("#%d: %s; found in %q, want %q", d.Number, d.Fault, d.Got, d.Want)
}

// Audit compares a mailbox with its record, and returns the differences in the order of their numbers.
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
			d.Fault = CameBack
		case len(d.Got) > len(d.Want):
			d.Fault = Twice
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
