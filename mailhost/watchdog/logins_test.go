package watchdog

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/api"
)

func TestOnlyALastingLoginQueueIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reportedAt []int
		var waiting int
		c := &loginCheck{countWaiting: func(context.Context) int { return waiting }}
		for _, count := range []int{3, 3, 3, 3, 900, 500, 100, 0, 900, 800, 700, 600, 500, 2} {
			waiting = count
			if hasKind(c.run(t.Context(), runInfo{}), api.FindingLoginsQueued) {
				reportedAt = append(reportedAt, count)
			}
			time.Sleep(reportInterval)
		}

		if want := []int{600, 500}; !slices.Equal(reportedAt, want) {
			t.Errorf("reported with %v clients waiting, want %v", reportedAt, want)
		}
	})
}
