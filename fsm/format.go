package fsm

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// Formats let operators upgrade one member after the other. A format is the set of kinds, versions and
// fields of log entries that a release knows. Each release that adds any has a new format.
//
// During an upgrade, members of two releases run at the same time, and an entry that
// a member does not know would stop it. So the boundary has a format, too. It
// changes to the next one (UseFormat) a week after all members, even those that are down,
// have reported that they know it, or earlier if an operator says so. Until then the leader
// refuses entries of that format (Admit), so that the upgrade can be undone. The format of a
// boundary never goes back, and a release that does not know it refuses to start.

// Format is the newest format that this release knows.
const Format = 1

// later has the first format of each kind that was added after format 1. New fields of an
// old kind, and new behaviour that depends on them, must ask Boundary.Uses instead.
// Such a field names its format in the tag "format"; see CONTRIBUTING.md.
var later = map[command.Kind]uint64{}

// setFormat applies UseFormat. The format never becomes older.
func setFormat(t *tables.Tx, c command.UseFormat) (a command.Answer) {
	b, _ := t.Boundary()
	b.NextFormat, b.NextFormatAt = 0, 0
	switch {
	case b.Uses(c.Format):
	case c.At != 0:
		b.NextFormat, b.NextFormatAt = c.Format, c.At
	default:
		b.Format = c.Format
		a.Count = 1
	}
	t.PutBoundary(b)
	return a
}

// Admit returns nil if all members know the kind of an entry. Otherwise it returns
// an encoded answer that refuses the entry. The leader must call it before it
// appends an entry to the log.
func (f *FSM) Admit(entry []byte) []byte {
	kind, _, _, err := command.Header(entry)
	b := &f.Settings().Boundary
	known := handlers[kind] != nil || kind&command.KindSkippable != 0
	if err == nil && known && b.Uses(later[kind]) {
		return nil
	}
	a := command.Refuse(451, "4.3.0",
		"entries of kind %d are not allowed yet; upgrade all members, then run \"mailraft boundary finish-upgrade\"", kind)
	return f.encodeAnswer(a)
}
