package console

import (
	"net/http"
	"net/url"
	"slices"
	"time"

	"mailraft/admin/api"
)

type databasesPage struct {
	moment
	Databases []databaseLine
}

// databaseLine is a mailbox database with its copies.
type databaseLine struct {
	api.Database
	Since  *timeText
	Copies []copyLine
	Events []eventLine
}

// copyLine is a copy of a database, and the mail that it would get if it were activated now.
type copyLine struct {
	api.DatabaseCopy
	Active     bool
	Mark, Word string
	Warnings   []string // about its replication
	Lane       *lane
	Begin      *timeText
	Link       string
}

// historyShown is how many events of a database the page shows.
const historyShown = 3

func (c *Console) loadDatabases(r *http.Request, m moment) (view, error) {
	v := view{Page: "databases", Title: "Databases", Template: "databases", Regions: []string{"databases-list"}, Every: 2 * time.Second}
	coverage, err := c.recentCoverage(r.Context())
	if err != nil {
		return v, err
	}
	p := databasesPage{moment: m}
	for _, d := range m.Status.Databases {
		line := describeDatabase(m, &d, coverage.Items)
		path := "/v1/databases/" + url.PathEscape(d.Name) + "/history"
		history, err := read[api.List[api.DatabaseEvent]](r.Context(), c, replyTime, path, nil)
		if err != nil {
			return v, err
		}
		latest := history.Items[max(len(history.Items)-historyShown, 0):]
		for _, e := range slices.Backward(latest) {
			line.Events = append(line.Events, describeDatabaseEvent(m, &e))
		}
		p.Databases = append(p.Databases, line)
	}
	v.Data = &p
	return v, nil
}

func describeDatabase(m moment, d *api.Database, coverage []api.Coverage) databaseLine {
	line := databaseLine{Database: *d, Since: m.Minute(d.Since)}
	i := slices.IndexFunc(coverage, func(c api.Coverage) bool { return c.Database == d.Name })
	for _, x := range d.Copies {
		l := copyLine{DatabaseCopy: x, Active: x.Name == d.Active, Mark: "ok", Word: "Answers",
			Link: "/databases/" + url.PathEscape(d.Name) + "/activate?" + url.Values{"copy": {x.Name}}.Encode()}
		switch {
		case m.Stopped || x.Health == nil:
			l.Mark, l.Word = "none", "Not known"
		case !x.Health.Healthy:
			l.Mark, l.Word = "no", "Down for "+m.Age(x.Health.Since).Text
		}
		if r := x.Replication; r != nil && r.Stale {
			l.Warnings = append(l.Warnings, "Stale: "+r.Describe(m.Now))
		}
		if r := x.Replication; r != nil && r.Failures > 0 {
			l.Warnings = append(l.Warnings, "Incomplete: "+r.DescribeFailures())
		}
		if l.Mark == "ok" && len(l.Warnings) > 0 {
			l.Mark = "warn"
		}
		if i >= 0 && !l.Active {
			for _, missing := range coverage[i].Missing {
				if missing.Copy == x.Name {
					drawn := drawLane(m, &coverage[i], missing, d)
					l.Lane, l.Begin = &drawn, m.Minute(missing.Start)
				}
			}
		}
		line.Copies = append(line.Copies, l)
	}
	return line
}

var databaseEventWords = map[string]string{
	"add": "was added", "set": "was changed", "remove": "was removed", "activate": "was activated", "failover": "was activated automatically", "unhealthy": "has failed", "healthy": "is healthy", "copy-add": "was added", "copy-set": "was changed", "copy-remove": "was removed",
	"report": "has reported its replication", "suspend-activation": "is not activated automatically any more", "resume-activation": "can be activated automatically again",
}

func describeDatabaseEvent(m moment, e *api.DatabaseEvent) eventLine {
	line := eventLine{Mark: map[string]string{"activate": "again", "failover": "again", "unhealthy": "no", "healthy": "ok"}[e.Event], Icon: "clock", Time: m.Minute(e.Time)}
	words := databaseEventWords[e.Event]
	switch {
	case e.Copy != "" && words != "":
		line.Text = "Copy " + e.Copy + " " + words
	case words != "":
		line.Text = "The database " + words
	default:
		line.Text = joinTexts(e.Event, prefix("copy ", e.Copy))
	}
	if e.Request != "" {
		line.Text += "; request " + e.Request + " sends the missing mail again"
	}
	line.Detail = joinTexts(e.Reason, e.Text, prefix("by ", e.By))
	return line
}
