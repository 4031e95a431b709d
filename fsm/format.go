package fsm

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Formats make rolling upgrades possible. A format is the set of log entry
// kinds, versions and fields that a release understands. Any release that adds
// to that set gets a new format number.
//
// Two releases run side by side during an upgrade, and a member halts on an
// entry it doesn't understand, so the cluster also has a current format. The
// UseFormat command advances it a week after every member, including any that
// are down, has reported support for the new one, or sooner at an
// administrator's request. Until then, the leader rejects entries in the new
// format (see Admit), so the upgrade can still be rolled back. The cluster's
// format never decreases, and a release that doesn't support it won't start.
//
// A new cluster starts in its founder's newest format. A recovery or a restore
// keeps the format of the state, so neither rules out a rollback.

// Format is the newest format that this release supports.
const Format = 2

// formatByKind maps each kind added after format 1 to the format that
// introduced it.
//
// It doesn't cover new fields in existing kinds. Such a field needs a "format"
// tag, and any code that depends on it must check Boundary.UsesFormat. See
// docs/development/extending.md.
var formatByKind = map[command.Kind]uint64{}

// setFormat applies UseFormat, canceling any format change that was already
// scheduled. It does nothing more if c.Format is already enabled, so it never
// downgrades. If c.At is set, it only schedules the change, and the leader
// proposes another UseFormat at that time. The result's Count is 1 if the
// format changed.
func setFormat(t *tables.Tx, c command.UseFormat) (res command.Result) {
	b, _ := t.Boundary()
	b.NextFormat, b.NextFormatAt = 0, 0
	switch {
	case b.UsesFormat(c.Format):
	case c.At != 0:
		b.NextFormat, b.NextFormatAt = c.Format, c.At
	default:
		b.Format = c.Format
		res.Count = 1
	}
	t.PutBoundary(b)
	return res
}

// Admit checks that every member can apply entry's kind, and that the entry
// doesn't lock out a member that the quorum depends on. It returns nil if so,
// and otherwise an encoded command.Result that rejects the entry. The leader
// must call it before appending an entry to the log.
func (f *FSM) Admit(entry []byte, hasQuorumWithout func(mail.MemberID) bool) []byte {
	kind, _, body, err := command.ParseHeader(entry)
	// The state can't decide this alone, since a voter that has just failed is
	// still marked as up.
	if m := f.retiredBy(kind, body); m != nil && !hasQuorumWithout(m.ID) {
		return f.encodeResult(command.Reject(450, "4.3.2",
			"without %s, too few voters are responding to form a quorum; start the other members and try again", m.Name))
	}

	b := &f.Settings().Boundary
	// A kind with the KindSkippable bit is safe even without a handler, since
	// members skip it instead of halting.
	known := handlers[kind] != nil || kind&command.KindSkippable != 0
	// The cluster's format must be at least the one that introduced this kind.
	// Kinds from format 1 aren't in the map, so they always pass.
	if err == nil && known && b.UsesFormat(formatByKind[kind]) {
		return nil
	}
	res := command.Reject(451, "4.3.0",
		"entries of kind %d are not allowed yet; upgrade all members, then run \"mailraft boundary finish-upgrade\"", kind)
	return f.encodeResult(res)
}
