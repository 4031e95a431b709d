package safetynet

import (
	"slices"
	"time"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A database that is down or suspended may come back from a backup, and will
// then need the mail delivered before the outage. That mail is retained during
// the outage and for one hold time afterwards, because an empty server can look
// healthy long before the restore has finished.

// maxOutageRetention is how long outages can keep a delivery past its hold time.
const maxOutageRetention = 14 * params.Day

// TrackOutages records the start and end of database outages. It must run after
// each command that changes a suspension, an active copy or its health.
func TrackOutages(t *tables.Tx) {
	for _, d := range slices.Collect(t.Databases()) {
		health := t.HealthOf(d, d.Active)
		isDown := health.Since != 0 && !health.Healthy
		isOut := isDown || t.Settings().IsSuspended(mail.QueueDatabase.Key(d.Name))

		switch o := &d.Outage; {
		case isOut && o.Since == 0:
			// Retain from the start, since we can't know yet how long this will last.
			o.Since, o.HeldFrom = t.Now(), HeldSince(t.Tables, d.Name, t.Now())
		case !isOut && o.Since != 0:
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

// ExtendRetention applies an increase in the hold time to the databases that
// are still retaining mail after an outage.
func ExtendRetention(t *tables.Tx, increase time.Duration) {
	for _, d := range slices.Collect(t.Databases()) {
		if t.Now() < d.Outage.RetainUntil {
			d.Outage.RetainUntil = d.Outage.RetainUntil.Add(increase)
			t.PutDatabase(d)
		}
	}
}

// IsLongOutage reports whether the current outage has lasted an hour. The
// threshold shrinks in proportion for hold times of less than a day.
func IsLongOutage(o tables.Outage, p params.Params, now mail.Time) bool {
	return o.Since != 0 && now.Sub(o.Since) >= min(time.Hour, p.SafetyNetHoldTime/24)
}

// extendForOutage moves cutoff, the time before which deliveries normally
// expire, back by as much as an outage of the database retains.
func extendForOutage(t tables.Tables, database string, cutoff, now mail.Time) mail.Time {
	if d, _ := t.SharedDatabase(database); d.Outage.Retains(now) {
		return min(cutoff, max(d.Outage.HeldFrom, cutoff.Add(-maxOutageRetention)))
	}
	return cutoff
}
