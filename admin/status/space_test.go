package status

import (
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
)

func TestDeferralIsReportedWithoutStoredMail(t *testing.T) {
	const want = "mail from all senders except your users and listed networks is being deferred"
	for free, isDeferring := range map[int64]bool{1200 << 20: true, 1800 << 20: false} {
		b := admintest.New(t)
		disk := api.Resource{Name: api.ResourceDisk, Level: api.PressureMedium, Value: free, High: 1 << 30, Medium: 2 << 30}
		b.Member.Pressure.Level, b.Member.Pressure.Resources = api.PressureMedium, []api.Resource{disk}

		reasons := strings.Join(currentStatus(t, b).Reasons, "\n") + "\n"
		if strings.Contains(reasons, want+"\n") != isDeferring {
			t.Errorf("%d bytes free: got %q", free, reasons)
		}
	}
}
