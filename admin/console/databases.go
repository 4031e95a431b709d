package console

import (
	"net/url"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"
)

// databasesPage helps an administrator to decide on a failover. The page shows the health of each copy, and how much
// delivered mail would be sent to it again if it were activated now. api.Coverage sums that mail up for each database.
type databasesPage struct {
	moment
	Databases []databaseLine
}

// databaseLine is a mailbox database with its copies.
type databaseLine struct {
	api.Database
	Since  *timeText // the active copy was activated at this time
	Copies []copyLine
	Events []eventLine
}

// copyLine is a copy of a database, and the mail that it would get if it were activated now.
type copyLine struct {
	api.DatabaseCopy
	Exceptions string // no warning, because they may all be disabled accounts
	Active     bool
	Mark, Word string    // its health, as a symbol (see marks) and as text
	Warnings   []string  // about its replication
	Lane       *lane     // the mail that it may lack; nil if it is active, or if that is not known
	Begin      *timeText // since when it may lack mail
	Link       string    // it opens the dialog that activates the copy
}

// historyShown is how many events of a database the page shows.
const historyShown = 3

func (r *pageRequest) loadDatabases() (view, error) {
	v := view{
		Page:     "databases",
		Title:    "Databases",
		Template: "databases",
		Regions:  []string{"databases-list"},
		Every:    2 * time.Second,
	}

	coverage, err := r.recentCoverage()
	if err != nil {
		return v, err
	}
	q := url.Values{"object": {string(ops.Database), string(ops.Copy)}, "limit": {"1000"}}
	events, err := read[api.List[api.BoundaryEvent]](r, searchTime, "/v1/events", q)

	p := databasesPage{moment: r.moment}
	for _, d := range r.Status.Databases {
		line := describeDatabase(r.moment, &d, coverage.Items)
		for _, e := range events.Items {
			if e.Database() == d.Name && len(line.Events) < historyShown {
				line.Events = append(line.Events, describeEvent(r.moment, &e))
			}
		}
		p.Databases = append(p.Databases, line)
	}

	v.Data = &p
	return v, err
}

func describeDatabase(m moment, d *api.Database, coverage []api.Coverage) databaseLine {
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
		if l.Active && d.Quarantine != nil { // its users miss that mail
			l.Warnings = append(l.Warnings, "Quarantine: "+api.DescribeQuarantine(d.Quarantine))
		}

		switch {
		case m.Stopped || c.Health == nil: // Stopped: there is no leader, so the known health is old
			l.Mark, l.Word = markNone, "Unknown"
		case c.IsDead():
			l.Mark, l.Word = markNo, "Down for "+m.Age(c.Health.Since).Text
		case len(l.Warnings) > 0:
			l.Mark, l.Word = markWarn, "Responding"
		default:
			l.Mark, l.Word = markOK, "Responding"
		}

		// For each passive copy, draw the deliveries that it may lack.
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
