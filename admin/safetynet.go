package admin

import (
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// growthWindow is the period over which the Safety Net's growth rate is measured.
const growthWindow = time.Hour

// measureDisk sets each item's Disk field to the space that the database's
// Safety Net uses now, and is projected to use if mail keeps arriving at the
// current rate. It has to scan every message, because the running totals in
// fsm/coverage don't account for deliveries that share content.
func (c *call) measureDisk(items []api.Coverage) error {
	usages := map[string]*api.DiskUsage{} // by lowercase database name
	for i := range items {
		items[i].Disk = &api.DiskUsage{}
		usages[strings.ToLower(items[i].Database)] = items[i].Disk
	}

	for row := range c.v.HeldRows() {
		if c.ctx.Err() != nil {
			return c.ctx.Err()
		}
		size := ownContentSize(c.v, row)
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

	b, _ := c.v.Boundary()
	measured := min(max(c.now.Sub(b.Created), time.Minute), growthWindow) // a new cluster may not have a full window yet
	for _, usage := range usages {
		usage.HourBytes = int64(float64(usage.HourBytes) / measured.Hours())
		usage.Projected = int64(float64(usage.HourBytes) * c.v.Params().SafetyNetHoldTime.Hours())
	}
	return nil
}

// ownContentSize returns the number of bytes to charge to a message. A
// resubmission shares its content with its origin (the message it was created
// from), so it costs nothing while the origin exists.
func ownContentSize(v *tables.View, row *tables.HeldRow) int64 {
	if row.Request != 0 {
		if _, exists := v.Message(row.Origin); exists {
			return 0
		}
	}
	return row.Content.Size
}

// addDelivery adds r, which occupies size bytes, to usage.
func addDelivery(usage *api.DiskUsage, r tables.HeldRecipient, size int64, now mail.Time) {
	usage.Bytes += size
	if r.Done > now.Add(-growthWindow) {
		usage.HourBytes += size
	}
	if r.State == tables.Undelivered { // a resubmission that failed permanently
		usage.Undelivered++
	}
	if usage.Oldest == 0 || r.Done < usage.Oldest {
		usage.Oldest = r.Done
	}
	usage.Newest = max(usage.Newest, r.Done)
}
