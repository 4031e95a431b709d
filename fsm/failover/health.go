package failover

import (
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// Members probe the copies of each mailbox database, and the leader proposes what a majority has found.
// The result is replicated for two reasons: an automatic failover is only accepted from an unhealthy copy
// to a healthy one, and a live copy, which is replicated continuously, counts as complete up to the time
// when it was last healthy. That time is stored as DataThrough. A failover to the copy sends the mail again that was
// delivered after it, so DataThrough must never be too late.

// Health applies the command Health. Results from an earlier term are refused, because
// the present leader may have newer ones. Results for a copy that was removed, or moved
// to another address, are skipped.
func Health(t *tables.Tx, c command.Health) command.Answer {
	if c.Term != t.At.Term {
		return command.Refuse(450, "4.3.2", "stale health check from term %d; the current term is %d", c.Term, t.At.Term)
	}
	n := 0
	for _, result := range c.Copies {
		d, ok := t.Database(result.Database)
		if !ok {
			continue
		}
		if probed := d.Copy(result.Copy); probed != nil && probed.Addr == result.Addr {
			recordHealth(t, d, result)
			n++
		}
	}
	return command.Answer{Count: n}
}

// recordHealth stores the result for a copy. It adds an event if the copy was
// not in this state before.
func recordHealth(t *tables.Tx, d tables.Database, result command.CopyHealth) {
	records := t.Health(d.Name)
	i, known := slices.BinarySearchFunc(records, result.Copy, func(r tables.CopyRecord, name string) int {
		return strings.Compare(r.Copy, name)
	})
	if !known {
		records = slices.Insert(records, i, tables.CopyRecord{Copy: result.Copy, Addr: result.Addr})
	}
	r := &records[i]

	if !known || r.Healthy != result.Healthy {
		e := tables.BoundaryEvent{
			Kind:   tables.BoundaryCopyDown,
			Object: ops.Copy,
			Name:   d.Name + "/" + result.Copy,
			Reason: tables.Short(result.Text),
		}
		if result.Healthy {
			e.Kind = tables.BoundaryCopyUp
		}
		t.AddEvent(e)
		r.Healthy, r.Since = result.Healthy, t.Now()
	}

	// A copy that has failed to store a test message must pass such a test before it counts as healthy again.
	r.StoresNothing = result.StoresNothing
	r.NeedsTest = !result.Healthy && (r.NeedsTest || result.StoresNothing)
	r.Text = tables.Short(result.Text)
	if result.Healthy {
		r.Text = ""
		r.LastHealthy = t.Now()
	}

	if result.Healthy && feedsLiveCopies(d) {
		r.DataThrough = completeThrough(t, d) // now, unless the active copy itself still lacks mail
		// An active copy that is down replicates nothing. So the other copies are
		// complete only up to the time when it was last healthy, however long ago that is.
		active := slices.IndexFunc(records, func(r tables.CopyRecord) bool { return r.Copy == d.Active })
		if active >= 0 && records[active].LastHealthy != 0 {
			r.DataThrough = min(r.DataThrough, records[active].LastHealthy)
		}
	}

	t.PutHealth(d.Name, records)
}

// feedsLiveCopies reports whether the live copies of a database get the mail of the active copy. Live
// copies share their mail with each other, and with the copy that the database began with. They do not get
// the mail of any other copy that becomes active.
func feedsLiveCopies(d tables.Database) bool {
	isFirstActivation := d.Request == 0 // each later activation creates a request for the mail that the copy lacks
	return isFirstActivation || d.ActiveCopy().Live
}

// dropOldHealth removes the records of copies that were removed or have another address
// now.
func dropOldHealth(t *tables.Tx, d tables.Database) {
	records := slices.DeleteFunc(t.Health(d.Name), func(r tables.CopyRecord) bool {
		c := d.Copy(r.Copy)
		return c == nil || c.Addr != r.Addr
	})
	t.PutHealth(d.Name, records)
}
