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

// fileCheck reports configuration files that have differed between the servers
// for fileGraceIntervals (an hour by default). Unlike comparisonCheck, it must
// not set the report's MatchesPeer or Comparison fields, which control handover
// and failback.
type fileCheck struct {
	*Watchdog

	compared    time.Time
	paths       []string             // paths that differed in the last successful comparison
	since       map[string]time.Time // when each path first differed; further edits don't reset this
	failure     error
	failedSince time.Time
}

func (c *fileCheck) run(ctx context.Context, t runInfo) []api.Finding {
	if t.number == 0 {
		c.load(differingFilesFile, &c.since)
	}
	if t.isSuspect || c.isDue(t, c.compared, retryIntervals, c.failure) {
		c.compare(ctx)
	}

	grace := fileGraceIntervals * c.Interval
	if c.failure != nil && time.Since(c.failedSince) >= grace {
		return newFinding(api.FindingFilesUncompared, "%s", firstLine(c.failure))
	}

	var overdue []string
	for _, path := range c.paths {
		if time.Since(c.since[path]) >= grace {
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
func (c *fileCheck) compare(ctx context.Context) {
	paths, err := c.CompareFiles(ctx)
	c.compared = time.Now()
	if c.failure == nil {
		c.failedSince = c.compared
	}
	if c.failure = err; err != nil {
		return
	}

	since := map[string]time.Time{}
	for _, path := range paths {
		since[path] = cmp.Or(c.since[path], c.compared)
	}
	if !maps.Equal(since, c.since) {
		c.save(ctx, differingFilesFile, since)
	}
	c.paths, c.since = paths, since
}
