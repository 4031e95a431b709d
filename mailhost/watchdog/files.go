package watchdog

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	"mailraft/admin/api"
)

const (
	differingFilesFile = "differing-files.json"

	// fileGraceIntervals is how long files may differ before we report it, as a
	// multiple of Watchdog.Interval. It gives the admin or a cron job time to
	// update the second server.
	fileGraceIntervals = 60
)

// fileComparisonCheck reports configuration files, such as lookup tables and keys, that
// have differed between the two servers for fileGraceIntervals (an hour by
// default).
//
// Its findings are only warnings. Unlike comparisonCheck, which compares the
// servers' settings, it must not set the report's MatchesPeer or Comparison
// fields. Those control whether users are moved automatically when a server
// shuts down (handover) or comes back (failback).
type fileComparisonCheck struct {
	*Watchdog

	comparedAt     time.Time
	differingPaths []string             // paths that differed in the last successful comparison
	differingSince map[string]time.Time // when each path first differed; further edits don't reset this
	// failure is the error from the last comparison, or nil. If it's set,
	// failedSince is when the comparisons started failing.
	failure     error
	failedSince time.Time
}

// run returns a finding if any files have differed for the whole grace period,
// or if we've been unable to compare them for that long.
func (c *fileComparisonCheck) run(ctx context.Context, info runInfo) []api.Finding {
	if info.previousRuns == 0 {
		c.loadState(differingFilesFile, &c.differingSince)
	}
	// Comparing is expensive, so normally reuse the last result for
	// recheckIntervals (5 minutes by default). isDue cuts that short after a
	// reload, or to confirm a failure. While there's a finding, compare on
	// every run so that it clears promptly.
	if info.hadFindings || c.isDue(info, c.comparedAt, recheckIntervals, c.failure) {
		c.compare(ctx)
	}

	grace := fileGraceIntervals * c.Interval
	if c.failure != nil && time.Since(c.failedSince) >= grace {
		return newFinding(api.FindingFileCompareFailed, "%s", firstLine(c.failure))
	}

	var overdue []string
	for _, path := range c.differingPaths {
		if time.Since(c.differingSince[path]) >= grace {
			overdue = append(overdue, path)
		}
	}
	if len(overdue) == 0 {
		return nil
	}
	if more := len(overdue) - api.MaxDifferences; more > 0 {
		overdue = append(overdue[:api.MaxDifferences], fmt.Sprintf("and %d more", more))
	}
	return newFinding(api.FindingFilesDiffer, "%s", strings.Join(overdue, ", "))
}

// compare refreshes the list of differing files. It saves the time at which
// each one first differed, so that a restart doesn't reset the grace period.
func (c *fileComparisonCheck) compare(ctx context.Context) {
	paths, err := c.CompareFiles(ctx)
	c.comparedAt = time.Now()
	// If the previous comparison succeeded, any run of failures starts now.
	if c.failure == nil {
		c.failedSince = c.comparedAt
	}
	if c.failure = err; err != nil {
		return
	}

	since := map[string]time.Time{}
	for _, path := range paths {
		since[path] = cmp.Or(c.differingSince[path], c.comparedAt)
	}
	if !maps.Equal(since, c.differingSince) {
		c.saveState(ctx, differingFilesFile, since)
	}
	c.differingPaths, c.differingSince = paths, since
}
