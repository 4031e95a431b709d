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

// This file turns the facts of a status into what an administrator needs during an outage: a headline, commands that help,
// and the answers to three questions. Is mail accepted? Is it delivered? Is it protected against the loss of a disk?
//
//  1. The judgement begins with the answers of a healthy boundary.
//  2. The judge… methods, which are in the other files, each add the problems of one subject. A problem can make answers worse.
//  3. writeVerdict ranks the problems. The worst problem gives the headline, and the worst answer to each question counts.

// problem is a fault of the boundary with its remedies.
type problem struct {
	critical bool   // some mail is not accepted or delivered now, or may be lost
	text     string // one line for Status.Reasons
	key      string // names the problem for alerts, if text has parts that change while the problem lasts
	headline string // the fault and its effect on mail, in full sentences; if it is empty, text is used

	remedies   []remedy // the most likely remedy first
	lastResort []remedy // remedies that may lose mail

	// The answers that the status must give because of the problem. An answer is empty if the problem does not affect it.
	acceptance api.StatusAnswer // Is mail accepted?
	delivery   api.StatusAnswer // Is mail delivered?
	protection api.StatusAnswer // May a disk fail without loss of mail?
	mailAccess api.StatusAnswer // Can users read their mail? It only ranks the problem, because site.go gives this answer.

	// The databases that get no mail because of the problem, and since when. answerForStopped derives delivery from them.
	stoppedDatabases []string
	stoppedSince     mail.Time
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

// anyHost is the host of a remedy that can be run on any host.
const anyHost = ""

// on returns the remedy with the host on which it must be run.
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

	// About the members.
	reports   map[mail.MemberID]api.MemberReport // it lacks the members that have not replied
	isFilling map[mail.MemberID]bool             // true for a new member that is still fetching the older mail

	// awaitedMembers names the members that were left behind when the boundary was recovered from the loss of a majority.
	// Their disks may have mail that no other disk has, so the boundary waits for them to join again.
	awaitedMembers []string

	// About the mail.
	day               dayCount            // mail of the last 24 hours
	suspensions       []tables.Suspension // queues that administrators have suspended
	waitingByDatabase map[string]int      // number of undelivered messages
	shortfalls        []shortfall         // mail that activations could not restore
	notices           stuckNotices        // bounces that cannot be sent
	stuck, full       stuckMailboxes      // mailboxes whose mail has waited for hours, because of a fault or of their quota
	largestClients    []tables.Stored     // SMTP clients by the size of their mail; nil unless disk space is short

	// About other hosts.
	peers       []tables.Peer          // clients of the API
	siteRecords map[string]siteRecords // reports of mailbox servers, by database; it lacks those whose servers do not report
}

// judgement collects the problems of a boundary. In the embedded status, Member is the member that makes the status ("this
// member"), and Members lists all members.
type judgement struct {
	facts
	*api.Status                // the status has the other facts, and gets the verdict
	self        api.MemberInfo // the member that replies; empty if the state does not have it yet
	shards      []api.Shard    // groups of members that store the same mail
	sites       []*site        // databases whose mailbox servers report
	now         mail.Time
	problems    []problem
}

// judge sets the health of the boundary, the reasons for it, the headline, the answers and the remedies.
func judge(st *api.Status, f facts) {
	j := judgement{facts: f, Status: st, self: st.Self(), shards: st.Shards(), now: st.Now()}
	j.sites = j.describeSites()
	base := j.describeAnswers()

	// Does the boundary work at all?
	switch {
	case st.Boundary.Opened:
		// This is the usual case. Enough members have joined, so SMTP is open.
		j.judgeQuorum()
		j.judgeAcceptance()
		j.limitToOwnView()
	case f.reports[st.Member.ID].RolledBack:
		// The boundary only looks new, because this member has put its damaged state aside and waits for a fresh one.
		text := st.Member.Name +
			" cannot accept or deliver mail until it has recovered the cluster state. Check the status on another member."
		notHere := api.StatusAnswer{Value: api.ValueNo, Short: "Not on " + st.Member.Name, Text: text}
		base = api.Answers{Accepted: notHere, Delivered: notHere, Protected: notHere}
		j.add(problem{critical: true, text: text, acceptance: notHere, delivery: notHere, protection: notHere})
	default:
		// The boundary is new, and waits for more members.
		base = j.judgeSetup()
	}

	// The reports of the members are up to date even without a leader.
	j.judgeMembers()
	j.judgeReports()
	j.judgeSettings()
	j.judgeStates()

	// The rest comes from the replicated state. Without a leader that state may be old, and no remedy could change it.
	if j.hasLeader() {
		j.judgeContacts()
		j.judgeClocks()
		j.judgeBoundary()
		j.judgeStranded()
		j.judgeShards()
		j.judgeSites()
		j.judgeMail()
	}

	j.answerForSites(&base)
	j.judgeFailoverReadiness(base.Failover)
	j.writeVerdict(base)
}

// hasLeader reports whether this member knows a Raft leader. Without one, its replicated state may be old.
func (j *judgement) hasLeader() bool { return j.Member.Leader != 0 }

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

// warnWithKey adds a problem that changes no answer, and whose text has counts or ages. Alerts recognize the
// problem by its key.
func (j *judgement) warnWithKey(key, text string, remedies ...remedy) {
	j.add(problem{key: key, text: text, remedies: remedies})
}

// warnForMember adds a problem that a member has reported only as a text, and derives a key from that text.
func (j *judgement) warnForMember(member, text string, remedies ...remedy) {
	j.warnWithKey(member+": "+stablePart(text), member+": "+text, remedies...)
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

// writeVerdict writes the results into the status, with the worst problem first. base has the answers that
// hold without any problem.
func (j *judgement) writeVerdict(base api.Answers) {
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
		replaceIfWorse(&st.Answers.Accepted, p.acceptance)
		replaceIfWorse(&st.Answers.Delivered, p.delivery)
		replaceIfWorse(&st.Answers.Protected, p.protection)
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
	leastSeverity := slices.Index(severities, api.ValueWarn) // even if the problem changes no answer
	st.Headline.Value = severities[max(worst.severity(), leastSeverity)]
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

	// Collect the remedies. Several problems may suggest the same command, which is listed once.
	var all []candidate
	var lastResort []remedy
	for i, p := range j.problems {
		lastResort = append(lastResort, p.lastResort...)
		for rank, a := range p.remedies {
			isSame := func(b candidate) bool { return a.Command == b.Command && a.Host == b.Host }
			if !slices.ContainsFunc(all, isSame) {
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

// severity returns the index in severities of the worst answer of the problem, or 0 if the problem changes no answer. Problems are
// ranked by their health first, so the severity only orders problems that are equally critical.
func (p *problem) severity() int {
	return max(0, severityOf(p.acceptance), severityOf(p.delivery), severityOf(p.protection), severityOf(p.mailAccess))
}

// replaceIfWorse replaces the answer a with the answer by, if by is worse.
func replaceIfWorse(a *api.StatusAnswer, by api.StatusAnswer) {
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

// unknownSince is the time of an answer whose beginning the state does not record. answerHistory fills it in.
const unknownSince = 0

// answerNo returns the answer "No", which text explains.
func answerNo(since mail.Time, text string) api.StatusAnswer {
	return api.StatusAnswer{Value: api.ValueNo, Short: "No", Since: since, Text: text}
}

// answerDegraded returns the answer "Yes, but", for something that works and needs attention. text says why.
func answerDegraded(since mail.Time, text string) api.StatusAnswer {
	return api.StatusAnswer{Value: api.ValueWarn, Short: "Yes, but", Since: since, Text: text}
}

// answerPartly is like answerDegraded, but names the limit in the short answer, as in "Yes, but not on m1".
func answerPartly(limit string, since mail.Time, text string) api.StatusAnswer {
	a := answerDegraded(since, text)
	a.Short += " " + limit
	return a
}

// answerUnknown returns the answer to a question that the boundary cannot answer now.
func answerUnknown(text string) api.StatusAnswer {
	return api.StatusAnswer{Value: api.ValueNone, Short: "Unknown", Text: text}
}

func (j *judgement) formatAge(t mail.Time) string { return formatSpan(j.now.Sub(t)) }

func formatSpan(d time.Duration) string { return mail.FormatDuration(max(d, 0).Round(time.Second)) }
