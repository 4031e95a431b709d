package safetynet

import (
	"slices"
	"time"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A mailbox database that's down, suspended or wiped may be restored from a
// backup, and will then need the mail delivered before the outage. We retain
// that mail past its hold time during the outage. After a long outage we keep it
// for one more hold time, because an empty server can look healthy well before
// the restore has finished.

// maxOutageRetention limits how long outages can keep a delivery past its hold time.
const maxOutageRetention = 14 * params.Day

// TrackOutages records the start and end of database outages. It must run after
// every command that can suspend or resume a database's queue, change its
// active copy, change that copy's health or disks, or report wiped mailboxes.
func TrackOutages(t *tables.Tx) {
	for _, d := range slices.Collect(t.Databases()) {
		health := t.HealthOf(d, d.Active)
		// Since is zero if the copy's health hasn't been reported yet.
		isDown := health.Since != 0 && !health.Healthy
		isDiskMissing := t.ServerOf(d.Name, d.Active).DiskMissingSince != 0
		isUnavailable := isDown || isDiskMissing || d.WipedMailboxes > 0 || t.Settings().IsSuspended(mail.QueueDatabase.Key(d.Name))

		switch o := &d.Outage; {
		case isUnavailable && o.Since == 0:
			// An outage has begun. Start retaining immediately, since we don't
			// know how long it will last. HeldFrom records how far back the
			// Safety Net reaches now, including any mail still retained for an
			// earlier outage.
			o.Since, o.HeldFrom = t.Now(), HeldSince(t.Tables, d.Name, t.Now())
		case !isUnavailable && o.Since != 0:
			if IsLongOutage(*o, t.Params(), t.Now()) {
				o.RetainUntil = t.Now().Add(t.Params().SafetyNetHoldTime)
			}
			o.Since = 0
		default:
			continue
		}
		t.PutDatabase(d)
	}
}

// ExtendOutageRetention applies an increase in the hold time to the databases that
// are still retaining mail after an outage.
func ExtendOutageRetention(t *tables.Tx, increase time.Duration) {
	for _, d := range slices.Collect(t.Databases()) {
		if t.Now() < d.Outage.RetainUntil {
			d.Outage.RetainUntil = d.Outage.RetainUntil.Add(increase)
			t.PutDatabase(d)
		}
	}
}

// IsLongOutage reports whether an outage is in progress and has lasted at least
// an hour, or 1/24 of the hold time if that's shorter.
func IsLongOutage(o tables.Outage, p params.Params, now mail.Time) bool {
	return o.Since != 0 && now.Sub(o.Since) >= min(time.Hour, p.SafetyNetHoldTime/24)
}

// outageAdjustedCutoff returns the time before which a database's deliveries
// expire, given the normal cutoff. During an outage, and afterward until
// RetainUntil, it moves the cutoff back, by up to maxOutageRetention, to keep
// the mail delivered since HeldFrom.
func outageAdjustedCutoff(t tables.Tables, database string, cutoff, now mail.Time) mail.Time {
	if d, _ := t.SharedDatabase(database); d.Outage.Retains(now) {
		return min(cutoff, max(d.Outage.HeldFrom, cutoff.Add(-maxOutageRetention)))
	}
	return cutoff
}
