package fsm

import (
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
)

// recordRollback applies Rollback. If a majority of members are rolled back to
// older disks, such as VM snapshots, mail accepted since then may be missing.
// The state keeps that interval as a warning until an administrator confirms
// it.
//
// Several members will report the same rollback. c.From is the time of the
// newest of the old disks, so a report is a duplicate if that falls before the
// end of the recorded interval.
func recordRollback(t *tables.Tx, c command.Rollback) command.Result {
	if c.Member != 0 {
		return failover.RecordRevert(t, c)
	}

	b, _ := t.Boundary()
	was := b.Rollback
	isReport := c.From != 0 // otherwise it's a confirmation
	switch {
	case isReport && was != nil && c.From < was.Until:
		return command.Result{}
	case isReport:
		b.Rollback = &tables.Rollback{From: c.From, Until: t.Now()}
	case was == nil || was.Confirmed != 0: // nothing to confirm
		return command.Result{}
	default:
		b.Rollback.Confirmed = t.Now()
		b.Rollback.By, b.Rollback.Reason = c.By, c.Reason
	}
	t.PutBoundary(b)
	return command.Changed
}
