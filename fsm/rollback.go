package fsm

import (
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
)

// recordRollback applies Rollback. If a majority of members are rolled back to
// older disks, such as VM snapshots, mail accepted since then may be missing.
// The command has three forms:
//
//   - A report of such a rollback. c.From is the time of the newest of the old
//     disks. The state keeps the interval from then until now as a warning.
//   - An administrator's confirmation of that warning, if c.From is zero. It
//     also clears Boundary.Unreturned. As a known limitation, it doesn't say
//     which losses the administrator has seen, so it covers all of them.
//   - A report that only c.Member's disk was reverted. That only affects the
//     mailbox database copies on its host, so package failover handles it.
//
// Several members will report the same rollback, so we ignore a report whose
// c.From is before the end of the interval already recorded.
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
	case was != nil && was.Confirmed == 0:
		b.Rollback.Confirmed = t.Now()
		b.Rollback.By, b.Rollback.Reason = c.By, c.Reason
	case b.Unreturned == nil: // nothing to confirm
		return command.Result{}
	}
	if !isReport {
		b.Unreturned = nil
	}
	t.PutBoundary(b)
	return command.ChangedOne
}
