package status

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file reports problems with the members as a group, chiefly loss of
// quorum. Mail flows only while a majority of the Raft voters are connected and
// have elected a leader.
//
// The local member builds the status by requesting a report from every other
// member. One that doesn't respond may have failed, or may just be partitioned
// from us, so we take care not to claim more than the reports prove. We
// distinguish three things about another member:
//
//   - It's down (api.MemberDown) if its connection has been lost for several
//     seconds (UnreachableFor is nonzero), or if the replicated state says so.
//     It may still be running.
//   - It has responded if we received its report for this status
//     (hasResponded).
//   - It's known to be running if it has responded, or is connected to a member
//     that has (isKnownRunning).
//
// Looking up a member that hasn't responded in e.reports yields an empty
// report, which has no lease and accepts no mail.

const restartCommand = "systemctl restart mailraft" // also works if the process is hung

// adviseAddingMember suggests adding a member to the cluster.
func adviseAddingMember(label string) fix {
	return advise(label, "mailraft boundary token").withEffect("Prints a join token for the next host.")
}

// adviseNewHost suggests replacing a lost member. If it ran on one of a pair of
// mailbox servers, that server's Dovecot is gone too, so we suggest the command
// that replaces both from the surviving server.
func (e *evaluator) adviseNewHost(label string, m *api.MemberInfo) fix {
	for _, s := range e.sites {
		lost := slices.IndexFunc(s.servers, func(srv *server) bool { return srv.Name == m.Name })
		if lost >= 0 && len(s.servers) == 2 {
			survivor := s.servers[1-lost]
			return advise(label, "mailraft host replace NEW-ADDRESS").on(survivor.host).
				withEffect("Prints a join token for the new server.")
		}
	}
	return e.processOf(m).adviseReplacing(label)
}

// hostOf returns m's hostname, falling back to its address and then its name.
// It returns "" if m is empty.
func hostOf(m *api.MemberInfo) string {
	host, _, _ := net.SplitHostPort(m.Address)
	return cmp.Or(m.Host, host, m.Name)
}

// evaluateSetup reports that SMTP isn't open yet because too few members have
// joined the new cluster. It returns the answers to use in place of a healthy
// cluster's. They say "Not yet" rather than "No", since this is no cause for
// alarm during setup.
func (e *evaluator) evaluateSetup() api.Answers {
	notYet := func(text string) api.StatusAnswer {
		return api.StatusAnswer{Value: api.ValueNone, Short: "Not yet", Text: text}
	}

	voters := e.Boundary.Voters
	joined := fmt.Sprintf("%d of %d members %s joined", voters, e.MinVoters, english.PluralWord(voters, "has", "have"))
	a := api.Answers{
		Accepted:  notYet(joined + ". SMTP will open once they have all joined."),
		Delivered: notYet("No mail has been accepted yet."),
		Protected: notYet("Mail will be protected once all members have joined."),
	}

	e.add(problem{
		key:        "SMTP is not open yet",
		text:       fmt.Sprintf("SMTP is not open yet: %d of %d voters (min-voters) have joined", voters, e.MinVoters),
		headline:   "This cluster is being set up: " + joined + ".",
		acceptance: a.Accepted,
		delivery:   a.Delivered,
		protection: a.Protected,
		fixes:      []fix{adviseAddingMember("Add the next member")},
	})
	return a
}

// evaluateUncontacted reports that the local member has joined, but hasn't
// received the cluster's state. Joining only takes an outgoing connection, so
// it succeeds even if the leader can't connect to the new member.
func (e *evaluator) evaluateUncontacted() api.Answers {
	text := e.Member.Name + " has joined, but no other member has connected to its cluster port; check the firewall"
	next := advise("On another member, find the address that the firewall must allow", "mailraft boundary members")
	if e.Member.Leader != 0 { // the leader has connected, but a large state takes a while to copy
		text = e.Member.Name + " has joined, and is still receiving the cluster's state"
		next = advise("Check again in a minute", "mailraft status")
	}

	notYet := api.StatusAnswer{
		Value: api.ValueNone, Short: "Not yet", Text: e.Member.Name + " has no cluster state yet. Check the status on another member.",
	}
	e.add(problem{
		text: text, headline: text + ".", acceptance: notYet, delivery: notYet, protection: notYet,
		fixes: []fix{next},
	})
	return api.Answers{Accepted: notYet, Delivered: notYet, Protected: notYet}
}

// evaluateQuorum reports loss of quorum, voters that are down, and having too
// few voters.
func (e *evaluator) evaluateQuorum() {
	b := &e.Boundary
	majority := b.Voters/2 + 1
	noQuorum := b.VotersUp < majority || !e.hasLeader()

	// The replicated state may still say that a voter is down after it has come
	// back. If it has responded, count it as reached.
	unreached := slices.DeleteFunc(e.downVoters(), e.hasResponded)
	reached := b.Voters - len(unreached)

	// A voter with outdated data, such as an old disk image, counts as reached,
	// but can't vote until it has caught up, which requires a leader. An
	// election needs a majority in addition to those voters, so
	// majority+outdated must be running.
	outdated := countOutdatedVoters(e.Members, e.reports)
	tooFewMayVote := reached-outdated < majority
	electionNeedsUnreached := noQuorum && tooFewMayVote && len(unreached) > 0

	switch {
	case noQuorum && e.othersHaveQuorum():
		// The others are working, so it's the local member that is cut off.
		e.reportPartitioned()
	case reached < majority || electionNeedsUnreached:
		// Mail has stopped until enough voters return.
		e.reportMajorityLost(unreached, majority+outdated)
	case noQuorum:
		// Enough voters are running, so an election is probably in progress.
		e.reportNoLeader()
	case b.VotersUp < b.Voters:
		// We have a quorum, but can tolerate fewer failures.
		e.reportVotersDown()
	case b.Voters == 2:
		// Both voters are up, but a majority requires both.
		e.add(problem{
			key:      "losing one voter would stop the cluster",
			text:     "with 2 voters, losing either one would stop the cluster",
			headline: "Mail is flowing, but will stop if either of the 2 members fails.",
			fixes:    []fix{e.adviseAnotherVoter()},
		})
	}

	e.evaluateMinVoters()
}

// evaluateMinVoters reports a cluster with fewer voters than min-voters.
func (e *evaluator) evaluateMinVoters() {
	b := &e.Boundary
	addAnother := e.adviseAnotherVoter()
	switch {
	case b.Voters < e.MinVoters && b.Voters == 1:
		e.add(problem{
			critical:   true,
			text:       fmt.Sprintf("UNPROTECTED: one voter, but min-voters is %d; accepted mail is on a single disk", e.MinVoters),
			headline:   singleDisk,
			protection: answerNo(unknownStartTime, singleDisk),
			fixes:      []fix{addAnother},
		})
	case b.Voters < e.MinVoters:
		text := fmt.Sprintf("%d voters, fewer than min-voters (%d)", b.Voters, e.MinVoters)
		e.warnWithKey("fewer voters than min-voters", text, addAnother)
	}
}

// adviseAnotherVoter suggests adding a voter. If the cluster was recovered
// after losing its majority, it suggests rejoining one of the members that the
// recovery left out (e.awaitedMembers) instead of a new one, because the old
// disk may have the only copy of some mail.
func (e *evaluator) adviseAnotherVoter() fix {
	if e.isPairServer() && e.countCurrentMembers() < pairVoters {
		return e.adviseRebuildingPair()
	}
	if len(e.awaitedMembers) > 0 {
		p := e.processOf(&api.MemberInfo{Name: e.awaitedMembers[0]})
		return p.adviseReplacing("Rejoin " + p.name + ", with its old message content if the disk survived")
	}
	return adviseAddingMember("Add another member")
}

// isVoter reports whether role is a voting role, which includes the leader.
func isVoter(role api.MemberRole) bool { return role != api.RoleNonVoter }

func (e *evaluator) downVoters() (down []*api.MemberInfo) {
	for i := range e.Members {
		if m := &e.Members[i]; isVoter(m.Role) && m.State == api.MemberDown {
			down = append(down, m)
		}
	}
	return down
}

func namesOf(members []*api.MemberInfo) (names []string) {
	for _, m := range members {
		names = append(names, m.Name)
	}
	return names
}

// hasResponded reports whether we have m's report for this status. It's always
// true for the local member.
func (e *evaluator) hasResponded(m *api.MemberInfo) bool {
	_, replied := e.reports[m.ID]
	return replied || m.ID == e.Member.ID
}

// othersHaveQuorum reports whether any other member holds a lease, which only a
// leader with a quorum can grant. Any member will do as evidence, even a
// witness or one that isn't accepting mail.
func (e *evaluator) othersHaveQuorum() bool {
	return slices.ContainsFunc(e.Members, func(m api.MemberInfo) bool { return m.ID != e.Member.ID && e.reports[m.ID].HasLease() })
}

// othersAccepting returns the names of the other members that report that
// they're accepting mail.
func (e *evaluator) othersAccepting() (names []string) {
	for _, m := range e.Members {
		if m.ID == e.Member.ID || m.Witness {
			continue
		}
		if e.reports[m.ID].AcceptsMail() {
			names = append(names, m.Name)
		}
	}
	return names
}

// narrowAnswersIfIsolated stops a partitioned member from claiming that all mail has
// stopped. If a majority of the voters haven't responded, we can't tell whether
// they've failed or are running without us. In problems that stop acceptance,
// "No" is therefore narrowed to "Not on" the local member.
func (e *evaluator) narrowAnswersIfIsolated() {
	var unresponsive []string // voters that haven't responded, even if not marked as down
	for _, m := range e.Members {
		if isVoter(m.Role) && !e.hasResponded(&m) {
			unresponsive = append(unresponsive, m.Name)
		}
	}
	if len(unresponsive) <= e.Boundary.Voters/2 {
		return
	}

	self := e.Member.Name
	for i := range e.problems {
		p := &e.problems[i]
		if p.acceptance.Value != api.ValueNo {
			continue
		}
		p.headline = fmt.Sprintf("%s is not accepting mail and cannot reach %s. Mail is flowing only if they are working without it.",
			self, english.WordSeries(unresponsive, "or"))
		p.acceptance.Short = "Not on " + self
		p.delivery.Short = "Not on " + self // has no effect if the problem left delivery.Value empty
	}
}

// majorityLostSince returns the time at which the quorum was lost, or
// unknownStartTime. needed is the number of voters that must be running. For
// example, if three of five are needed, it returns the time of the third
// failure.
func (e *evaluator) majorityLostSince(down []*api.MemberInfo, needed int) mail.Time {
	var times []mail.Time
	for _, m := range down {
		times = append(times, m.Since)
	}
	slices.Sort(times)

	if spare := e.Boundary.Voters - needed; spare >= 0 && spare < len(times) {
		return times[spare]
	}
	return unknownStartTime
}

// sendersRetryText explains what happens to new mail while no member is accepting it.
const sendersRetryText = "Senders will queue their mail and retry later, so none is lost."

// describeNoQuorum returns the reason for the loss of quorum. If there's no
// leader, it also says how stale the local member's replicated state is.
func (e *evaluator) describeNoQuorum() string {
	b := &e.Boundary
	if e.hasLeader() {
		return fmt.Sprintf("no quorum: %d of %d voters are up", b.VotersUp, b.Voters)
	}
	text := "no quorum: there is no leader"
	if age := e.Member.StateAge.Std(); age > 0 {
		text += "; message and database information is " + formatSpan(age) + " old"
	}
	return text
}

// reportMajorityLost reports that mail has stopped, and how many of the voters
// in down must return for it to resume. needed is the number of running voters
// required for an election.
func (e *evaluator) reportMajorityLost(down []*api.MemberInfo, needed int) {
	b := &e.Boundary
	names := namesOf(down)
	since := e.majorityLostSince(down, needed)

	running := b.Voters - len(down)
	mustReturn := min(needed-running, len(down))
	howMany := fmt.Sprintf("%d of them", mustReturn)
	switch {
	case mustReturn == len(down) && mustReturn == 1:
		howMany = "it"
	case mustReturn == len(down):
		howMany = "all of them"
	case mustReturn == 1:
		howMany = "one of them"
	}

	anyDown := english.WordSeries(names, "or")
	p := problem{
		key:        "no quorum",
		critical:   true,
		text:       e.describeNoQuorum(),
		headline:   fmt.Sprintf("Mail has stopped: %s cannot reach %s, and needs %s for a quorum.", e.Member.Name, anyDown, howMany),
		acceptance: answerNo(since, sendersRetryText),
		delivery:   answerNo(since, "Accepted mail is queued on disk. Delivery will resume automatically once enough members are up."),
		protection: answerDegraded(since, fmt.Sprintf("Accepted mail is stored on %d of %d members. Do not erase the disk on %s.",
			b.Holders, b.Voters, anyDown)),
		lastResort: []fix{e.adviseRecovery(english.WordSeries(names, "and"))},
	}

	// Suggest restarting the first few voters. Any beyond the number that must
	// return are offered as alternatives.
	const maxRestartFixes = 3
	for i, m := range down[:min(len(down), maxRestartFixes)] {
		a := e.adviseRestart(m)
		switch {
		case e.isKnownRunning(m): // adviseRestart has suggested checking the network instead, so leave that as is
		case i < mustReturn:
			a.Label += " or reconnect it"
			a.Effect = "Mail will resume in about a minute, or within seconds if all members are up."
		default:
			a.Label = "Or restart " + m.Name
			a.Effect = fmt.Sprintf("%d of them %s enough.", mustReturn, english.PluralWord(mustReturn, "is", "are"))
		}
		p.fixes = append(p.fixes, a)
	}
	e.add(p)
}

// countOutdatedVoters returns the number of voters with outdated data, such as
// those restored from an old disk image. They don't vote until they've caught
// up.
func countOutdatedVoters(members []api.MemberInfo, reports map[mail.MemberID]api.MemberReport) int {
	return tables.Count(members, func(m api.MemberInfo) bool { return isVoter(m.Role) && reports[m.ID].RolledBack })
}

// reportNoLeader reports that enough voters are connected but there's no
// leader. They should elect one within seconds, unless some of them aren't
// allowed to vote.
func (e *evaluator) reportNoLeader() {
	e.add(problem{
		key:      "no quorum",
		critical: true,
		text:     e.describeNoQuorum(),
		headline: "Mail has stopped because the cluster has no leader. " +
			"An election takes seconds, or a minute if a member has been down for a long time.",
		acceptance: answerNo(unknownStartTime, sendersRetryText),
		delivery:   answerNo(unknownStartTime, "Accepted mail is queued on disk until a leader is elected."),
		fixes:      []fix{e.processOf(&e.selfInfo).advise("If it takes longer, check the log", showRecentWarnings)},
	})
}

// reportPartitioned reports that the other members have a quorum without the
// local member. It only claims that mail is flowing if one of them has reported
// that it's accepting mail.
func (e *evaluator) reportPartitioned() {
	self := e.Member.Name

	others := "The other members have a leader and are running without " + self + "."
	elsewhere := answerNo(unknownStartTime, others)
	elsewhere.Short = "Not on " + self
	advice := "The other members have a leader; check their status to see whether mail is flowing."
	if working := e.othersAccepting(); len(working) > 0 {
		elsewhere = answerPartly("not on "+self, unknownStartTime, others)
		advice = "Mail is flowing on " + english.WordSeries(working, "and") + "."
	}

	e.add(problem{
		critical:   true,
		text:       self + ": cannot reach the leader",
		headline:   self + " is not accepting mail because it cannot reach the leader. " + advice,
		acceptance: elsewhere,
		delivery:   elsewhere,
		fixes: e.processOf(&e.selfInfo).unlessPod(
			advise("Check its node's network and any network policies", "kubectl describe pod"),
			advise("Check its firewall", "nft list ruleset")),
	})
}

// reportVotersDown reports that some voters are down but the cluster still has
// a quorum.
func (e *evaluator) reportVotersDown() {
	b := &e.Boundary
	down := e.downVoters()
	names := namesOf(down)
	if len(down) == 0 {
		return
	}

	subject := "Member " + names[0] + " is"
	if len(names) > 1 {
		subject = "Members " + english.WordSeries(names, "and") + " are"
	}
	// A voter can be down but known to be running, for example if only its
	// connection to the leader has failed. We don't suggest replacing such a
	// voter, and if they're all like that, we don't call them down.
	possiblyFailed := slices.DeleteFunc(slices.Clone(down), e.isKnownRunning)
	state := " down."
	if len(possiblyFailed) == 0 {
		state = " running, but out of service."
	}

	toleranceClause := "but the cluster cannot tolerate another failure"
	var risk string
	switch {
	case b.Tolerance > 0:
		toleranceClause = fmt.Sprintf("and the cluster can tolerate losing %d more", b.Tolerance)
		risk = fmt.Sprintf("The cluster can tolerate losing %d more.", b.Tolerance)
	case len(e.shards) > 1: // the effect depends on the member's shard
		risk = "If another member fails, some or all mail may be delayed."
	default:
		risk = "If another member fails, mail will stop until one of them is back."
	}

	// describeStandIns returns "" or sentences that say where mail is stored
	// during the outage. They normally go in the headline. If mailbox servers
	// report on their own services (e.sites), the headline may also have to say
	// which server the users are on, so they go in the protection answer
	// instead.
	headline := subject + state + " Mail is still flowing, " + toleranceClause + "."
	protection := fmt.Sprintf("New mail is stored on %s. %s", english.Plural(min(b.VotersUp, b.Holders), "member", ""), risk)
	if len(e.sites) > 0 {
		protection += e.describeStandIns()
	} else {
		headline += e.describeStandIns()
	}

	for _, m := range e.Members {
		if (m.State == api.MemberDrained || m.State == api.MemberDraining) && m.Role != api.RoleNonVoter {
			headline += fmt.Sprintf(" %s is %s, but still votes", m.Name, m.State)
			if b.Tolerance == 0 {
				headline += ", so keep it running"
			}
			headline += "."
		}
	}

	p := problem{
		key:        "voters are down",
		extent:     len(down),
		text:       fmt.Sprintf("%d of %d voters are up", b.VotersUp, b.Voters),
		headline:   headline,
		protection: answerDegraded(down[0].Since, protection),
	}
	for _, m := range down {
		p.fixes = append(p.fixes, e.adviseRestart(m))
	}

	// Replacing a member discards its disk, so make that a last resort if some
	// mail is stranded, meaning that the running members don't have it and
	// can't fetch it.
	for _, m := range possiblyFailed {
		if e.hasStrandedMail() {
			p.lastResort = append(p.lastResort, e.adviseNewHost("Only if the disk in "+m.Name+" is destroyed, replace the member", m).
				withEffect("Requires confirmation, because mail stored only on that disk will be lost."))
		} else {
			p.fixes = append(p.fixes, e.adviseNewHost("Or, if the disk in "+m.Name+" is lost, replace the member", m))
		}
	}
	e.add(p)
}

// isKnownRunning reports whether m has responded, or is connected to a member that has.
func (e *evaluator) isKnownRunning(m *api.MemberInfo) bool {
	for _, r := range e.reports {
		if slices.Contains(r.Connected, m.ID) {
			return true
		}
	}
	return e.hasResponded(m)
}

// adviseRestart suggests restarting a member that appears to be down. If it's
// known to be running, a restart won't help, so it suggests checking the
// network instead.
func (e *evaluator) adviseRestart(m *api.MemberInfo) fix {
	proc := e.processOf(m)
	if e.isKnownRunning(m) {
		label := m.Name + " is running; check the network and firewall between it and the other members"
		return proc.advise(label, showRecentWarnings)
	}

	if proc.isPod {
		return advise("Get pod "+m.Name+" running", "kubectl describe pod", m.Name).
			withEffect("This shows why Kubernetes hasn't restarted it. Once it runs, it will catch up automatically.")
	}

	command := restartCommand
	if proc.isStandalone {
		command = phrase.ShellCommand("mailraft serve --config", cmp.Or(e.reports[e.Member.ID].ConfigFiles[m.ID], "FILE"))
	}
	effect := "It will catch up automatically."
	if m.Role == api.RoleNonVoter { // a new member only becomes a voter once the leader has reached it
		effect = "If it is already running, check instead that its firewall allows connections to " + m.Address + "."
	}
	return advise("Restart "+m.Name, command).on(hostOf(m)).withEffect(effect)
}

// evaluateMembers reports members that are dead or unresponsive. It also passes
// on the warnings that members supply, about shortages of resources
// such as SMTP sessions and about unusual replies to recipient verification.
func (e *evaluator) evaluateMembers() {
	for i := range e.Members {
		m := &e.Members[i]
		for _, p := range detailsOrTexts(e.reports[m.ID].WarningDetails, slices.Concat(m.Shortages, m.VerifyWarnings)) {
			e.warnForMember(e.processOf(m), p)
		}

		// RoleVoter excludes the leader.
		isDeadVoter := m.State == api.MemberDown && m.Role == api.RoleVoter && !e.isKnownRunning(m)
		if isDeadVoter && e.canSuggestRemoval(m) {
			e.warn(m.Name+" is down but still counts toward the quorum",
				advise("If "+m.Name+" is not coming back, remove it", "mailraft boundary remove", m.Name))
		}

		if m.UnreachableFor != 0 && m.State != api.MemberRetired {
			e.warnWithKey(m.Name+": no response",
				m.Name+": no response for "+formatSpan(m.UnreachableFor.Std()), e.adviseRestart(m))
		}
	}
}

// canSuggestRemoval reports whether it's safe to suggest removing a dead voter.
// Removal can reduce the size of the majority that the remaining voters need,
// but it mustn't lose mail or leave too few members.
func (e *evaluator) canSuggestRemoval(dead *api.MemberInfo) bool {
	switch {
	case e.Boundary.VotersUp < e.MinVoters:
		// The member needs to be replaced instead.
		return false
	case e.hasStrandedMail():
		// The running members are missing mail that may only be on its disk.
		return false
	case e.IsUnsharded():
		// There's no witness and only one shard, so every member stores all the mail.
		return true
	default:
		// Only members of the same shard store the same mail, so two of them
		// must be running. s.Running excludes dead. Shards are numbered from 1
		// and a witness has Shard 0, so we never suggest removing a witness.
		hasTwoOthers := func(s api.Shard) bool { return s.Number == dead.Shard && len(s.Running) >= 2 }
		return slices.ContainsFunc(e.shards, hasTwoOthers)
	}
}

// contactTimeout is how long two running members can be out of contact before
// it's a problem. It's longer than they need to reconnect.
const contactTimeout = 30 * time.Second

// evaluateConnectivity reports pairs of running members that can't reach each
// other. A member can't replicate new mail to a peer that it can't reach, or
// include that peer's report in its status.
func (e *evaluator) evaluateConnectivity() {
	for _, to := range e.Members {
		if to.State != api.MemberUp {
			continue
		}
		for _, from := range e.Members {
			r := e.reports[from.ID]
			// Use the longer of the time that the connection has been down and
			// the time that report requests have been failing.
			outOfContact := max(r.Unreachable[to.ID], r.Unanswered[to.ID])
			if target, replied := e.reports[to.ID]; replied {
				outOfContact = min(outOfContact, target.Uptime) // don't count the time before it started
			}
			if outOfContact.Std() >= contactTimeout {
				e.warn(from.Name + ": connections to " + to.Name + " are failing")
			}
		}
	}
}
