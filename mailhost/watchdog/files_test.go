package watchdog

import (
	"context"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/api"
)

func TestFileDifferencesAreReportedAfterAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var paths []string
		var failure error
		matching := api.ServerReport{MatchesPeer: true}
		w := &Watchdog{Interval: time.Minute, StateDir: t.TempDir(), nextReport: matching}
		w.CompareFiles = func(context.Context) ([]string, error) { return paths, failure }

		c, next := &fileComparisonCheck{Watchdog: w}, runInfo{}
		after := func(minutes int) (found []api.Finding) {
			for range minutes {
				time.Sleep(time.Minute)
				found = c.run(t.Context(), next)
				next = runInfo{previousRuns: next.previousRuns + 1, hadFindings: len(found) > 0}
			}
			if !reflect.DeepEqual(w.nextReport, matching) {
				t.Errorf("the check changed the report to %+v", w.nextReport)
			}
			return found
		}

		paths = []string{"/a", "/b", "/c", "/d"}
		expect(t, "a new difference", after(59), "", "")
		c, next = &fileComparisonCheck{Watchdog: w}, runInfo{}
		expect(t, "an hour, across a restart", after(2), api.FindingFilesDiffer, "/a, /b, /c, and 1 more")

		paths = []string{"/e"}
		expect(t, "another file", after(1), "", "")
		paths = []string{"/a"}
		expect(t, "a fixed file differs again", after(59), "", "")
		paths = nil
		after(5)

		failure = errNoResponse
		expect(t, "a short outage", after(59), "", "")
		expect(t, "a long outage", after(10), api.FindingFileCompareFailed, "no response")
		failure = nil
		expect(t, "after the outage", after(1), "", "")
	})
}
