package status

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
)

// This file turns the collected facts into what an administrator needs during
// an outage: a headline, suggested commands, and the answers.
//
// Evaluation starts with the answers for a healthy cluster. The evaluator's
// methods in the other files then add problems, each of which can make some
// answers worse. Finally, writeResults ranks the problems, takes the headline
// from the worst one, and keeps the worst answer to each question.

// A problem is something wrong with the cluster, along with its impact and
// suggested fixes.
type problem struct {
	critical bool   // some mail isn't being accepted or delivered, or may be lost
	text     string // one line for Status.Reasons
	key      string // stable identifier for alerts; only needed if text changes over time
	extent   int    // how many mailboxes, members or messages are affected, if the key covers several
	headline string // the problem and its effect on mail, in full sentences; defaults to text

	fixes      []fix // most likely fix first
	lastResort []fix // fixes that may lose mail

	// The problem's effect on the status's answers. Answers that it doesn't
	// affect are left empty.
	acceptance api.StatusAnswer // Is mail being accepted?
	delivery   api.StatusAnswer // Is mail being delivered?
	protection api.StatusAnswer // Would mail survive the loss of a disk?
	mailAccess api.StatusAnswer // Can users read their mail? Used only for ranking; site.go computes the answer.

	// The databases that this problem prevents from receiving mail, and when
	// that started. If any are listed, setStoppedDeliveryAnswers overwrites
	// delivery with one answer that covers the databases of all problems.
	stoppedDatabases []string
	stoppedSince     mail.Time
	stoppedHop       directory.Addr // like stoppedDatabases, for a next hop; see setStoppedRelayAnswers
}

// health returns the cluster's health if p were its only problem. Higher values
// are worse.
func (p *problem) health() int {
	if p.critical {
		return api.Critical
	}
	return api.Degraded
}

// alertKeys returns p's key, followed by one for each level that it has reached.
// The lower levels stay, so a problem that shrinks never has a new key.
func (p *problem) alertKeys() []string {
	key := cmp.Or(p.key, p.text)
	keys := []string{key}
	if p.critical {
		keys = append(keys, api.LevelKey(key, api.HealthName(api.Critical)))
	}
	for n := 2; n <= p.extent; n *= 2 {
		keys = append(keys, api.LevelKey(key, strconv.Itoa(n)))
	}
	return keys
}

// A fix is a suggested command for diagnosing or resolving a problem.
type fix api.Action

// advise returns a fix that can be run on any host. args are shell-quoted and
// appended to command.
func advise(label, command string, args ...string) fix {
	return fix{Label: label, Command: phrase.ShellCommand(command, args...)}
}

// anyHost is the Host of a fix that can be run anywhere.
const anyHost = ""

// on returns a copy of f that must be run on the given host.
func (f fix) on(host string) fix {
	f.Host = host
	return f
}

// withEffect returns a copy of f with a sentence describing what running it will do.
func (f fix) withEffect(effect string) fix {
	f.Effect = effect
	return f
}

// facts holds the evaluation's inputs from the replicated state and member
// reports that aren't part of the status document.
type facts struct {
	params.Params

	reports       map[mail.MemberID]api.MemberReport // omits members that didn't respond
	isBackfilling map[mail.MemberID]bool             // true for new members that are still fetching older mail

	// awaitedMembers names the members that were left out when the cluster was
	// recovered after losing its majority. Their disks may have the only copy
	// of some mail, so the cluster is waiting for them to rejoin.
	awaitedMembers []string

	quorumSince                mail.Time            // end of a recent loss of quorum; zero if there was none
	day                        dayCount             // totals for the last 24 hours
	suspensions                []tables.Suspension  // queues suspended by an administrator
	queuedByDatabase           map[string]int       // number of queued messages, by database name
	hasRecentDelivery          map[string]bool      // by database name; true if it received mail within maxUnusable
	shortfalls                 []shortfall          // mail that couldn't be restored after an activation
	stuckDSNs                  stuckDSNs            // bounces and other DSNs that can't be sent
	hasDefaultRoute            bool                 // the directory has the domain "*"
	hasBounceRoute             bool                 // DSNs can reach senders in other domains
	domains                    domainFacts          // see domains.go
	stuckOnError, stuckOnQuota stuckMailboxes       // mailboxes with mail deferred for hours, by an error or by their quota
	stalledHops                []stalledHop         // see stalls.go
	relay                      relayFacts           // next hops and the mail that they reject
	longSuspended              int                  // messages that an administrator suspended more than maxSuspension ago
	partnerReports             map[string]mail.Time // by database; see loadPartnerReports
	largestClients             []tables.Stored      // SMTP clients by size of stored mail; nil unless disk space is low

	limitedHops []limitedHop // see limits.go

	applications      []api.Application           // those that are declared
	applicationQueues map[string]applicationQueue // by name
	stuckEvents       map[string]stuckDSNs        // by webhook

	apiClients  []tables.Peer          // enrolled API clients, such as mailbox servers
	siteRecords map[string]siteRecords // mailbox server reports by database; omits databases with none
}

// An evaluator collects the problems for one status.
type evaluator struct {
	facts
	*api.Status                // supplies the remaining inputs and receives the results
	selfInfo    api.MemberInfo // the local member; empty if it isn't in the replicated state yet
	shards      []api.Shard
	sites       []*site // databases whose mailbox servers send reports
	now         mail.Time
	problems    []problem
	symptoms    []problem // not listed, because a problem explains them, but they still affect the answers
}

// evaluate finds the cluster's problems and fills in st's health, reasons,
// headline, answers and suggested actions.
func evaluate(st *api.Status, f facts) {
	e := evaluator{facts: f, Status: st, selfInfo: st.Self(), shards: st.Shards(), now: st.Now()}
	e.sites = e.buildSites()
	base := e.defaultAnswers()
	isLeftOut := st.Member.IsLeftOut

	switch {
	case isLeftOut:
		e.reportLeftOut()
	case st.Boundary.Opened:
		// The usual case: enough members have joined for the cluster to start
		// accepting mail.
		e.evaluateQuorum()
		e.evaluateAcceptance()
		// This rewrites the problems found so far, so it must come after those
		// two.
		e.narrowAnswersIfIsolated()
	case f.reports[st.Member.ID].RolledBack:
		// The cluster only looks new because this member has set aside its
		// corrupt state and is waiting for a fresh copy. The default answers
		// came from that empty state, so replace them too.
		text := st.Member.Name +
			" cannot accept or deliver mail until it has recovered the cluster state. Check the status on another member."
		notHere := api.StatusAnswer{Value: api.ValueNo, Short: "Not on " + st.Member.Name, Text: text}
		base = api.Answers{Accepted: notHere, Delivered: notHere, Protected: notHere}
		e.add(problem{critical: true, text: text, acceptance: notHere, delivery: notHere, protection: notHere})
	case st.Boundary.Voters == 0:
		// Even a new cluster has one voter, so this member has no state yet.
		base = e.evaluateUncontacted()
	default:
		// The cluster is new and is waiting for more members. The answers are
		// all "Not yet".
		base = e.evaluateSetup()
	}

	// These checks use the members' own reports, which are current even if
	// there's no leader. A member that was left out doesn't contact the others,
	// so their silence means nothing.
	if !isLeftOut {
		e.evaluateMembers()
	}
	e.evaluateMemberReports()
	e.evaluateSettings()
	e.evaluateStateHashes()

	// Everything else comes from the replicated state. Without a leader, that
	// may be stale, and no fix could change it anyway.
	if e.hasLeader() {
		e.evaluateConnectivity()
		e.evaluateClocks()
		e.evaluateBoundary()
		e.evaluateStranded()
		e.evaluateShards()
		e.evaluateSites()
		e.evaluateMail()
	}

	// Add the answers about the mailbox servers: whether users can read their
	// mail, and whether a failover would work. A doubtful failover usually only
	// becomes a problem if there are no others, so it must be evaluated last.
	e.answerForSites(&base)
	e.evaluateFailoverReadiness(base.Failover)
	e.writeResults(base)
}

// hasLeader reports whether the local member knows of a Raft leader. If not,
// its replicated state may be stale.
func (e *evaluator) hasLeader() bool { return e.Member.Leader != 0 }

// add records p, unless there's already a problem with the same text.
func (e *evaluator) add(p problem) {
	if !slices.ContainsFunc(e.problems, func(known problem) bool { return known.text == p.text }) {
		e.problems = append(e.problems, p)
	}
}

// warn adds a problem that doesn't affect any answers. Unlike an entry in
// Status.Warnings, it still makes the cluster degraded. text must not change
// while the problem lasts; use warnWithKey if it does.
func (e *evaluator) warn(text string, fixes ...fix) {
	e.add(problem{text: text, fixes: fixes})
}

// warnWithKey is like warn, for text that includes changing counts or ages.
// Alerts identify the problem by key.
func (e *evaluator) warnWithKey(key, text string, fixes ...fix) {
	e.add(problem{key: key, text: text, fixes: fixes})
}

// warnForMember adds a problem that a member has reported about member m. It
// suggests the problem's own fixes, followed by any others given.
func (e *evaluator) warnForMember(m process, p mail.MemberProblem, others ...fix) {
	e.warnWithKey(memberKey(m.name, p), m.name+": "+p.Text, append(m.adviseReported(p.Fixes), others...)...)
}

// memberKey returns the key that identifies a member's problem in alerts. Version
// 0.9.0 only sends a text, in which counts and durations may change.
func memberKey(member string, p mail.MemberProblem) string {
	return member + ": " + cmp.Or(p.Kind, number.ReplaceAllString(p.Text, "N")) + phrase.Prefix(" ", p.Subject)
}

var number = regexp.MustCompile(`\d[\w.,]*`)

// detailsOrTexts returns details, unless the report is from version 0.9.0 and
// only has texts.
func detailsOrTexts(details []mail.MemberProblem, texts []string) []mail.MemberProblem {
	if len(details) > 0 {
		return details
	}
	for _, text := range texts {
		details = append(details, mail.MemberProblem{Text: text})
	}
	return details
}

// maxActions limits the number of fixes shown in a status. The rest appear as
// the first problems are resolved.
const maxActions = 5

// writeResults ranks the problems, worst first, and writes the results to the
// status. base holds the answers that apply if there are no problems. A problem
// only replaces an answer with a strictly worse one, so ties go to base and
// then to the higher-ranked problem.
func (e *evaluator) writeResults(base api.Answers) {
	e.setStoppedDeliveryAnswers()
	e.setStoppedRelayAnswers()
	slices.SortStableFunc(e.problems, func(a, b problem) int {
		return cmp.Or(b.health()-a.health(), b.severity()-a.severity(), e.relayRank(b)-e.relayRank(a))
	})
	st := e.Status

	st.Reasons = []string{}
	st.Problems = map[string]string{}
	st.Answers = base
	for _, p := range e.problems {
		st.Reasons = append(st.Reasons, p.text)
		for _, key := range p.alertKeys() {
			st.Problems[key] = p.text
		}
	}
	for _, p := range slices.Concat(e.problems, e.symptoms) {
		replaceIfWorse(&st.Answers.Accepted, p.acceptance)
		replaceIfWorse(&st.Answers.Delivered, p.delivery)
		replaceIfWorse(&st.Answers.Protected, p.protection)
	}
	st.Actions = e.chooseActions()
	// Warnings and the list of mailbox servers don't come from e.problems.
	st.Warnings = e.collectWarnings()
	st.Servers = e.listServers()
	describeServerFindings(st.Servers)

	if len(e.problems) == 0 {
		st.Health = api.HealthName(api.Healthy)
		st.Headline = api.Headline{Value: api.ValueOK, Text: e.failoverHeadlinePrefix() + healthyHeadline(st)}
		return
	}

	worst := e.problems[0]
	health := api.Degraded
	// The headline is never OK, even if the problem doesn't affect any answers.
	severity := slices.Index(severities, api.ValueWarn)
	for _, p := range append(e.symptoms, worst) {
		health, severity = max(health, p.health()), max(severity, p.severity())
	}
	st.Health = api.HealthName(health)
	st.Headline.Value = severities[severity]
	headline := e.failoverHeadlinePrefix() + cmp.Or(worst.headline, sentence(worst.text))
	st.Headline.Text = strings.Join(strings.Fields(headline), " ") // server replies can span several lines
}

// chooseActions returns up to maxActions fixes, ordered by problem. If there
// are too many, it keeps the most likely ones for each problem. It includes at
// most one fix that may lose mail, and always puts it last.
func (e *evaluator) chooseActions() (actions []api.Action) {
	type candidate struct {
		fix
		problem int // index in e.problems
		rank    int // index in that problem's fixes
	}

	// Several problems may suggest the same command, so remove duplicates.
	var all []candidate
	var lastResort []fix
	for i, p := range e.problems {
		lastResort = append(lastResort, p.lastResort...)
		for rank, a := range p.fixes {
			isSame := func(b candidate) bool { return a.Command == b.Command && a.Host == b.Host }
			if !slices.ContainsFunc(all, isSame) {
				all = append(all, candidate{fix: a, problem: i, rank: rank})
			}
		}
	}

	lastResort = lastResort[:min(len(lastResort), 1)]
	for _, last := range lastResort {
		all = slices.DeleteFunc(all, func(c candidate) bool { return c.Command == last.Command && c.Host == last.Host })
	}

	// Include every problem's best fix before any problem's second best.
	slices.SortStableFunc(all, func(a, b candidate) int { return a.rank - b.rank })
	all = all[:min(len(all), maxActions-len(lastResort))]
	slices.SortStableFunc(all, func(a, b candidate) int { return a.problem - b.problem })

	for _, c := range all {
		actions = append(actions, api.Action(c.fix))
	}
	if len(lastResort) > 0 {
		actions = append(actions, api.Action(lastResort[0]))
	}
	return actions
}

// severities lists the answer values from best to worst. They stand for "Yes",
// "Yes, but", "Unknown" (or not set up yet) and "No".
var severities = []string{api.ValueOK, api.ValueWarn, api.ValueNone, api.ValueNo}

// severityOf returns the index of a's value in severities, or -1 if a is empty.
func severityOf(a api.StatusAnswer) int { return slices.Index(severities, a.Value) }

// severity returns the severity of p's worst answer, or 0 if p doesn't affect any.
func (p *problem) severity() int {
	return max(0, severityOf(p.acceptance), severityOf(p.delivery), severityOf(p.protection), severityOf(p.mailAccess))
}

func replaceIfWorse(a *api.StatusAnswer, other api.StatusAnswer) {
	if severityOf(other) > severityOf(*a) {
		*a = other
	}
}

// sentence capitalizes text and ends it with a period. A leading name such as
// "m1:" keeps its case. text must not be empty.
func sentence(text string) string {
	if first, _, _ := strings.Cut(text, " "); !strings.HasSuffix(first, ":") {
		text = strings.ToUpper(text[:1]) + text[1:]
	}
	return strings.TrimSuffix(text, ".") + "."
}

// unknownStartTime is the start time to give for a problem if the replicated
// state doesn't record one. After evaluation, the Reporter fills in the time at
// which it saw the answer change (history.go).
const unknownStartTime = 0

func answerNo(since mail.Time, text string) api.StatusAnswer {
	return api.StatusAnswer{Value: api.ValueNo, Short: "No", Since: since, Text: text}
}

// answerDegraded returns a "Yes, but" answer, for something that works but
// needs attention.
func answerDegraded(since mail.Time, text string) api.StatusAnswer {
	return api.StatusAnswer{Value: api.ValueWarn, Short: "Yes, but", Since: since, Text: text}
}

// answerPartly is like answerDegraded, but adds the exception to the short
// form, as in "Yes, but not on m1".
func answerPartly(exception string, since mail.Time, text string) api.StatusAnswer {
	a := answerDegraded(since, text)
	a.Short += " " + exception
	return a
}

func answerUnknown(text string) api.StatusAnswer {
	return api.StatusAnswer{Value: api.ValueNone, Short: "Unknown", Text: text}
}

func (e *evaluator) formatAge(t mail.Time) string { return formatSpan(e.now.Sub(t)) }

func formatSpan(d time.Duration) string { return mail.FormatDuration(max(d, 0).Round(time.Second)) }
