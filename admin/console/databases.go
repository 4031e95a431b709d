package console

import (
	"net/http"
	"net/url"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"
)

// databasesPage helps an administrator to decide on a failover. A mailbox database has copies on several servers,
// and only its active copy gets mail. The page shows the health of each copy, and how much delivered mail would
// be sent to it again if it were activated now.
// That mail comes from the Safety Net, which keeps delivered mail. api.Coverage sums it up for each database.
type databasesPage struct {
	moment
	Databases []databaseLine
}

// databaseLine is a mailbox database with its copies.
type databaseLine struct {
	api.Database
	Since  *timeText // the last activation
	Copies []copyLine
	Events []eventLine
}

// copyLine is a copy of a database, and the mail that it would get if it were activated now.
type copyLine struct {
	api.DatabaseCopy
	Active     bool
	Mark, Word string    // its health, as a symbol (see marks) and as text
	Warnings   []string  // about its replication
	Lane       *lane     // the mail that it may lack; nil if it is active, or if that is not known
	Begin      *timeText // since when it may lack mail
	Link       string    // to the dialog that activates it
}

// historyShown is how many events of a database the page shows.
const historyShown = 3

func (c *Console) loadDatabases(r *http.Request, m moment) (view, error) {
	v := view{
		Page:     "databases",
		Title:    "Databases",
		Template: "databases",
		Regions:  []string{"databases-list"},
		Every:    2 * time.Second,
	}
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
			l.Warnings = append(l.Warnings, "Incomplete: "+r.DescribeFailures())
		}
		switch {
		case m.Stopped || c.Health == nil: // Stopped: there is no leader, so the known health is old
			l.Mark, l.Word = markNone, "Not known"
		case c.IsDead():
			l.Mark, l.Word = markNo, "Down for "+m.Age(c.Health.Since).Text
		case len(l.Warnings) > 0:
			l.Mark, l.Word = markWarn, "Answers"
		default:
			l.Mark, l.Word = markOK, "Answers"
		}
		if i >= 0 && !l.Active {
			for _, missing := range coverage[i].Missing {
				if missing.Copy == c.Name {
					drawn := drawLane(m, &coverage[i], missing, d)
					l.Lane = &drawn
					l.Begin = m.Minute(missing.Start)
				}
			}
		}
		line.Copies = append(line.Copies, l)
	}
	return line
}

// databaseEvents has the mark and the predicate of the sentence for each event in the history of a database.
var databaseEvents = map[ops.Op]eventLine{
	ops.Add:               {Text: "was added"},
	ops.Set:               {Text: "was changed"},
	ops.Remove:            {Text: "was removed"},
	ops.CopyAdd:           {Text: "was added"},
	ops.CopySet:           {Text: "was changed"},
	ops.CopyRemove:        {Text: "was removed"},
	ops.Report:            {Text: "has reported its replication"},
	ops.SuspendActivation: {Text: "is not activated automatically any more"},
	ops.ResumeActivation:  {Text: "can be activated automatically again"},
	ops.Activate:          {Mark: markAgain, Text: "was activated"},
	api.HistoryFailover:   {Mark: markAgain, Text: "was activated automatically"},
	api.HistoryUnhealthy:  {Mark: markNo, Text: "has failed"},
	api.HistoryHealthy:    {Mark: markOK, Text: "is healthy"},
}

func describeDatabaseEvent(m moment, e *api.DatabaseEvent) eventLine {
	line, isKnown := databaseEvents[ops.Op(e.Event)]
	switch {
	case !isKnown: // the member may be newer than the console
		line.Text = joinTexts(e.Event, prefix("copy ", e.Copy))
	case e.Copy != "":
		line.Text = "Copy " + e.Copy + " " + line.Text
	default:
		line.Text = "The database " + line.Text
	}
	if e.Request != "" {
		line.Text += "; request " + e.Request + " sends the missing mail again"
	}
	line.Icon = "clock"
	line.Time = m.Minute(e.Time)
	line.Detail = joinTexts(e.Reason, e.Text, prefix("by ", e.By))
	return line
}
