package fsm

import (
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
)

// recordRollback applies Rollback. If a majority of the members was rolled back to older disks, for example
// to snapshots of virtual machines, the mail since then may be missing. The state keeps this interval as a
// warning until an operator confirms it.
//
// Several members report the same rollback. c.From is the time of the newest of the old disks. If that is before
// the end of the recorded interval, the report is about the recorded rollback, and is ignored.
func recordRollback(t *tables.Tx, c command.Rollback) command.Answer {
	if c.Member != 0 {
		return failover.RecordRevert(t, c)
	}

	b, _ := t.Boundary()
	was := b.Rollback
	isReport := c.From != 0 // otherwise the command is the confirmation
	switch {
	case isReport && was != nil && c.From < was.Until:
		return command.Answer{}
	case isReport:
		b.Rollback = &tables.Rollback{From: c.From, Until: t.Now()}
	case was == nil || was.Confirmed != 0: // there is nothing to confirm
		return command.Answer{}
	default:
		b.Rollback.Confirmed = t.Now()
		b.Rollback.By, b.Rollback.Reason = c.By, c.Reason
	}
	t.PutBoundary(b)
	return command.Changed
}
