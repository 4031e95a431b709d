package failover

import (
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// Health applies the command Health. Results from an earlier term are refused, because
// the present leader may have newer ones. Results for a copy that was removed, or moved
// to another address, are skipped.
func Health(t *tables.Tx, c command.Health) command.Answer {
	if c.Term != t.At.Term {
		return command.Refuse(450, "4.3.2", "outdated: checked in term %d, but the current term is %d", c.Term, t.At.Term)
	}
	n := 0
	for _, v := range c.Copies {
		d, ok := t.Database(v.Database)
		if !ok {
			continue
		}
		if x := d.Copy(v.Copy); x != nil && x.Addr == v.Addr {
			recordHealth(t, d, v)
			n++
		}
	}
	return command.Answer{Count: n}
}

// recordHealth stores the result for a copy. The history gets an event if the copy was
// not in this state before.
func recordHealth(t *tables.Tx, d tables.Database, v command.CopyHealth) {
	records := t.Health(d.Name)
	i, known := slices.BinarySearchFunc(records, v.Copy, func(r tables.CopyRecord, name string) int { return strings.Compare(r.Copy, name) })
	if !known {
		records = slices.Insert(records, i, tables.CopyRecord{Copy: v.Copy, Addr: v.Addr})
	}
	r := &records[i]
	if !known || r.Healthy != v.Healthy {
		e := tables.HistoryEvent{Kind: tables.HistoryUnhealthy, Copy: v.Copy, Text: v.Text}
		if v.Healthy {
			e.Kind = tables.HistoryHealthy
		}
		addHistory(t, d, e)
		r.Healthy, r.Since = v.Healthy, t.Now()
	}
	r.StoresNothing = v.StoresNothing
	r.NeedsTest = !v.Healthy && (r.NeedsTest || v.StoresNothing)
	if r.Text = tables.Short(v.Text); v.Healthy {
		r.Text, r.LastHealthy = "", t.Now()
	}
	if v.Healthy && feedsLiveCopies(d) {
		r.DataThrough = completeThrough(t, d)
		// An active copy that is down replicates nothing. So the other copies are
		// complete only up to the time when it was last healthy, however long ago that is.
		if a := slices.IndexFunc(records, func(r tables.CopyRecord) bool { return r.Copy == d.Active }); a >= 0 && records[a].LastHealthy != 0 {
			r.DataThrough = min(r.DataThrough, records[a].LastHealthy)
		}
	}
	t.PutHealth(d.Name, records)
}

// feedsLiveCopies reports whether the live copies of a database get the mail of the active copy.
// They share their mail with each other, and with the copy that the database began with. They do
// not get the mail of another server that stands in for them.
func feedsLiveCopies(d tables.Database) bool {
	isFirstActivation := d.Request == 0
	return isFirstActivation || d.ActiveCopy().Live
}

// dropOldHealth removes the records of copies that were removed or have another address
// now.
func dropOldHealth(t *tables.Tx, d tables.Database) {
	records := t.Health(d.Name)
	n := len(records)
	records = slices.DeleteFunc(records, func(r tables.CopyRecord) bool {
		c := d.Copy(r.Copy)
		return c == nil || c.Addr != r.Addr
	})
	if len(records) != n {
		t.PutHealth(d.Name, records)
	}
}
