package scheduler

import (
	"maps"
	"slices"
	"strings"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// This file is the oracle for overlap_test.go. It looks at the model's disks
// around every change, and ignores what the service reports.

// places is the set of places, on either server, that hold a letter.
type places int

const (
	inFolder     places = 1 << iota // or in quarantine
	inKeptFolder                    // any but purgedFolder
	inHidden
	inArchive
	inExpunged // including an archive's
)

// actor is whoever is changing the servers.
type actor string

const (
	byUser  actor = "the user"
	byFault actor = "a fault"
)

// census tracks each letter's copies. Its maps are keyed by letter.
type census struct {
	actor     actor
	places    map[int]places
	isDeleted map[int]bool    // somebody deleted a copy, and the letter hasn't been seen to survive that
	hiddenBy  map[int]finding // how the letter left its last folder
	destroyed map[int]finding // hiddenBy, once the last copy was wrongly destroyed

	movedTo    map[int]listedMessage // the copy that the last move created, until a round replicates it
	isMoveLost map[int]bool          // a fault took that copy
}

func newCensus() census {
	return census{
		isDeleted: map[int]bool{}, hiddenBy: map[int]finding{}, destroyed: map[int]finding{},
		movedTo: map[int]listedMessage{}, isMoveLost: map[int]bool{},
	}
}

// as attributes all changes to a, until the returned function is called.
func (o *overlap) as(a actor) (done func()) {
	o.takeCensus()
	previous := o.actor
	o.actor = a
	return func() {
		o.takeCensus()
		o.actor = previous
	}
}

// asCommand is like as, for one of the service's commands.
func (o *overlap) asCommand(c doveadm.Command) (done func()) {
	switch name := c.Name[strings.LastIndex(c.Name, " ")+1:]; {
	case c.IsHook && (c.Args[0] == "archive" || c.Args[0] == "prune"):
		return o.as("a reseed")
	case name == "sync" && !slices.Contains(c.Args, "-1"):
		return o.as("a merge")
	case name == "sync" || name == "expunge" || name == "delete":
		return o.as("a push")
	case name == "move":
		return o.as("deduplication")
	}
	return func() {}
}

// takeCensus records what the current actor has done since the last census.
func (o *overlap) takeCensus() {
	maps.DeleteFunc(o.movedTo, func(n int, m listedMessage) bool {
		has := func(s side) bool {
			f := o.model(s).home.folders[m.Folder]
			return f != nil && slices.ContainsFunc(f.messages, func(c modelMessage) bool { return c.letter == n })
		}
		return has(local) && has(peer)
	})

	now := o.locateLetters()
	for n := range o.letters {
		if o.places[n]&inFolder != 0 && now[n]&inFolder == 0 {
			o.hiddenBy[n] = o.explainDeparture(n, now[n])
			o.logf("  #%d: %s (%05b)", n, o.hiddenBy[n], now[n])
		}

		switch {
		case now[n] != 0:
			delete(o.destroyed, n) // the Safety Net or a snapshot had it
		case o.places[n] != 0 && o.actor != byFault && !o.isDeleted[n]:
			o.destroyed[n] = o.hiddenBy[n]
		}
	}
	o.places = now
}

func (o *overlap) locateLetters() map[int]places {
	found := map[int]places{}
	for _, s := range replication.BothSides {
		for name, f := range o.model(s).home.folders {
			place := placeOfFolder(name)
			for _, m := range f.messages {
				found[m.letter] |= place
			}
		}

		for _, a := range o.model(s).home.archives {
			for _, m := range a.messages {
				if m.folder == mail.ExpungedFolder {
					found[m.letter] |= inExpunged
				} else {
					found[m.letter] |= inArchive
				}
			}
		}
	}
	return found
}

func placeOfFolder(name string) places {
	switch {
	case name == purgedFolder:
		return inFolder
	case name == mail.ExpungedFolder:
		return inExpunged
	case isHidden(name) && !strings.HasPrefix(name, quarantinePrefix):
		return inHidden
	}
	return inFolder | inKeptFolder
}

// explainDeparture says why letter n has left its last folder. left is where it
// remains.
func (o *overlap) explainDeparture(n int, left places) finding {
	switch {
	case o.isMoveLost[n]:
		return "moved, and the new copy was lost before it was replicated"
	case o.places[n]&inKeptFolder == 0:
		return "it was in a purged folder"
	case o.actor != byFault:
		return "last visible copy removed by " + finding(o.actor)
	case left&inArchive != 0:
		return "a fault left the last copy in an archive"
	case left&inExpunged != 0:
		return "a fault left the last copy in Expunged"
	}
	return "a fault left the last copy in a hidden folder"
}

// noteOutcome notes the findings at the end of a history, when everything
// should have expired.
func (o *overlap) noteOutcome() {
	for n, cause := range o.destroyed {
		o.logf("#%d was destroyed", n)
		o.note(destroyedMail)
		o.note(destroyedMail + ": " + cause)
	}

	for n, p := range o.places {
		if p&inHidden != 0 {
			o.note(keptHiddenMail)
		}
		if p&inFolder == 0 && !o.isDeleted[n] {
			o.note(keptUnreported)
		}
	}
}
