package activemanager

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/pressure"
)

// Every member suddenly claims that a copy has been failing for a day. That
// must not trigger an immediate failover.
func TestReportedDurationIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, copies("b")...)
		b.lead(t)
		sleep(10 * time.Minute)
		b.mu.Lock()
		for _, id := range b.voters {
			b.views[id]["a"] = &copyView{false, b.start.Add(-24 * time.Hour)}
		}
		b.mu.Unlock()
		sleep(failoverAfter - 10*time.Second)
		b.checkActivations("")
		sleep(20 * time.Second)
		b.checkActivations("10m30s a>b")
	})
}

func TestHighestReportedPressure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t)
		for _, id := range b.voters {
			b.silent[id] = true
		}
		b.lead(t)
		queue := pressure.Meter{Name: "queue", Medium: 10, High: 20}
		check := func(name string, wantLevel pressure.Level, wantReason string) {
			t.Helper()
			members := b.manager.Pressures()
			for i, m := range members {
				members[i].Name = fmt.Sprintf("m%d", m.ID)
			}
			level, reason := pressure.Highest(members)
			if level != wantLevel || reason != wantReason {
				t.Errorf("%s: got %s (%q), want %s (%q)", name, level, reason, wantLevel, wantReason)
			}
		}
		b.manager.RecordReport(8, nil, pressure.Of(queue.Update(12)))
		b.manager.RecordReport(9, nil, pressure.Of(queue.Update(30)))
		b.manager.RecordReport(7, nil, pressure.Of(queue.Update(31)))
		check("three members", pressure.High, "m7: queue: 31, high threshold is 20")
		sleep(20 * time.Second)
		b.manager.RecordReport(8, nil, pressure.Of(queue.Update(12)))
		sleep(20 * time.Second)
		check("two reports are too old", pressure.Medium, "m8: queue: 12, medium threshold is 10")
		sleep(20 * time.Second)
		check("all reports are too old", pressure.Normal, "")
	})
}
