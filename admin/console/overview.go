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
	"mailraft/internal/phrase"
)

// overview is the template data for the home page, which shows whether mail is
// flowing and what to do if it isn't. The member makes that assessment, and
// reports it in its status as a headline and a few answers. The console adds
// the charts, the event list and the member table.
type overview struct {
	snapshot
	SiteAnswers []answer // about mailbox access and failover; nil unless the mail servers report their health
	// Answers are about the flow of mail through the cluster.
	Answers []answer
	// Sites shows the health of each database's mail servers, if they report it.
	Sites    []sitePanel
	Summary  string      // plain-text version of the answers, to paste into a chat during an outage
	Steps    []setupStep // setup checklist; replaces the charts until a new cluster has seen mail
	Flow     flowDiagram
	Events   []eventLine
	Charts   []chart
	Faults   []eventLine // failures marked on the charts
	Members  []memberGroup
	Voters   quorumSummary
	Nets     []safetyNetPanel // for the busiest databases
	Requests []requestLine    // unfinished resubmit requests
}

// overviewPage is the overview's view.Page value.
const overviewPage = "overview"

// answer is the status's answer to one question, such as whether mail is being
// accepted.
type answer struct {
	api.NamedAnswer
	Since *timeText
}

// Cache lifetimes for the overview's other data. The status itself is refreshed
// every second.
const (
	eventsTTL   = 2 * time.Second
	ratesTTL    = 10 * time.Second
	coverageTTL = 10 * time.Second
)

// loadOverview loads the home page, which has three forms. Helpdesk users only
// see the headline and answers. Administrators also see the servers and
// members, along with either the setup checklist (for a new cluster) or the
// traffic and recent events.
//
// Each name in v.Regions is a template in templates/overview.html that updates
// live. "seen" says which member responded and when, "stale" warns that it has
// no leader, "tolerance" shows o.Voters, and "running" shows o.Requests.
func (r *pageRequest) loadOverview() (view, error) {
	st := r.Status
	o := overview{snapshot: r.snapshot, Flow: drawFlow(st), Voters: summarizeQuorum(st)}
	v := view{
		Page:     overviewPage,
		Title:    st.Headline.Text,
		Template: "overview",
		Regions:  []string{"headline", "seen", "answers", "servers", "members", "tolerance"},
		Data:     &o,
	}

	o.SiteAnswers = describeAnswers(r.snapshot, st.Answers.ListForSite())
	o.Answers = describeAnswers(r.snapshot, st.Answers.ListForMail())
	o.Summary = summarize(r.snapshot, slices.Concat(o.SiteAnswers, o.Answers))
	if r.members.isHelpdesk() {
		v.Regions = []string{"headline", "seen", "answers"}
		return v, nil
	}

	o.Sites = describeSites(r.snapshot)
	coverage, err := r.cachedCoverage()
	if err != nil {
		return v, err
	}
	o.Members = groupMembers(r.snapshot, dailyBytes(r.snapshot, coverage.Items))

	seenMail, err := r.hasSeenMail(coverage)
	if err != nil {
		return v, err
	}
	o.Steps = setupSteps(st, seenMail)
	// Steps is nil once setup is complete.
	if o.Steps != nil {
		v.Regions = append(v.Regions, "steps")
		return v, nil
	}

	if err := r.addHistory(&o); err != nil {
		return v, err
	}
	for i := range coverage.Items {
		o.Nets = append(o.Nets, drawSafetyNet(r.snapshot, &coverage.Items[i]))
	}
	o.Nets = busiestPanels(o.Nets)
	if o.Requests, err = r.describeOpenRequests(); err != nil {
		return v, err
	}

	v.Regions = append(v.Regions, "running", "stale", "flow", "events", "charts")
	if o.Nets != nil {
		v.Regions = append(v.Regions, "net")
	}
	return v, nil
}

func describeAnswers(snap snapshot, answers []api.NamedAnswer) (list []answer) {
	for _, a := range answers {
		list = append(list, answer{NamedAnswer: a, Since: snap.Age(a.Since)})
	}
	return list
}

// addHistory adds the recent events and the last hour's charts to o. If it
// returns an error, o is incomplete and shouldn't be shown. r.events and
// r.rates return an empty result if our certificate doesn't permit the request.
func (r *pageRequest) addHistory(o *overview) error {
	events, err := r.recentEvents()
	if err != nil {
		return err
	}
	rates, err := r.rates.read(r, ratesTTL, "/v1/rates", url.Values{"minutes": {"60"}})
	for _, e := range events.Items {
		o.Events = append(o.Events, describeEvent(o.snapshot, &e))
	}
	o.Faults = recentFailures(o.snapshot, events.Items, rates.Start)
	o.Charts = drawCharts(o.snapshot, rates, o.Faults)
	return err
}

// cachedCoverage returns a summary of the deliveries that the Safety Net holds
// for each database, and of those that each copy may be missing.
func (r *pageRequest) cachedCoverage() (api.CoverageList, error) {
	return r.coverage.read(r, coverageTTL, "/v1/safetynet", nil)
}

// ignoreForbidden returns nil if err is a 403 response, and err otherwise. This
// lets a restricted certificate, such as one for monitoring, load a page with
// just the forbidden part left out.
func ignoreForbidden(err error) error {
	if errorStatus(err) == http.StatusForbidden {
		return nil
	}
	return err
}

// summarize formats the headline and answers as plain text.
func summarize(snap snapshot, answers []answer) string {
	now := snap.Now.Std().Format("2006-01-02 15:04")
	lines := []string{fmt.Sprintf("%s, %s UTC: %s", snap.Status.Boundary.Name, now, snap.Status.Headline.Text)}
	for _, a := range answers {
		lines = append(lines, fmt.Sprintf("%s %s. %s", a.Question, a.Short, a.Text))
	}
	return strings.Join(lines, "\n")
}

// memberGroup is a section of the member table. It lists either a shard or a
// witness.
type memberGroup struct {
	Title, Text string // empty for a cluster's only shard
	Lines       []memberLine
}

// groupMembers builds the member table, with a group for each shard and
// witness. bytesPerDay is the whole cluster's mail volume. It's divided evenly
// among the shards, but applies in full to a witness, which may have to store
// mail for all of them during an outage.
func groupMembers(snap snapshot, bytesPerDay int64) (groups []memberGroup) {
	shards := snap.Status.Shards()
	for _, s := range shards {
		g := memberGroup{Lines: describeMembers(snap, s.Members, bytesPerDay/int64(len(shards)))}
		if len(shards) > 1 {
			g.Title = fmt.Sprint("Shard ", s.Number)
			g.Text = fmt.Sprintf("%d of %d up. These members store this shard's mail.", len(s.Running), len(s.Members))
		}
		groups = append(groups, g)
	}

	for _, w := range snap.Status.Members { // there can be two witnesses during a replacement
		if w.Witness && w.State != api.MemberRetired {
			groups = append(groups, memberGroup{
				Title: "Witness",
				Text:  "Votes, and stores only mail that arrives while a member is unavailable.",
				Lines: describeMembers(snap, []*api.MemberInfo{&w}, bytesPerDay),
			})
		}
	}
	return groups
}

// memberLine is a row in the member table.
type memberLine struct {
	api.MemberInfo
	Mark, Word string    // state, as a symbol (see marks) and as text
	For        *timeText // time spent in this state
	// Up is also true for a member that is draining or drained.
	Up       bool
	IsLeader bool
	CanDrain bool
	Stored   string // how much of the mail it holds; see describeStored
	Days     int    // days of mail that fit in the free space, up to maxDays; 0 if unknown
}

// maxDays caps memberLine.Days. The template shows this value as "99+".
const maxDays = 99

// DiskUsed returns the fraction of the disk that's in use.
func (l memberLine) DiskUsed() float64 { return 1 - float64(l.DiskFree)/float64(max(l.DiskTotal, 1)) }

// describeMembers builds the table rows for members, none of which may be
// retired. bytesPerDay is the volume of mail that each one has to store, or 0
// if unknown.
func describeMembers(snap snapshot, members []*api.MemberInfo, bytesPerDay int64) (list []memberLine) {
	for _, member := range members {
		line := memberLine{
			MemberInfo: *member,
			For:        snap.Age(member.Since),
			Up:         member.State != api.MemberDown,
			IsLeader:   member.Role == api.RoleLeader,
			CanDrain:   member.State == api.MemberUp,
			Stored:     describeStored(snap, member),
		}

		switch {
		case member.State == api.MemberDown && member.UnreachableFor != 0:
			line.Mark, line.Word = markNo, "Unreachable"
		case member.State == api.MemberDown:
			// The leader has marked it as down, but it isn't currently reported
			// as unreachable.
			line.Mark, line.Word = markNo, "Down"
		case member.State == api.MemberUp:
			line.Mark, line.Word = markOK, "Up"
		case member.State == api.MemberDraining:
			line.Mark, line.Word = markWarn, "Draining"
		default:
			line.Mark, line.Word = markWarn, "Drained"
		}

		if bytesPerDay > 0 {
			line.Days = int(min(member.DiskFree/bytesPerDay, maxDays))
		}
		list = append(list, line)
	}
	return list
}

// describeStored describes how much of its shard's mail a member holds. For a
// member that's down, we go by when it was last heard from. Otherwise we go by
// Refill, which is nil if it didn't respond to the status request.
func describeStored(snap snapshot, member *api.MemberInfo) string {
	switch {
	case member.Witness:
		return "only mail from outages"
	case member.State == api.MemberDown && member.LastContact != 0:
		return "nothing newer than " + snap.At(member.LastContact).Text
	case member.Refill == nil:
		return "unknown"
	case member.Refill.Counting:
		return "counting missing mail"
	case member.Refill.Missing > 0 && member.Refill.RemainingTime > 0:
		return fmt.Sprintf("all but %s, %s left", formatCount(int(member.Refill.Missing)), formatSpan(member.Refill.RemainingTime.Std()))
	case member.Refill.Missing > 0:
		return "all but " + formatCount(int(member.Refill.Missing))
	}
	return "all"
}

// dailyBytes returns the volume of mail delivered in the last 24 hours. It
// tends to overestimate, because a message is counted once per recipient.
func dailyBytes(snap snapshot, coverage []api.Coverage) (sum int64) {
	for _, c := range coverage {
		for _, h := range c.Hours {
			if snap.Now.Sub(h.Hour) < 24*time.Hour {
				sum += h.Bytes
			}
		}
	}
	return sum
}

// quorumSummary shows how many voting members are up, and how many more can fail.
type quorumSummary struct {
	Pips []string // CSS class of each voter's dot: "on" if up, "off" if down, or "free" if it has yet to join
	// The number of voters that are up, in total, and needed for a quorum.
	Up, All, Need int
	May           string // verdict, such as "1 can fail"
}

func summarizeQuorum(st *api.Status) quorumSummary {
	b := &st.Boundary
	v := quorumSummary{Up: b.VotersUp, All: b.Voters}
	if !b.Opened { // a new cluster doesn't accept mail until enough members join, usually three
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

// recentEvents returns the cluster's latest events, from a cache.
func (r *pageRequest) recentEvents() (api.List[api.BoundaryEvent], error) {
	return r.events.read(r, eventsTTL, "/v1/events", url.Values{"limit": {"30"}})
}

// eventLine is an entry in a list of cluster events.
type eventLine struct {
	Mark, Icon   string // Icon is used if Mark is empty
	Text, Detail string
	Time         *timeText
	Kind         api.BoundaryEventKind
}

// eventMarks maps kinds of events to marks. Administrative changes use
// objectIcons instead.
var eventMarks = map[api.BoundaryEventKind]string{
	api.EventMemberDown: markNo,
	api.EventCopyDown:   markNo,
	api.EventOutage:     markNo,
	api.EventMemberUp:   markOK,
	api.EventCopyUp:     markOK,
	api.EventTakeover:   markOK,
	api.EventActivate:   markAgain,
}

// objectIcons gives the icon for an administrative change to each kind of object.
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

func describeEvent(snap snapshot, e *api.BoundaryEvent) eventLine {
	return eventLine{
		Mark:   eventMarks[e.Kind],
		Icon:   cmp.Or(objectIcons[e.Object], "clock"),
		Text:   e.Text,
		Detail: joinTexts(e.Reason, e.Detail, phrase.Prefix("by ", e.By)),
		Time:   snap.Minute(e.Time),
		Kind:   e.Kind,
	}
}

const maxChartFailures = 4

// recentFailures returns the latest failures and outages since start,
// oldest first. events must be sorted newest first.
func recentFailures(snap snapshot, events []api.BoundaryEvent, start mail.Time) (list []eventLine) {
	for _, e := range events {
		isFailure := e.Kind == api.EventMemberDown || e.Kind == api.EventCopyDown || e.Kind == api.EventOutage
		if isFailure && e.Time >= start && len(list) < maxChartFailures {
			list = append(list, describeEvent(snap, &e))
		}
	}
	slices.Reverse(list)
	return list
}
