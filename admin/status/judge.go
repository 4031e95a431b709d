package status

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file turns the facts of a status into what an administrator needs during an outage: a headline,
// the answers to a few questions (is mail accepted, delivered, protected?), and commands that help.
// The judge... methods of the other files each add the problems of one subject. report then ranks them.

// problem is a fault of the boundary with its remedies.
type problem struct {
	critical   bool      // some mail is not accepted or delivered now, or may be lost
	text       string    // one line for Status.Reasons
	key        string    // names the problem for alerts, if text has parts that change while the problem lasts
	headline   string    // the fault and its effect on mail, in full sentences; if it is empty, text is used
	stopped    []string  // databases that get no mail because of the problem
	since      mail.Time // since when these databases get no mail
	remedies   []remedy  // the most likely remedy first
	lastResort []remedy  // remedies that may lose mail

	accepted, delivered, protected api.StatusAnswer // empty unless the problem changes the answer
	readable                       api.StatusAnswer // only ranks the problem; site.go gives this answer
}

// health returns the health of a boundary that has only this problem.
func (p *problem) health() int {
	if p.critical {
		return api.Critical
	}
	return api.Degraded
}

// remedy is a command that helps with a problem.
type remedy api.Action

// advise returns a remedy that can be run on any host. The words follow the command, and are quoted for a shell.
func advise(label, command string, words ...string) remedy {
	return remedy{Label: label, Command: mail.ShellCommand(command, words...)}
}

// on returns the remedy for one host.
func (r remedy) on(host string) remedy {
	r.Host = host
	return r
}

// withEffect returns the remedy with a sentence about what follows from it.
func (r remedy) withEffect(effect string) remedy {
	r.Effect = effect
	return r
}

// facts are parts of the state and of the reports that the status document does not contain.
type facts struct {
	params.Params
	reports     map[mail.MemberID]api.MemberReport // it lacks the members that have not replied
	day         dayCount                           // mail of the last 24 hours
	peers       []tables.Peer                      // clients of the API
	awaited     []string                           // members that a recovery has shut out, and that may still join again
	filling     map[mail.MemberID]bool             // these new members still fetch the delivered mail of their shard
	suspensions []tables.Suspension                // operators have suspended these queues
	waiting     map[string]int                     // it counts the active messages of each database
	notices     stuckNotices                       // that notice-next-hop has not accepted
	siteRecords map[string]siteRecords             // by database; it lacks those whose servers do not report
	largest     []tables.Stored                    // SMTP clients by the size of their mail; nil unless disk space is short
}

// judgement collects the problems of a boundary.
type judgement struct {
	facts
	*api.Status                // the status has the other facts, and gets the verdict
	self        api.MemberInfo // the member that replies; empty if the state does not have it yet
	shards      []api.Shard
	sites       []*site
	now         mail.Time
	problems    []problem
}

// judge sets the health of the boundary, the reasons for it, the headline, the answers and the remedies.
func judge(st *api.Status, f facts) {
	j := judgement{facts: f, Status: st, self: st.Self(), shards: st.Shards(), now: st.Now()}
	j.sites = j.describeSites()
	base := j.describeAnswers()

	switch {
	case st.Boundary.Opened:
		j.judgeQuorum()
		j.judgeAcceptance()
		j.limitToOwnView()
	case f.reports[st.Member.ID].SetBack: // it has put its damaged state aside
		text := st.Member.Name + " accepts and delivers no mail until it has the state again. Ask another member."
		notHere := api.StatusAnswer{Value: api.ValueNo, Short: "Not on " + st.Member.Name, Text: text}
		base = api.Answers{Accepted: notHere, Delivered: notHere, Protected: notHere}
		j.add(problem{critical: true, text: text, accepted: notHere, delivered: notHere, protected: notHere})
	default:
		base = j.judgeSetup()
	}

	j.judgeMembers()
	j.judgeReports()
	j.judgeSettings()
	j.judgeStates()
	if st.Member.Leader != 0 { // otherwise the rest of the state may be old, and cannot be changed
		j.judgeContacts()
		j.judgeClocks()
		j.judgeBoundary()
		j.judgeStranded()
		j.judgeShards()
		j.judgeSites()
		j.judgeMail()
	}

	j.answerForSites(&base)
	j.judgeReadiness(base.Failover)
	j.report(base)
}

// add adds a problem, unless it is known already.
func (j *judgement) add(p problem) {
	if !slices.ContainsFunc(j.problems, func(known problem) bool { return known.text == p.text }) {
		j.problems = append(j.problems, p)
	}
}

// warn adds a problem that changes no answer, and whose text stays the same while it lasts.
func (j *judgement) warn(text string, remedies ...remedy) {
	j.add(problem{text: text, remedies: remedies})
}

// warnAs adds a problem that changes no answer, and whose text has counts or ages. Alerts recognize the
// problem by its key.
func (j *judgement) warnAs(key, text string, remedies ...remedy) {
	j.add(problem{key: key, text: text, remedies: remedies})
}

// warnOf adds a problem that a member reports only as a text.
func (j *judgement) warnOf(member, text string, remedies ...remedy) {
	j.warnAs(member+": "+stablePart(text), member+": "+text, remedies...)
}

// stablePart returns a key for a problem that another component reports only as a text, such as an error
// of the operating system. The key ends before the first number, because counts and ages change.
func stablePart(text string) string {
	words := strings.Fields(text)
	isNumber := func(word string) bool { return word[0] >= '0' && word[0] <= '9' }
	if i := slices.IndexFunc(words, isNumber); i >= 0 {
		words = words[:i]
	}
	return strings.Join(words, " ")
}

// actionsMax limits the remedies in a status. Further remedies appear when the first problems are solved.
const actionsMax = 5

// report writes the results into the status, with the worst problem first. base has the answers that
// hold without any problem.
func (j *judgement) report(base api.Answers) {
	j.answerForStopped()
	slices.SortStableFunc(j.problems, func(a, b problem) int {
		return cmp.Or(b.health()-a.health(), b.severity()-a.severity())
	})
	st := j.Status

	st.Reasons = []string{}
	st.Problems = map[string]string{}
	st.Answers = base
	for _, p := range j.problems {
		st.Reasons = append(st.Reasons, p.text)
		st.Problems[cmp.Or(p.key, p.text)] = p.text
		worsen(&st.Answers.Accepted, p.accepted)
		worsen(&st.Answers.Delivered, p.delivered)
		worsen(&st.Answers.Protected, p.protected)
	}
	st.Actions = j.chooseActions()
	st.Warnings = j.findWarnings()
	st.Servers = j.listServers()
	explainFindings(st.Servers)

	if len(j.problems) == 0 {
		st.Health = api.HealthName(api.Healthy)
		st.Headline = api.Headline{Value: api.ValueOK, Text: j.describeFailovers() + describeHealthy(st)}
		return
	}

	worst := j.problems[0]
	st.Health = api.HealthName(worst.health())
	st.Headline.Value = severities[max(worst.severity(), slices.Index(severities, api.ValueWarn))]
	headline := j.describeFailovers() + cmp.Or(worst.headline, sentence(worst.text))
	st.Headline.Text = strings.Join(strings.Fields(headline), " ") // replies of servers may have several lines
}

// chooseActions returns the remedies in the order of their problems. If there are too many, the most likely
// remedies of each problem stay. At most one remedy that may lose mail follows at the end.
func (j *judgement) chooseActions() (actions []api.Action) {
	type candidate struct {
		remedy
		problem int // index in j.problems
		rank    int // index in the remedies of that problem
	}

	var all []candidate
	var lastResort []remedy
	for i, p := range j.problems {
		lastResort = append(lastResort, p.lastResort...)
		for rank, a := range p.remedies {
			if !slices.ContainsFunc(all, func(b candidate) bool { return a.Command == b.Command && a.Host == b.Host }) {
				all = append(all, candidate{remedy: a, problem: i, rank: rank})
			}
		}
	}

	// Each problem gets its best remedy before any gets a second one.
	lastResort = lastResort[:min(len(lastResort), 1)]
	slices.SortStableFunc(all, func(a, b candidate) int { return a.rank - b.rank })
	all = all[:min(len(all), actionsMax-len(lastResort))]
	slices.SortStableFunc(all, func(a, b candidate) int { return a.problem - b.problem })

	for _, c := range all {
		actions = append(actions, api.Action(c.remedy))
	}
	if len(lastResort) > 0 {
		actions = append(actions, api.Action(lastResort[0]))
	}
	return actions
}

// severities has the values of answers, from the best to the worst.
var severities = []string{api.ValueOK, api.ValueWarn, api.ValueNone, api.ValueNo}

// severityOf returns the index of an answer in severities. It is negative for an empty answer.
func severityOf(a api.StatusAnswer) int { return slices.Index(severities, a.Value) }

// severity returns the index in severities of the worst answer, which is the best value if the problem changes none.
func (p *problem) severity() int {
	return max(0, severityOf(p.accepted), severityOf(p.delivered), severityOf(p.protected), severityOf(p.readable))
}

// worsen replaces the answer a with the answer by, if by is worse.
func worsen(a *api.StatusAnswer, by api.StatusAnswer) {
	if severityOf(by) > severityOf(*a) {
		*a = by
	}
}

// sentence makes a sentence of a reason. It does not capitalize a name at the beginning, such as "m1:".
func sentence(text string) string {
	if first, _, _ := strings.Cut(text, " "); !strings.HasSuffix(first, ":") {
		text = strings.ToUpper(text[:1]) + text[1:]
	}
	return strings.TrimSuffix(text, ".") + "."
}

// unknownSince is the time of an answer whose beginning the state does not record. memory fills it in.
const unknownSince = 0

// no returns the answer "No", which text explains.
func no(since mail.Time, text string) api.StatusAnswer {
	return api.StatusAnswer{Value: api.ValueNo, Short: "No", Since: since, Text: text}
}

// yesBut returns the answer "Yes, but", followed by the exception what, which may be empty.
func yesBut(what string, since mail.Time, text string) api.StatusAnswer {
	return api.StatusAnswer{Value: api.ValueWarn, Short: strings.TrimSuffix("Yes, but "+what, " "), Since: since, Text: text}
}

func (j *judgement) formatAge(t mail.Time) string { return formatSpan(j.now.Sub(t)) }

func formatSpan(d time.Duration) string { return mail.FormatDuration(max(d, 0).Round(time.Second)) }
