package failover

import (
	"cmp"

	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// While its mail disk is missing, Dovecot stores deliveries below the mount point, where the disk hides them when it returns. A
// failover resubmits that mail. This file does so if the disk returns without a failover.

// trackDisk compares a report of the active server with its last one. It returns since when a disk is missing, or zero.
func trackDisk(t *tables.Tx, d tables.Database, last tables.ServerRecord, report tables.ServerReport) mail.Time {
	isMissing := report.Has(tables.FindingDiskMissing)

	// In a boot, Dovecot can start before the disk is mounted, and the first report may come too late to show that.
	hasBooted := last.Report.BootID != "" && report.BootID != last.Report.BootID

	since := last.DiskMissingSince
	if isMissing || hasBooted {
		since = cmp.Or(since, last.Reported, t.Now())
		since = min(since, cmp.Or(report.LostSince, since))
	}
	if isMissing || since == 0 {
		return since
	}

	// Deliveries before the activation went to another copy, and its request has repeated those that this copy lacked.
	start := max(since.Add(-safetynet.Slack(t.Params(), *d.ActiveCopy())), d.Since)
	safetynet.AddDatabaseRequest(t, tables.Request{
		Database: d.Name,
		Start:    start,
		End:      t.Now() + 1,
		By:       activeManager,
		Reason:   "the mail disk of copy " + d.Active + " was remounted",
	})
	return 0
}
