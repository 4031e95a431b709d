package console

import (
	"net/url"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"
)

// databasesPage is the template data for the Databases page, which helps an
// administrator decide whether to fail over. It shows each copy's health, and
// how much mail would be resubmitted if the copy were activated now.
type databasesPage struct {
	snapshot
	Databases []databaseLine
}

// databaseLine is a mailbox database with its copies and latest events. Since
// and Copies hide the embedded fields with versions that are ready to display.
type databaseLine struct {
	api.Database
	Since  *timeText // when the active copy was activated
	Copies []copyLine
	Events []eventLine
}

type copyLine struct {
	api.DatabaseCopy
	Exceptions string // mailboxes that lag behind the rest; not a warning, as they may all be disabled accounts
	Active     bool
	Mark, Word string    // health, as a symbol (see marks) and as text
	Warnings   []string  // replication problems
	Lane       *lane     // bar showing the mail it may be missing; nil if active or unknown
	Begin      *timeText // start of the period it may be missing
	Link       string    // URL of the activation dialog
}

const maxDatabaseEvents = 3

func (r *pageRequest) loadDatabases() (view, error) {
	v := view{
		Page:     "databases",
		Title:    "Databases",
		Template: "databases",
		Regions:  []string{"databases-list"},
		Interval: 2 * time.Second,
	}

	coverage, err := r.cachedCoverage()
	if err != nil {
		return v, err
	}
	q := url.Values{"object": {string(ops.Database), string(ops.Copy)}, "limit": {"1000"}}
	// One query fetches the events of all databases, newest first. If it fails,
	// events is empty and err is returned at the end, so the caller shows the
	// error instead of the page.
	events, err := read[api.List[api.BoundaryEvent]](r, searchTimeout, "/v1/events", q)

	p := databasesPage{snapshot: r.snapshot}
	for _, d := range r.Status.Databases {
		line := describeDatabase(r.snapshot, &d, coverage.Items)
		for _, e := range events.Items {
			if e.Database() == d.Name && len(line.Events) < maxDatabaseEvents {
				line.Events = append(line.Events, describeEvent(r.snapshot, &e))
			}
		}
		p.Databases = append(p.Databases, line)
	}

	v.Data = &p
	return v, err
}

// describeDatabase builds the entry for d, except for its events. coverage has
// an element for each database.
func describeDatabase(snap snapshot, d *api.Database, coverage []api.Coverage) databaseLine {
	line := databaseLine{Database: *d, Since: snap.Minute(d.Since)}
	coverageIndex := slices.IndexFunc(coverage, func(c api.Coverage) bool { return c.Database == d.Name })
	for _, c := range d.Copies {
		row := copyLine{
			DatabaseCopy: c,
			Active:       c.Name == d.Active,
			Link:         "/databases/" + url.PathEscape(d.Name) + "/activate?copy=" + url.QueryEscape(c.Name),
		}

		if r := c.Replication; r != nil && r.Stale {
			row.Warnings = append(row.Warnings, "Stale: "+r.Describe(snap.Now))
		}
		if r := c.Replication; r != nil && r.Failures > 0 {
			row.Warnings = append(row.Warnings, "Incomplete: "+r.DescribeFailures()+r.DescribeFailoverLoss(snap.Now))
		}
		if r := c.Replication; r != nil && r.Exceptions != nil {
			row.Exceptions = "Exceptions: " + api.DescribeExceptions(r.Exceptions)
		}
		if progress := c.Replication.DescribeSeeding(); progress != "" {
			row.Warnings = append(row.Warnings, "Seeding: "+progress)
		}
		if c.Unreplicated != nil {
			row.Warnings = append(row.Warnings, "Not replicated: "+api.DescribeUnreplicated(c.Unreplicated))
		}
		if row.Active && d.Quarantine != nil { // mail that disappeared from the active copy and is set aside for review
			row.Warnings = append(row.Warnings, "Quarantine: "+api.DescribeQuarantine(d.Quarantine))
		}

		switch {
		case snap.Stopped || c.Health == nil: // Stopped means there's no leader, so the recorded health is stale
			row.Mark, row.Word = markNone, "Unknown"
		case c.IsDead():
			row.Mark, row.Word = markNo, "Down for "+snap.Age(c.Health.Since).Text
		case snap.Status.Member.CopyErrors[c.Addr] != "":
			row.Mark, row.Word = markWarn, "Not responding"
			row.Warnings = append(row.Warnings, snap.Status.Member.CopyErrors[c.Addr])
		case len(row.Warnings) > 0:
			row.Mark, row.Word = markWarn, "Responding"
		default:
			row.Mark, row.Word = markOK, "Responding"
		}

		if coverageIndex >= 0 && !row.Active {
			for _, missing := range coverage[coverageIndex].Missing {
				if missing.Copy == c.Name {
					row.Lane = new(drawLane(&coverage[coverageIndex], missing, d))
					row.Begin = snap.Minute(missing.Start)
				}
			}
		}

		line.Copies = append(line.Copies, row)
	}
	return line
}
