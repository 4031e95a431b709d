package admin

import (
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// growthTime is the time over which the growth of the Safety Net is measured.
const growthTime = time.Hour

// measureDisk tells an administrator how much disk space the Safety Net needs now, and will need if mail keeps arriving
// at the present rate. measureDisk adds the result to the item of each database. It reads all messages, because the
// running sums of fsm/coverage do not know which deliveries share their content.
func (c *call) measureDisk(items []api.Coverage) error {
	usages := map[string]*api.DiskUsage{} // by the name of the database in lower case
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
			if !r.Held() { // this delivery is not in the Safety Net
				continue
			}
			if usage := usages[strings.ToLower(r.Database)]; usage != nil {
				addDelivery(usage, r, size, c.now)
			}
			size = 0 // the content counts only for the first delivery
		}
	}

	b, _ := c.v.Boundary()
	measured := min(max(c.now.Sub(b.Created), time.Minute), growthTime) // a new boundary has had less time to grow
	for _, usage := range usages {
		usage.HourBytes = int64(float64(usage.HourBytes) / measured.Hours())
		usage.Projected = int64(float64(usage.HourBytes) * c.v.Params().SafetyNetHoldTime.Hours())
	}
	return nil
}

// ownContentSize returns the disk space that a message needs. A resubmission is a message that sends an earlier
// one, its origin, again. It needs no space while the origin exists, because both have the same content.
func ownContentSize(v *tables.View, row *tables.HeldRow) int64 {
	if row.Request != 0 {
		if _, exists := v.Message(row.Origin); exists {
			return 0
		}
	}
	return row.Content.Size
}

func addDelivery(usage *api.DiskUsage, r tables.HeldRecipient, size int64, now mail.Time) {
	usage.Bytes += size
	if r.Done > now.Add(-growthTime) {
		usage.HourBytes += size
	}
	if r.State == tables.Undelivered { // a resubmission that has failed permanently
		usage.Undelivered++
	}
	if usage.Oldest == 0 || r.Done < usage.Oldest {
		usage.Oldest = r.Done
	}
	usage.Newest = max(usage.Newest, r.Done)
}
