package failover

import (
	"cmp"

	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// While a mail disk is unmounted, Dovecot writes deliveries to the directory
// underneath the mount point, and remounting the disk hides them. If there's a
// failover in the meantime, it resubmits that mail. This file resubmits it when
// the disk comes back and there hasn't been a failover.
//
// A disk also counts as missing if most of its mailboxes vanish, for example
// because an empty disk was mounted in its place.

// trackDisk follows the mail disks of the server that holds d's active copy,
// given that server's previous record and its new report. It returns the new
// value for ServerRecord.DiskMissingSince: the last time the disk was known to
// be present if it's missing now, and zero otherwise.
//
// When a disk comes back or the server has rebooted, trackDisk creates a
// resubmit request for the deliveries that may be hidden.
func trackDisk(t *tables.Tx, d tables.Database, last tables.ServerRecord, report tables.ServerReport) mail.Time {
	isMissing := report.Has(tables.FindingDiskMissing)

	// During boot, Dovecot can start before the disk is mounted. The first
	// report may come too late to show that, so treat every boot as if the disk
	// had been missing. Only servers with a separate mail disk report a BootID.
	hasBooted := last.Report.BootID != "" && report.BootID != last.Report.BootID

	since := last.DiskMissingSince
	// The disk may have gone missing before this copy was activated.
	wasMissing := last.Report.Has(tables.FindingDiskMissing)
	if isMissing || wasMissing || hasBooted {
		// Unless the disk was already missing, it was last seen at the previous
		// report. If there wasn't one, start from now.
		since = cmp.Or(since, last.ReportedAt, t.Now())
		// If mailboxes vanished, the report may say that they were last intact
		// at an earlier time.
		since = min(since, cmp.Or(t.Settings().Boundary.ClockStep.Rewind(report.LostSince), since))
	}
	if isMissing || since == 0 {
		return since
	}

	// The disk is back. Resubmit the mail delivered since it was last seen,
	// plus the slack. There's no need to go back past d.ActivatedAt. Earlier
	// mail went to another copy, and is covered by the activation's own
	// resubmit request.
	start := max(since.Add(-safetynet.Slack(t.Params(), *d.ActiveCopy())), d.ActivatedAt)
	// After a plain boot this is only a precaution, so don't report a gap just
	// because the server was off for longer than the hold time.
	if !wasMissing {
		start = max(start, safetynet.HeldSince(t.Tables, d.Name, t.Now()))
	}
	safetynet.AddDatabaseRequest(t, tables.Request{
		Database:  d.Name,
		IsRemount: true,
		Copied:    tables.Copied{Before: since},
		Start:     start,
		// End is exclusive, so add 1 to include deliveries made at this instant.
		End:    t.Now() + 1,
		By:     activeManager,
		Reason: "the mail disk of copy " + d.Active + " was remounted",
	})
	return 0
}
