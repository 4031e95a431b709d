package console

import (
	"net/url"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"
)

// databasesPage is the template data for the Databases page, which helps an
// administrator decide whether to fail over. It shows each copy's health and
// how much mail would be resubmitted if that copy were activated now (see
// api.Coverage).
type databasesPage struct {
	snapshot
	Databases []databaseLine
}

// databaseLine is a mailbox database with its copies and recent events.
type databaseLine struct {
	api.Database
	Since  *timeText // when the active copy was activated
	Copies []copyLine
	Events []eventLine
}

// copyLine is the table row for one database copy.
type copyLine struct {
	api.DatabaseCopy
	Exceptions string // not a warning, since they could all be disabled accounts
	Active     bool
	Mark, Word string    // health, as a symbol (see marks) and as text
	Warnings   []string  // replication problems
	Lane       *lane     // mail it may be missing; nil if active or unknown
	Begin      *timeText // start of the period it may be missing
	Link       string    // URL of the activation dialog
}

// maxDatabaseEvents is the number of recent events shown for each database.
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

func describeDatabase(m snapshot, d *api.Database, coverage []api.Coverage) databaseLine {
	line := databaseLine{Database: *d, Since: m.Minute(d.Since)}
	i := slices.IndexFunc(coverage, func(c api.Coverage) bool { return c.Database == d.Name })
	for _, c := range d.Copies {
		l := copyLine{
			DatabaseCopy: c,
			Active:       c.Name == d.Active,
			Link:         "/databases/" + url.PathEscape(d.Name) + "/activate?copy=" + url.QueryEscape(c.Name),
		}

		if r := c.Replication; r != nil && r.Stale {
			l.Warnings = append(l.Warnings, "Stale: "+r.Describe(m.Now))
		}
		if r := c.Replication; r != nil && r.Failures > 0 {
			l.Warnings = append(l.Warnings, "Incomplete: "+r.DescribeFailures()+r.DescribeLoss(m.Now))
		}
		if r := c.Replication; r != nil && r.Exceptions != nil {
			l.Exceptions = "Exceptions: " + api.DescribeExceptions(r.Exceptions)
		}
		if progress := c.Replication.DescribeSeeding(); progress != "" {
			l.Warnings = append(l.Warnings, "Seeding: "+progress)
		}
		if c.Unreplicated != nil {
			l.Warnings = append(l.Warnings, "Not replicated: "+api.DescribeUnreplicated(c.Unreplicated))
		}
		if l.Active && d.Quarantine != nil { // the active copy's users are missing this mail
			l.Warnings = append(l.Warnings, "Quarantine: "+api.DescribeQuarantine(d.Quarantine))
		}

		switch {
		case m.Stopped || c.Health == nil: // without a leader, the recorded health is stale
			l.Mark, l.Word = markNone, "Unknown"
		case c.IsDead():
			l.Mark, l.Word = markNo, "Down for "+m.Age(c.Health.Since).Text
		case len(l.Warnings) > 0:
			l.Mark, l.Word = markWarn, "Responding"
		default:
			l.Mark, l.Word = markOK, "Responding"
		}

		// For a passive copy, show the deliveries it may be missing.
		if i >= 0 && !l.Active {
			for _, missing := range coverage[i].Missing {
				if missing.Copy == c.Name {
					l.Lane = new(drawLane(m, &coverage[i], missing, d))
					l.Begin = m.Minute(missing.Start)
				}
			}
		}

		line.Copies = append(line.Copies, l)
	}
	return line
}
