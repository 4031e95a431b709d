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

	"github.com/dustin/go-humanize/english"
)

// This file finds the problems of the members as a group. The members that vote in Raft are the voters. Mail flows only while
// they have a quorum, which is a majority that has elected a leader.
//
// "This member" is the one that makes the status. It has asked all other members for their reports. A member that does not
// reply may have failed, or may only be cut off from this member. So the status must not claim more than the reports prove.
//
// Three facts about another member are kept apart:
//
//   - It is down if its connection has been lost for some seconds, or if the replicated state says so. It may still be running.
//   - It has replied if its report has arrived for this status (hasReplied).
//   - It is heard if it has replied, or if a member that has replied is connected to it (isHeard). Then it is running.
//
// Each problem has a line for the list of reasons, a headline, and commands that help. It can also make the answers of the status
// worse: whether mail is accepted, is delivered, and is protected against the loss of a disk (see problem in judge.go).

// Commands of several remedies.
const (
	restartCommand = "systemctl restart mailraft" // also helps if the process still exists, but hangs
	recentWarnings = "journalctl -u mailraft -p warning --since -10min"
)

// addMember returns the remedy for a boundary with too few members.
func addMember(label string) remedy {
	return advise(label, "mailraft boundary token").withEffect("Prints a join token for the next host.")
}

// replaceMember returns the remedy for a member whose disk is lost or unreliable.
func replaceMember(label, member string) remedy {
	return advise(label, "mailraft boundary token --replace", member).withEffect("Prints a join token for the new host.")
}

// replaceHost returns the remedy for a lost member. If the member ran on one of two mailbox servers, its Dovecot is lost
// too. Then one command on the surviving server replaces both.
func (j *judgement) replaceHost(label string, m *api.MemberInfo) remedy {
	for _, s := range j.sites {
		lost := slices.IndexFunc(s.servers, func(srv *server) bool { return srv.Name == m.Name })
		if lost >= 0 && len(s.servers) == 2 {
			survivor := s.servers[1-lost]
			return advise(label, "mailraft host replace NEW-ADDRESS").on(survivor.host).
				withEffect("Prints a join token for the new server.")
		}
	}
	return replaceMember(label, m.Name)
}

// hostOf returns the name of the host on which a member runs, or its address. It returns "" for an empty member.
func hostOf(m *api.MemberInfo) string {
	host, _, _ := net.SplitHostPort(m.Address)
	return cmp.Or(m.Host, host, m.Name)
}

// judgeSetup reports that SMTP is not open yet, because too few members have joined the new boundary. It returns
// the answers "Not yet", because a boundary that is being set up is no reason for alarm.
func (j *judgement) judgeSetup() api.Answers {
	notYet := func(text string) api.StatusAnswer {
		return api.StatusAnswer{Value: api.ValueNone, Short: "Not yet", Text: text}
	}

	voters := j.Boundary.Voters
	joined := fmt.Sprintf("%d of %d members %s joined", voters, j.MinVoters, english.PluralWord(voters, "has", "have"))
	a := api.Answers{
		Accepted:  notYet(joined + ". SMTP will open once they have all joined."),
		Delivered: notYet("No mail has been accepted yet."),
		Protected: notYet("Mail will be protected once all members have joined."),
	}

	j.add(problem{
		key:        "SMTP is not open yet",
		text:       fmt.Sprintf("SMTP is not open yet: %d of %d voters (min-voters) have joined", voters, j.MinVoters),
		headline:   "This cluster is being set up: " + joined + ".",
		acceptance: a.Accepted,
		delivery:   a.Delivered,
		protection: a.Protected,
		remedies:   []remedy{addMember("Add the next member")},
	})
	return a
}

// judgeQuorum reports that voters are down or missing.
func (j *judgement) judgeQuorum() {
	b := &j.Boundary
	majority := b.Voters/2 + 1
	lacksQuorum := b.VotersUp < majority || !j.hasLeader()

	// The unreached voters are those that are down and have not replied. All other voters count as reached, because a voter that
	// is down but has just replied is running.
	unreached := slices.DeleteFunc(j.findDown(), j.hasReplied)
	reached := b.Voters - len(unreached)

	// A voter with outdated data may not vote until it has caught up, and for that it needs a leader. So an election needs a
	// majority without these voters.
	outdated := countOutdatedVoters(j.Members, j.reports)
	tooFewMayVote := reached-outdated < majority
	electionNeedsUnreached := lacksQuorum && tooFewMayVote && len(unreached) > 0

	switch {
	case lacksQuorum && j.othersHaveQuorum():
		// Only this member is cut off.
		j.reportCutOff()
	case reached < majority || electionNeedsUnreached:
		// Mail has stopped until voters return.
		j.reportMajorityLost(unreached, majority+outdated)
	case lacksQuorum:
		// The voters are there, so an election is probably in progress.
		j.reportNoLeader()
	case b.VotersUp < b.Voters:
		// The quorum holds, with fewer voters to spare.
		j.reportVotersDown()
	case b.Voters == 2:
		// All voters are up, but the majority of two is two.
		j.add(problem{
			key:      "losing one voter would stop the cluster",
			text:     "with 2 voters, losing either one would stop the cluster",
			headline: "Mail is flowing, but will stop if either of the 2 members fails.",
			remedies: []remedy{j.adviseAnotherVoter()},
		})
	}

	j.judgeMinVoters()
}

// judgeMinVoters reports that the boundary has fewer voters than the administrator has asked for.
func (j *judgement) judgeMinVoters() {
	b := &j.Boundary
	addAnother := j.adviseAnotherVoter()
	switch {
	case b.Voters < j.MinVoters && b.Voters == 1:
		j.add(problem{
			critical:   true,
			text:       fmt.Sprintf("UNPROTECTED: one voter, but min-voters is %d; accepted mail is on a single disk", j.MinVoters),
			headline:   singleDisk,
			protection: answerNo(unknownSince, singleDisk),
			remedies:   []remedy{addAnother},
		})
	case b.Voters < j.MinVoters:
		text := fmt.Sprintf("%d voters, fewer than min-voters (%d)", b.Voters, j.MinVoters)
		j.warnWithKey("fewer voters than min-voters", text, addAnother)
	}
}

// adviseAnotherVoter returns the remedy for too few voters. After a recovery from the loss of a majority, it prefers one of the
// lost members to a new one, because the old disk may have mail that no other disk has.
func (j *judgement) adviseAnotherVoter() remedy {
	if len(j.awaitedMembers) > 0 {
		name := j.awaitedMembers[0]
		return replaceMember("Rejoin "+name+", with its old message content if the disk survived", name)
	}
	return addMember("Add another member")
}

// isVoter reports whether a member with this role votes. The leader does, too.
func isVoter(role api.MemberRole) bool { return role != api.RoleNonVoter }

// findDown returns the voters that are down.
func (j *judgement) findDown() (down []*api.MemberInfo) {
	for i := range j.Members {
		if m := &j.Members[i]; isVoter(m.Role) && m.State == api.MemberDown {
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

// hasReplied reports whether a member has sent its report for this status.
func (j *judgement) hasReplied(m *api.MemberInfo) bool {
	_, replied := j.reports[m.ID]
	return replied || m.ID == j.Member.ID
}

// othersHaveQuorum reports whether another member has a lease, which only a leader with a quorum can grant.
// A witness or a member that refuses mail proves that as well as any other.
func (j *judgement) othersHaveQuorum() bool {
	return slices.ContainsFunc(j.Members, func(m api.MemberInfo) bool { return m.ID != j.Member.ID && j.reports[m.ID].HasLease() })
}

// findWorking returns the names of the other members that report that they accept mail.
func (j *judgement) findWorking() (names []string) {
	for _, m := range j.Members {
		if m.ID == j.Member.ID || m.Witness {
			continue
		}
		if j.reports[m.ID].AcceptsMail() {
			names = append(names, m.Name)
		}
	}
	return names
}

// limitToOwnView keeps a member that is cut off from claiming that all mail has stopped. If a majority of the voters has not
// replied, this member cannot tell whether they have failed, or work without it. So each "No" becomes "Not on" this member.
func (j *judgement) limitToOwnView() {
	var unanswered []string // voters that have not replied, whether or not they count as down
	for _, m := range j.Members {
		if isVoter(m.Role) && !j.hasReplied(&m) {
			unanswered = append(unanswered, m.Name)
		}
	}
	if len(unanswered) <= j.Boundary.Voters/2 {
		return
	}

	self := j.Member.Name
	for i := range j.problems {
		p := &j.problems[i]
		if p.acceptance.Value != api.ValueNo {
			continue
		}
		p.headline = fmt.Sprintf("%s is not accepting mail and cannot reach %s. Mail is flowing only if they are working without it.",
			self, english.WordSeries(unanswered, "or"))
		p.acceptance.Short = "Not on " + self
		p.delivery.Short = "Not on " + self // counts only if the problem gives this answer a value
	}
}

// majorityLostSince returns when the quorum was lost, or unknownSince. needed is the number of voters that must run.
// If five voters can spare two, the quorum was lost with the third failure.
func (j *judgement) majorityLostSince(down []*api.MemberInfo, needed int) mail.Time {
	var times []mail.Time
	for _, m := range down {
		times = append(times, m.Since)
	}
	slices.Sort(times)

	if spare := j.Boundary.Voters - needed; spare >= 0 && spare < len(times) {
		return times[spare]
	}
	return unknownSince
}

// sendersRetry explains what happens to new mail while no member accepts it.
const sendersRetry = "Senders will queue their mail and retry later, so none is lost."

// describeNoQuorum returns the reason for the lack of a quorum. Without a leader, the member knows only
// an old state of everything else.
func (j *judgement) describeNoQuorum() string {
	b := &j.Boundary
	if j.hasLeader() {
		return fmt.Sprintf("no quorum: %d of %d voters are up", b.VotersUp, b.Voters)
	}
	text := "no quorum: there is no leader"
	if age := j.Member.StateAge.Std(); age > 0 {
		text += "; message and database information is " + formatSpan(age) + " old"
	}
	return text
}

// reportMajorityLost reports that mail has stopped, and how many of the voters that are down must return. needed is the
// number of voters that must run for an election.
func (j *judgement) reportMajorityLost(down []*api.MemberInfo, needed int) {
	b := &j.Boundary
	names := namesOf(down)
	since := j.majorityLostSince(down, needed)

	running := b.Voters - len(down)
	missing := min(needed-running, len(down))
	howMany := fmt.Sprintf("%d of them", missing)
	switch {
	case missing == len(down) && missing == 1:
		howMany = "it"
	case missing == len(down):
		howMany = "all of them"
	case missing == 1:
		howMany = "one of them"
	}

	anyDown := english.WordSeries(names, "or")
	p := problem{
		key:        "no quorum",
		critical:   true,
		text:       j.describeNoQuorum(),
		headline:   fmt.Sprintf("Mail has stopped: %s cannot reach %s, and needs %s for a quorum.", j.Member.Name, anyDown, howMany),
		acceptance: answerNo(since, sendersRetry),
		delivery:   answerNo(since, "Accepted mail is queued on disk. Delivery will resume automatically once enough members are up."),
		protection: answerDegraded(since, fmt.Sprintf("Accepted mail is stored on %d of %d members. Do not erase the disk on %s.",
			b.Holders, b.Voters, anyDown)),
		lastResort: []remedy{advise("Only if the disks in "+english.WordSeries(names, "and")+" are destroyed",
			"mailraft boundary recover --help").
			on(hostOf(&j.self)).withEffect("Explains how to recover without them.")},
	}

	// Suggest as many restarts as are needed, and further ones as alternatives.
	const restartsShown = 3
	for i, m := range down[:min(len(down), restartsShown)] {
		a := j.restartMember(m)
		switch {
		case j.isHeard(m): // it is running, so its remedy is about the network
		case i < missing:
			a.Label += " or reconnect it"
			a.Effect = "Mail will resume in about a minute, or within seconds if all members are up."
		default:
			a.Label = "Or restart " + m.Name
			a.Effect = fmt.Sprintf("%d of them %s enough.", missing, english.PluralWord(missing, "is", "are"))
		}
		p.remedies = append(p.remedies, a)
	}
	j.add(p)
}

// countOutdatedVoters counts the voters whose data is outdated, for example because they were restored from an old disk image.
// They do not vote until they have caught up.
func countOutdatedVoters(members []api.MemberInfo, reports map[mail.MemberID]api.MemberReport) int {
	return tables.Count(members, func(m api.MemberInfo) bool { return isVoter(m.Role) && reports[m.ID].RolledBack })
}

// reportNoLeader reports that enough voters are connected, but do not have a leader. They elect a leader within
// seconds, unless some of them may not vote.
func (j *judgement) reportNoLeader() {
	j.add(problem{
		key:      "no quorum",
		critical: true,
		text:     j.describeNoQuorum(),
		headline: "Mail has stopped because the cluster has no leader. " +
			"An election takes seconds, or a minute if a member has been down for a long time.",
		acceptance: answerNo(unknownSince, sendersRetry),
		delivery:   answerNo(unknownSince, "Accepted mail is queued on disk until a leader is elected."),
		remedies:   []remedy{advise("If it takes longer, check the log", recentWarnings).on(hostOf(&j.self))},
	})
}

// reportCutOff reports that this member has no quorum, while the other members have one.
// It says that mail flows only if a member has reported that it accepts mail.
func (j *judgement) reportCutOff() {
	self := j.Member.Name

	others := "The other members have a leader and are running without " + self + "."
	elsewhere := answerNo(unknownSince, others)
	elsewhere.Short = "Not on " + self
	advice := "The other members have a leader; check their status to see whether mail is flowing."
	if working := j.findWorking(); len(working) > 0 {
		elsewhere = answerPartly("not on "+self, unknownSince, others)
		advice = "Mail is flowing on " + english.WordSeries(working, "and") + "."
	}

	j.add(problem{
		critical:   true,
		text:       self + ": cannot reach the leader",
		headline:   self + " is not accepting mail because it cannot reach the leader. " + advice,
		acceptance: elsewhere,
		delivery:   elsewhere,
		remedies:   []remedy{advise("Check its firewall", "nft list ruleset").on(hostOf(&j.self))},
	})
}

// reportVotersDown reports that the boundary works with fewer members.
func (j *judgement) reportVotersDown() {
	b := &j.Boundary
	down := j.findDown()
	names := namesOf(down)
	if len(down) == 0 {
		return
	}

	// Name the voters that are down. Only those that are not even heard may really have failed.
	subject := "Member " + names[0] + " is"
	if len(names) > 1 {
		subject = "Members " + english.WordSeries(names, "and") + " are"
	}
	unheard := slices.DeleteFunc(slices.Clone(down), j.isHeard)
	state := " down."
	if len(unheard) == 0 {
		state = " running, but out of service."
	}

	// Describe the effect of another failure.
	spare := "but the cluster cannot tolerate another failure"
	var risk string
	switch {
	case b.Tolerance > 0:
		spare = fmt.Sprintf("and the cluster can tolerate losing %d more", b.Tolerance)
		risk = fmt.Sprintf("The cluster can tolerate losing %d more.", b.Tolerance)
	case len(j.shards) > 1: // each group of members stores only a part of the mail
		risk = "If another member fails, some or all mail may be delayed."
	default:
		risk = "If another member fails, mail will stop until one of them is back."
	}

	// Say where mail is stored meanwhile. With mailbox servers that report, the headline may also have to say where the
	// users are, so the details go into the answer instead.
	headline := subject + state + " Mail is still flowing, " + spare + "."
	protection := fmt.Sprintf("New mail is stored on %s. %s", english.Plural(min(b.VotersUp, b.Holders), "member", ""), risk)
	if len(j.sites) > 0 {
		protection += j.describeStandIns()
	} else {
		headline += j.describeStandIns()
	}

	p := problem{
		key:        "voters are down",
		text:       fmt.Sprintf("%d of %d voters are up", b.VotersUp, b.Voters),
		headline:   headline,
		protection: answerDegraded(down[0].Since, protection),
	}
	for _, m := range down {
		p.remedies = append(p.remedies, j.restartMember(m))
	}

	// A replacement gives up the old disk. If some mail is only on members that are down, that must be the last resort.
	for _, m := range unheard {
		if j.hasStrandedMail() {
			p.lastResort = append(p.lastResort, j.replaceHost("Only if the disk in "+m.Name+" is destroyed, replace the member", m).
				withEffect("Requires confirmation, because mail stored only on that disk will be lost."))
		} else {
			p.remedies = append(p.remedies, j.replaceHost("Or, if the disk in "+m.Name+" is lost, replace the member", m))
		}
	}
	j.add(p)
}

// isHeard reports whether a member has replied, or whether a member that has replied is connected to it.
func (j *judgement) isHeard(m *api.MemberInfo) bool {
	for _, r := range j.reports {
		if slices.Contains(r.Connected, m.ID) {
			return true
		}
	}
	return j.hasReplied(m)
}

// restartMember returns the remedy for a member that counts as down. If any member hears it, a restart does not help.
func (j *judgement) restartMember(m *api.MemberInfo) remedy {
	if j.isHeard(m) {
		label := m.Name + " is running; check the network and firewall between it and the other members"
		return advise(label, recentWarnings).on(hostOf(m))
	}

	command := restartCommand
	if j.reports[j.Member.ID].IsStandalone { // the other members were probably started in the same way
		command = "mailraft serve --config FILE"
	}
	return advise("Restart "+m.Name, command).on(hostOf(m)).withEffect("It will catch up automatically.")
}

// judgeMembers reports members that do not reply, and passes on the warnings that members have worded themselves.
func (j *judgement) judgeMembers() {
	for i := range j.Members {
		m := &j.Members[i]
		for _, text := range slices.Concat(m.Shortages, m.VerifyWarnings) {
			j.warnForMember(m.Name, text)
		}

		isDeadVoter := m.State == api.MemberDown && m.Role == api.RoleVoter && !j.isHeard(m)
		if isDeadVoter && j.canDoWithout(m) {
			j.warn(m.Name+" is down but still counts toward the quorum",
				advise("If "+m.Name+" is not coming back, remove it", "mailraft boundary remove", m.Name))
		}

		if m.UnreachableFor != 0 && m.State != api.MemberRetired {
			j.warnWithKey(m.Name+": no response",
				m.Name+": no response for "+formatSpan(m.UnreachableFor.Std()), j.restartMember(m))
		}
	}
}

// canDoWithout reports whether the status may suggest the removal of a dead voter. The removal lowers the majority that the
// other voters need. But it must not cost mail, or leave too few members.
func (j *judgement) canDoWithout(dead *api.MemberInfo) bool {
	switch {
	case j.Boundary.VotersUp < j.MinVoters:
		// The member must be replaced instead.
		return false
	case j.hasStrandedMail():
		// Its disk may have the only copy of some mail.
		return false
	case j.IsUniform():
		// All members store all mail, so none of them is special.
		return true
	default:
		// Only the members of its shard store the same mail, so two of them must remain. A witness is in no shard, and stays.
		hasTwoOthers := func(s api.Shard) bool { return s.Number == dead.Shard && len(s.Running) >= 2 }
		return slices.ContainsFunc(j.shards, hasTwoOthers)
	}
}

// contactMax is how long two running members may be without contact. It is longer than they need to reconnect.
const contactMax = 30 * time.Second

// judgeContacts reports running members that cannot reach each other. Then one of them cannot store its new mail on the
// other, or cannot show the other's report in its status.
func (j *judgement) judgeContacts() {
	for _, to := range j.Members {
		if to.State != api.MemberUp {
			continue
		}
		for _, from := range j.Members {
			r := j.reports[from.ID]
			// Unreachable is how long the connection has been lost, and Unanswered is how long requests for a report have failed.
			away := max(r.Unreachable[to.ID], r.Unanswered[to.ID])
			if target, replied := j.reports[to.ID]; replied {
				away = min(away, target.Uptime) // it was not reachable before its start
			}
			if away.Std() >= contactMax {
				j.warn(from.Name + ": connections to " + to.Name + " are failing")
			}
		}
	}
}
