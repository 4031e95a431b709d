package console

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// overview is the first page of the console. It answers whether mail flows, and shows what to do if it does not.
// The member has judged that in its status. This file adds the pictures, the events and the table of members.
type overview struct {
	moment
	SiteAnswers []answer // only a site behind Postfix has them
	Answers     []answer
	Sites       []sitePanel
	Summary     string // the answers as text, for a chat during an outage
	Steps       []step // instead of the pictures, while a new boundary has no mail to show
	Flow        flowPicture
	Events      []eventLine
	Charts      []chart
	Faults      []eventLine // the events that the charts mark with a line
	Members     []memberGroup
	Voters      voters
	Nets        []netPicture  // the Safety Net, which keeps delivered mail so that it can be sent again, by database
	Requests    []requestLine // open resubmit requests
}

// overviewPage is the name of the overview in the navigation.
const overviewPage = "overview"

// answer is the answer to one of the questions of the status, such as: is mail accepted?
type answer struct {
	api.NamedAnswer
	Since *timeText
}

// How long the parts of the overview are used again. The status is read each second.
const (
	eventsAge   = 2 * time.Second
	ratesAge    = 10 * time.Second
	coverageAge = 10 * time.Second
)

func (r *pageRequest) loadOverview() (view, error) {
	st := r.Status
	o := overview{moment: r.moment, Flow: drawFlow(st), Voters: countVoters(st)}
	v := view{
		Page:     overviewPage,
		Title:    st.Headline.Text,
		Template: "overview",
		Regions:  []string{"headline", "seen", "answers", "servers", "members", "tolerance"},
		Data:     &o,
	}

	o.SiteAnswers = describeAnswers(r.moment, st.Answers.ListForSite())
	o.Answers = describeAnswers(r.moment, st.Answers.ListForMail())
	o.Summary = summarize(r.moment, slices.Concat(o.SiteAnswers, o.Answers))
	if r.members.isHelpdesk() {
		v.Regions = []string{"headline", "seen", "answers"}
		return v, nil
	}

	o.Sites = describeSites(r.moment)
	coverage, err := r.recentCoverage()
	if err != nil {
		return v, err
	}
	o.Members = groupMembers(r.moment, dailyBytes(r.moment, coverage.Items))

	seenMail, err := r.hasSeenMail(coverage)
	if err != nil {
		return v, err
	}
	o.Steps = findSteps(st, seenMail)
	if o.Steps != nil {
		v.Regions = append(v.Regions, "steps")
		return v, nil
	}

	if err := r.addHistory(&o); err != nil {
		return v, err
	}
	for i := range coverage.Items {
		o.Nets = append(o.Nets, drawNet(r.moment, &coverage.Items[i]))
	}
	o.Nets = limitNets(o.Nets)
	o.Requests = describeRequests(r.moment, st.Requests.Items)

	v.Regions = append(v.Regions, "running", "stale", "flow", "events", "charts")
	if o.Nets != nil {
		v.Regions = append(v.Regions, "net")
	}
	return v, nil
}

func describeAnswers(m moment, answers []api.NamedAnswer) (list []answer) {
	for _, a := range answers {
		list = append(list, answer{NamedAnswer: a, Since: m.Age(a.Since)})
	}
	return list
}

// addHistory adds the events and the rates of the last hour.
func (r *pageRequest) addHistory(o *overview) error {
	events, err := r.events.read(r, eventsAge, "/v1/events", url.Values{"limit": {"30"}})
	if err != nil {
		return err
	}
	rates, err := r.rates.read(r, ratesAge, "/v1/rates", url.Values{"minutes": {"60"}})
	for _, e := range events.Items {
		o.Events = append(o.Events, describeEvent(o.moment, &e))
	}
	o.Faults = findFaults(o.moment, events.Items, rates.Start)
	o.Charts = drawCharts(o.moment, rates, o.Faults)
	return err
}

// recentCoverage returns which deliveries the Safety Net holds for each database, and which of them each copy may lack.
func (r *pageRequest) recentCoverage() (api.CoverageList, error) {
	return r.coverage.read(r, coverageAge, "/v1/safetynet", nil)
}

// ignoreForbidden returns nil if the certificate does not allow a request, such as a certificate for monitoring.
// The page then lacks only this part.
func ignoreForbidden(err error) error {
	if errorStatus(err) == http.StatusForbidden {
		return nil
	}
	return err
}

// summarize returns the answers as text.
func summarize(m moment, answers []answer) string {
	now := m.Now.Std().Format("2006-01-02 15:04")
	lines := []string{fmt.Sprintf("%s, %s UTC: %s", m.Status.Boundary.Name, now, m.Status.Headline.Text)}
	for _, a := range answers {
		lines = append(lines, fmt.Sprintf("%s %s. %s", a.Question, a.Short, a.Text))
	}
	return strings.Join(lines, "\n")
}

// memberGroup is a part of the table of members: a shard, or the witness.
type memberGroup struct {
	Title, Text string // empty if all members store all mail
	Lines       []memberLine
}

// groupMembers draws the shape of the boundary. daily is the size of the mail of one day.
func groupMembers(m moment, daily int64) (groups []memberGroup) {
	shards := m.Status.Shards()
	for _, s := range shards {
		g := memberGroup{Lines: describeMembers(m, s.Members, daily/int64(len(shards)))}
		if len(shards) > 1 {
			g.Title = fmt.Sprint("Shard ", s.Number)
			g.Text = fmt.Sprintf("%d of %d up. These members store this shard's mail.", len(s.Running), len(s.Members))
		}
		groups = append(groups, g)
	}

	for _, w := range m.Status.Members { // there are two while one of them replaces the other
		if w.Witness && w.State != api.MemberRetired {
			groups = append(groups, memberGroup{
				Title: "Witness",
				Text:  "Votes, and stores only mail that arrives while a member is unavailable.",
				Lines: describeMembers(m, []*api.MemberInfo{&w}, daily),
			})
		}
	}
	return groups
}

// memberLine is a row in the table of members.
type memberLine struct {
	api.MemberInfo
	Mark, Word string    // its state, as a symbol (see marks) and as text
	For        *timeText // how long it has been in this state
	Up         bool
	IsLeader   bool
	CanDrain   bool
	Stored     string // how much of the mail it has
	Days       int    // for which the free space is enough, at most daysMax; 0 if it is not known
}

// daysMax is the number of days that the template shows as "99+".
const daysMax = 99

// DiskUsed returns the part of the disk that is in use.
func (l memberLine) DiskUsed() float64 { return 1 - float64(l.DiskFree)/float64(max(l.DiskTotal, 1)) }

func describeMembers(m moment, members []*api.MemberInfo, daily int64) (list []memberLine) {
	for _, x := range members {
		line := memberLine{
			MemberInfo: *x,
			For:        m.Age(x.Since),
			Up:         x.State != api.MemberDown,
			IsLeader:   x.Role == api.RoleLeader,
			CanDrain:   x.State == api.MemberUp,
			Stored:     describeStored(m, x),
		}

		switch {
		case x.State == api.MemberDown && x.UnreachableFor != 0:
			line.Mark, line.Word = markNo, "Unreachable"
		case x.State == api.MemberDown:
			line.Mark, line.Word = markNo, "Down"
		case x.State == api.MemberUp:
			line.Mark, line.Word = markOK, "Up"
		case x.State == api.MemberDraining:
			line.Mark, line.Word = markWarn, "Draining"
		default:
			line.Mark, line.Word = markWarn, "Drained"
		}

		if daily > 0 {
			line.Days = int(min(x.DiskFree/daily, daysMax))
		}
		list = append(list, line)
	}
	return list
}

// describeStored describes how much of the mail of its shard a member stores. Refill is its progress in fetching missing content.
func describeStored(m moment, x *api.MemberInfo) string {
	switch {
	case x.Witness:
		return "only mail from outages"
	case x.State == api.MemberDown && x.Contact != 0:
		return "nothing newer than " + m.At(x.Contact).Text
	case x.Refill == nil:
		return "unknown"
	case x.Refill.Counting:
		return "counting missing mail"
	case x.Refill.Missing > 0 && x.Refill.RemainingTime > 0:
		return fmt.Sprintf("all but %s, %s left", formatCount(int(x.Refill.Missing)), formatSpan(x.Refill.RemainingTime.Std()))
	case x.Refill.Missing > 0:
		return "all but " + formatCount(int(x.Refill.Missing))
	}
	return "all"
}

// dailyBytes returns the size of the mail that was delivered in the last day. Content for several recipients
// counts several times, so the result is rather too high.
func dailyBytes(m moment, coverage []api.Coverage) (sum int64) {
	for _, c := range coverage {
		for _, h := range c.Hours {
			if m.Now.Sub(h.Hour) < 24*time.Hour {
				sum += h.Bytes
			}
		}
	}
	return sum
}

// voters shows how many members may fail.
type voters struct {
	Pips          []string // a dot for each voter, as a class of the style sheet: on, off, or free if it has yet to join
	Up, All, Need int
	May           string // the conclusion, such as "1 may fail"
}

func countVoters(st *api.Status) voters {
	b := &st.Boundary
	v := voters{Up: b.VotersUp, All: b.Voters}
	if !b.Opened { // a new boundary accepts no mail until enough members have joined, usually three
		v.All = max(3, b.Voters)
	}
	v.Need = v.All/2 + 1

	for i := range v.All {
		switch {
		case i < b.VotersUp:
			v.Pips = append(v.Pips, "on")
		case i < b.Voters:
			v.Pips = append(v.Pips, "off")
		default:
			v.Pips = append(v.Pips, "free")
		}
	}

	switch {
	case !b.Opened:
		v.May = fmt.Sprintf("%d more to join", v.All-b.Voters)
	case b.VotersUp < v.Need:
		v.May = "no quorum"
	case b.Tolerance == 0:
		v.May = "none can fail"
	default:
		v.May = fmt.Sprintf("%d can fail", b.Tolerance)
	}
	return v
}

// eventLine is an event of the boundary as the list shows it.
type eventLine struct {
	Mark, Icon   string // the icon is shown if there is no mark
	Text, Detail string
	Time         *timeText
}

// eventMarks are the marks of events that are not changes by administrators.
var eventMarks = map[api.BoundaryEventKind]string{
	api.EventMemberDown: markNo,
	api.EventCopyDown:   markNo,
	api.EventOutage:     markNo,
	api.EventMemberUp:   markOK,
	api.EventCopyUp:     markOK,
	api.EventTakeover:   markOK,
	api.EventActivate:   markAgain,
}

// objectIcons has the icons for changes by administrators, by the kind of the changed object.
var objectIcons = map[ops.Object]string{
	ops.Parameter: "parameter",
	ops.Database:  "database",
	ops.Copy:      "database",
	ops.Queue:     "queue",
	ops.Message:   "mail",
	ops.Mailbox:   "mail",
	ops.Domain:    "mail",
	ops.Group:     "mail",
	ops.Request:   "again",
}

func describeEvent(m moment, e *api.BoundaryEvent) eventLine {
	return eventLine{
		Mark:   eventMarks[e.Kind],
		Icon:   cmp.Or(objectIcons[e.Object], "clock"),
		Text:   e.Text,
		Detail: joinTexts(e.Reason, e.Detail, mail.Prefix("by ", e.By)),
		Time:   m.Minute(e.Time),
	}
}

// faultsMax limits the lines in the charts.
const faultsMax = 4

// findFaults returns the latest failures of members and copies since start. events has the newest event first.
func findFaults(m moment, events []api.BoundaryEvent, start mail.Time) (list []eventLine) {
	for _, e := range events {
		isFailure := e.Kind == api.EventMemberDown || e.Kind == api.EventCopyDown
		if isFailure && e.Time >= start && len(list) < faultsMax {
			list = append(list, describeEvent(m, &e))
		}
	}
	slices.Reverse(list) // in the order of time
	return list
}
