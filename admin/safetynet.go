package admin

import (
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// growthWindow is the period over which we measure how fast the Safety Net is
// growing.
const growthWindow = time.Hour

// measureDisk sets the Disk field of each item, one per database, to the space
// that the database's Safety Net uses now, and is projected to use if mail
// keeps arriving at the current rate.
//
// It can't use the running totals in fsm/coverage, which count a message's
// content once per recipient. Instead it scans HeldRows, which yields every
// message, whether or not it's in the Safety Net.
func (c *call) measureDisk(items []api.Coverage) error {
	usages := map[string]*api.DiskUsage{} // by lowercase database name
	for i := range items {
		items[i].Disk = &api.DiskUsage{}
		usages[strings.ToLower(items[i].Database)] = items[i].Disk
	}

	for row := range c.view.HeldRows() {
		if c.ctx.Err() != nil {
			return c.ctx.Err()
		}
		size := ownContentSize(c.view, row)
		for _, r := range row.Recipients {
			if !r.InSafetyNet() {
				continue
			}
			if usage := usages[strings.ToLower(r.Database)]; usage != nil {
				addDelivery(usage, r, size, c.now)
			}
			size = 0 // charge shared content to the first delivery only
		}
	}

	// So far, HourBytes is the total for the measured period. Scale it to bytes
	// per hour, then extrapolate to a full hold time.
	b, _ := c.view.Boundary()
	measured := min(max(c.now.Sub(b.Created), time.Minute), growthWindow) // a new cluster may not have a full window yet
	for _, usage := range usages {
		usage.HourBytes = int64(float64(usage.HourBytes) / measured.Hours())
		usage.Projected = int64(float64(usage.HourBytes) * c.view.Params().SafetyNetHoldTime.Hours())
	}
	return nil
}

// ownContentSize returns the number of bytes to charge to the message in row. A
// resubmission (a message with a nonzero Request) shares its content with its
// origin, the message it was created from, so it costs nothing while the origin
// exists.
func ownContentSize(v *tables.View, row *tables.HeldRow) int64 {
	if row.Request != 0 {
		if _, exists := v.Message(row.Origin); exists {
			return 0
		}
	}
	return row.Content.Size
}

// addDelivery adds the delivery to recipient r, which occupies size bytes, to
// usage. r.Done is the time of the delivery.
func addDelivery(usage *api.DiskUsage, r tables.HeldRecipient, size int64, now mail.Time) {
	usage.Bytes += size
	if r.Done > now.Add(-growthWindow) {
		usage.HourBytes += size
	}
	if r.State == tables.ResubmitFailed { // a failed resubmission, kept so that later requests can find it
		usage.ResubmitFailed++
	}
	if usage.Oldest == 0 || r.Done < usage.Oldest {
		usage.Oldest = r.Done
	}
	usage.Newest = max(usage.Newest, r.Done)
}
