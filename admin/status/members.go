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

// This file finds the problems of the members as a group: too few voters for a quorum, members that are down or
// refuse mail, and clocks that disagree. Each problem says what it means for mail, and which commands help.
// The problems become part of the status, see judge.go.

// Commands of several remedies.
const (
	restartCommand = "systemctl restart mailraft" // also helps if the process still exists, but hangs
	recentWarnings = "journalctl -u mailraft -p warning --since -10min"
)

// addMember returns the remedy for a boundary with too few members.
func addMember(label string) remedy {
	return advise(label, "mailraft boundary token").withEffect("Prints a token with which the next host joins.")
}

// replaceMember returns the remedy for a member whose disk is lost or unreliable.
func replaceMember(label, member string) remedy {
	return advise(label, "mailraft boundary token --replace", member).withEffect("Prints a token with which the new host joins.")
}

// replaceHost returns the remedy for a lost member. If that was one of two servers, the survivor also replaces its Dovecot.
func (j *judgement) replaceHost(label string, m *api.MemberInfo) remedy {
	for _, s := range j.sites {
		lost := slices.IndexFunc(s.servers, func(x *server) bool { return x.Name == m.Name })
		if lost >= 0 && len(s.servers) == 2 {
			return advise(label, "mailraft host replace NEW-ADDRESS").on(s.servers[1-lost].host).
				withEffect("Prints a token with which the new server joins.")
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
		Accepted:  notYet(joined + ". SMTP opens when all of them have."),
		Delivered: notYet("No mail was accepted yet."),
		Protected: notYet("Mail is protected as soon as all members have joined."),
	}

	j.add(problem{
		key:       "SMTP is not open yet",
		text:      fmt.Sprintf("SMTP is not open yet: %d of %d voters (min-voters) have joined", voters, j.MinVoters),
		headline:  "This boundary is being set up: " + joined + ".",
		accepted:  a.Accepted,
		delivered: a.Delivered,
		protected: a.Protected,
		remedies:  []remedy{addMember("Add the next member")},
	})
	return a
}

// judgeQuorum reports that voters are down or missing.
func (j *judgement) judgeQuorum() {
	b := &j.Boundary
	addAnother := addMember("Add another member")
	if len(j.awaited) > 0 {
		addAnother = replaceMember("Let "+j.awaited[0]+" join again, with its old content if its disk exists", j.awaited[0])
	}

	majority := b.Voters/2 + 1
	lacksQuorum := b.VotersUp < majority || j.Member.Leader == 0
	unreached := slices.DeleteFunc(j.findDown(), j.hasReplied)
	setBack := countSetBack(j.Members, j.reports) // they vote only after a leader was elected without them
	reached := b.Voters - len(unreached)
	cannotElect := lacksQuorum && len(unreached) > 0 && reached-setBack < majority

	switch {
	case lacksQuorum && j.othersHaveQuorum():
		j.reportLeftOut()
	case reached < majority || cannotElect:
		j.reportMajorityLost(unreached, majority+setBack)
	case lacksQuorum:
		j.reportNoLeader()
	case b.VotersUp < b.Voters:
		j.reportVotersDown()
	case b.Voters == 2:
		j.add(problem{
			key:      "the failure of one voter stops the boundary",
			text:     "with 2 voters, the failure of one stops the boundary",
			headline: "Mail flows, but it stops if one of the 2 members fails.",
			remedies: []remedy{addAnother},
		})
	}

	switch {
	case b.Voters < j.MinVoters && b.Voters == 1:
		j.add(problem{
			critical:  true,
			text:      fmt.Sprintf("UNPROTECTED: one voter, but min-voters is %d; accepted mail is on a single disk", j.MinVoters),
			headline:  singleDisk,
			protected: no(unknownSince, singleDisk),
			remedies:  []remedy{addAnother},
		})
	case b.Voters < j.MinVoters:
		j.warnAs("fewer voters than min-voters", fmt.Sprintf("%d voters, fewer than min-voters (%d)", b.Voters, j.MinVoters), addAnother)
	}
}

// findDown returns the voters that are down.
func (j *judgement) findDown() (down []*api.MemberInfo) {
	for i := range j.Members {
		if m := &j.Members[i]; m.Role != api.RoleNonVoter && m.State == api.MemberDown {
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
		if m.ID != j.Member.ID && !m.Witness && j.reports[m.ID].AcceptsMail() {
			names = append(names, m.Name)
		}
	}
	return names
}

// limitToOwnView corrects the problems that deny all acceptance of mail, if a majority of the voters has not
// replied. This member cannot tell whether these voters have failed, or work without it.
func (j *judgement) limitToOwnView() {
	var silent []string
	for _, m := range j.Members {
		if m.Role != api.RoleNonVoter && !j.hasReplied(&m) {
			silent = append(silent, m.Name)
		}
	}
	if len(silent) <= j.Boundary.Voters/2 {
		return
	}

	self := j.Member.Name
	for i := range j.problems {
		p := &j.problems[i]
		if p.accepted.Value != api.ValueNo {
			continue
		}
		p.headline = fmt.Sprintf("%s accepts no mail, and cannot reach %s. Mail flows only if they work without it.",
			self, english.WordSeries(silent, "or"))
		p.accepted.Short = "Not on " + self
		p.delivered.Short = "Not on " + self // counts only if the problem gives this answer a value
	}
}

// majorityLostSince returns when one voter more had failed than the boundary can spare, or unknownSince.
func (j *judgement) majorityLostSince(down []*api.MemberInfo, majority int) mail.Time {
	var times []mail.Time
	for _, m := range down {
		times = append(times, m.Since)
	}
	slices.Sort(times)
	if spare := j.Boundary.Voters - majority; spare >= 0 && spare < len(times) {
		return times[spare]
	}
	return unknownSince
}

// sendersRetry explains what happens to new mail while no member accepts it.
const sendersRetry = "Senders keep their mail and try again later, so none is lost."

// describeNoQuorum returns the reason for the lack of a quorum. Without a leader, the member knows only
// an old state of everything else.
func (j *judgement) describeNoQuorum() string {
	b := &j.Boundary
	if j.Member.Leader != 0 {
		return fmt.Sprintf("no quorum: %d of %d voters are up", b.VotersUp, b.Voters)
	}
	text := "no quorum: there is no leader"
	if age := j.Member.StateAge.Std(); age > 0 {
		text += "; the state of messages and databases is " + formatSpan(age) + " old"
	}
	return text
}

// reportMajorityLost reports that mail has stopped, and how many of the voters that are down must return.
func (j *judgement) reportMajorityLost(down []*api.MemberInfo, majority int) {
	b := &j.Boundary
	names := namesOf(down)
	since := j.majorityLostSince(down, majority)

	missing := min(majority-(b.Voters-len(down)), len(down))
	needed := fmt.Sprintf("%d of them", missing)
	switch {
	case missing == len(down) && missing == 1:
		needed = "it"
	case missing == len(down):
		needed = "all of them"
	case missing == 1:
		needed = "one of them"
	}

	anyDown := english.WordSeries(names, "or")
	p := problem{
		key:       "no quorum",
		critical:  true,
		text:      j.describeNoQuorum(),
		headline:  fmt.Sprintf("Mail has stopped: %s cannot reach %s, and needs %s.", j.Member.Name, anyDown, needed),
		accepted:  no(since, sendersRetry),
		delivered: no(since, "Accepted mail waits on disk. Delivery resumes by itself when enough members are up."),
		protected: yesBut("", since, fmt.Sprintf("Accepted mail is on the disks of %d of %d members. Do not erase the disk of %s.",
			b.Holders, b.Voters, anyDown)),
		lastResort: []remedy{advise("Only if the disks of "+english.WordSeries(names, "and")+" are destroyed",
			"mailraft boundary recover --help").
			on(hostOf(&j.self)).withEffect("Explains how to continue without them.")},
	}

	const restartsShown = 3
	for i, m := range down[:min(len(down), restartsShown)] {
		a := j.restartMember(m)
		switch {
		case j.isHeard(m): // it needs no restart
		case i < missing:
			a.Label += ", or connect it again"
			a.Effect = "Mail flows again in about a minute, or in seconds if all members are up."
		default:
			a.Label = "Or restart " + m.Name
			a.Effect = fmt.Sprintf("%d of them %s enough.", missing, english.PluralWord(missing, "is", "are"))
		}
		p.remedies = append(p.remedies, a)
	}
	j.add(p)
}

// countSetBack counts the voters that were restored from an old image, and do not vote until they have caught up.
func countSetBack(members []api.MemberInfo, reports map[mail.MemberID]api.MemberReport) int {
	return tables.Count(members, func(m api.MemberInfo) bool { return m.Role != api.RoleNonVoter && reports[m.ID].SetBack })
}

// reportNoLeader reports that enough voters are connected, but do not have a leader. They elect a leader within
// seconds, unless some of them may not vote.
func (j *judgement) reportNoLeader() {
	j.add(problem{
		key:      "no quorum",
		critical: true,
		text:     j.describeNoQuorum(),
		headline: "Mail has stopped, because the members have no leader. " +
			"An election takes seconds, or a minute if one of them was down for long.",
		accepted:  no(unknownSince, sendersRetry),
		delivered: no(unknownSince, "Accepted mail waits on disk until there is a leader."),
		remedies:  []remedy{advise("If it lasts longer, look for the reason", recentWarnings).on(hostOf(&j.self))},
	})
}

// reportLeftOut reports that this member has no quorum, while the other members have one.
// It says that mail flows only if a member has reported that it accepts mail.
func (j *judgement) reportLeftOut() {
	self := j.Member.Name
	others := "The other members have a leader, and work without " + self + "."
	elsewhere := no(unknownSince, others)
	elsewhere.Short = "Not on " + self
	advice := "The other members have one. Ask them whether mail flows."
	if working := j.findWorking(); len(working) > 0 {
		elsewhere = yesBut("not on "+self, unknownSince, others)
		advice = "Mail flows on " + english.WordSeries(working, "and") + "."
	}

	j.add(problem{
		critical:  true,
		text:      self + ": it has no contact to the leader",
		headline:  self + " accepts no mail, because it has no contact to the leader. " + advice,
		accepted:  elsewhere,
		delivered: elsewhere,
		remedies:  []remedy{advise("Check its firewall", "nft list ruleset").on(hostOf(&j.self))},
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

	subject := "Member " + names[0] + " is"
	if len(names) > 1 {
		subject = "Members " + english.WordSeries(names, "and") + " are"
	}

	spare := "but no other member may fail"
	risk := "If another one fails, mail stops until one of them is back."
	if len(j.shards) > 1 {
		risk = "If another one fails, some or all mail may have to wait."
	}
	if b.Tolerance > 0 {
		spare = fmt.Sprintf("and %d more may fail", b.Tolerance)
		risk = fmt.Sprintf("%d more may fail.", b.Tolerance)
	}

	silent := slices.DeleteFunc(slices.Clone(down), j.isHeard)
	state := " down."
	if len(silent) == 0 {
		state = " running, but out of service."
	}

	protection := fmt.Sprintf("New mail is on %s. %s", english.Plural(min(b.VotersUp, b.Holders), "member", ""), risk)
	standIns := j.describeStandIns()
	if len(j.sites) > 0 { // the headline of a site must leave room for its users
		protection, standIns = protection+standIns, ""
	}

	p := problem{
		key:       "voters are down",
		text:      fmt.Sprintf("%d of %d voters are up", b.VotersUp, b.Voters),
		headline:  subject + state + " Mail still flows, " + spare + "." + standIns,
		protected: yesBut("", down[0].Since, protection),
	}
	for _, m := range down {
		p.remedies = append(p.remedies, j.restartMember(m))
	}
	for _, m := range silent {
		if j.hasStrandedMail() {
			p.lastResort = append(p.lastResort, j.replaceHost("Only if the disk of "+m.Name+" is destroyed, replace it", m).
				withEffect("Asks for consent, because mail that only this disk has is then lost."))
		} else {
			p.remedies = append(p.remedies, j.replaceHost("Or, if the disk of "+m.Name+" is lost, replace it", m))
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
		label := m.Name + " is running: check the network and the firewall between it and the other members"
		return advise(label, recentWarnings).on(hostOf(m))
	}
	return advise("Restart "+m.Name, restartCommand).on(hostOf(m)).withEffect("It catches up by itself.")
}

// judgeMembers reports members that do not reply, and members whose resources are used up. It suggests
// removing a dead voter if enough other voters are up, because the dead voter still counts for the quorum.
func (j *judgement) judgeMembers() {
	for i := range j.Members {
		m := &j.Members[i]
		for _, text := range slices.Concat(m.Shortages, m.VerifyWarnings) {
			j.warnOf(m.Name, text)
		}

		isDeadVoter := m.State == api.MemberDown && m.Role == api.RoleVoter && !j.isHeard(m)
		isNeeded := j.Boundary.VotersUp < j.MinVoters || !j.isSurplus(m) || j.hasStrandedMail()
		if isDeadVoter && !isNeeded {
			j.warn(m.Name+" is down, but still counts for the quorum",
				advise("If "+m.Name+" will not return, remove it", "mailraft boundary remove", m.Name))
		}

		if m.UnreachableFor != 0 && m.State != api.MemberRetired {
			j.warnAs(m.Name+": no answer",
				m.Name+": no answer for "+formatSpan(m.UnreachableFor.Std()), j.restartMember(m))
		}
	}
}

// isSurplus reports whether the shape of the boundary needs no replacement for a member.
func (j *judgement) isSurplus(m *api.MemberInfo) bool {
	hasTwoOthers := func(s api.Shard) bool { return s.Number == m.Shard && len(s.Running) >= 2 }
	return j.IsUniform() || slices.ContainsFunc(j.shards, hasTwoOthers)
}

// contactMax is how long two running members may be without contact. It is longer than they need to reconnect.
const contactMax = 30 * time.Second

// judgeContacts reports running members that cannot reach each other. Such a fault takes away a holder of new mail,
// or hides the results of a member from this status.
func (j *judgement) judgeContacts() {
	for _, to := range j.Members {
		if to.State != api.MemberUp {
			continue
		}
		for _, from := range j.Members {
			r := j.reports[from.ID]
			away := max(r.Unreachable[to.ID], r.Unanswered[to.ID])
			if target, replied := j.reports[to.ID]; replied {
				away = min(away, target.Uptime) // it was not reachable before its start
			}
			if away.Std() >= contactMax {
				j.warn(from.Name + ": its connections to " + to.Name + " fail")
			}
		}
	}
}

// refusals has the reasons in full sentences for the checks that may fail.
var refusals = map[api.CheckName]string{
	api.CheckQuorum:    "it has no contact to a majority of the members",
	api.CheckMember:    "the other members have marked it as down",
	api.CheckDisk:      "its disk is full",
	api.CheckPressure:  "its disk, its memory or its queue is nearly full",
	api.CheckInService: "it is being drained or shut down",
	api.CheckVoter:     "it has no vote yet",
	api.CheckShadow:    "no other member can store its messages",
	api.CheckHolders:   "no other member has room for its messages",
}

// judgeAcceptance reports why members accept no mail. That is critical if no other member accepts mail.
func (j *judgement) judgeAcceptance() {
	accepting, refusing := j.findAccepting()
	if j.Member.Leader == 0 {
		return // judgeQuorum has the reason
	}

	if j.RequiresShadow() && countStoring(j.Members) < min(j.Boundary.Holders, j.Boundary.VotersUp) {
		accepting = nil // a member with room passes its own checks, but finds no other holder
	}

	for _, c := range j.Checks { // this member reports its own checks, even while it is drained
		if !c.OK {
			j.reportRefusal(&j.self, j.Member.Name, c, accepting)
		}
	}
	for _, m := range refusing {
		if m.ID != j.Member.ID || !slices.ContainsFunc(j.Checks, isFailed) {
			j.reportRefusal(m, m.Name, *m.Refusal, accepting)
		}
	}

	// Drained members report only their own refusal, so a witness would otherwise not notice that no member is left.
	if len(accepting)+len(refusing) == 0 && j.self.Witness {
		j.add(problem{
			critical: true,
			text:     "no member accepts mail",
			accepted: no(unknownSince, sendersRetry),
			remedies: j.endDrains(),
		})
	}
}

// endDrains returns the commands that put running members back into service. A drained member accepts and delivers
// nothing, even if it is the last one that could.
func (j *judgement) endDrains() (remedies []remedy) {
	for _, m := range j.Members {
		if !m.Witness && (m.State == api.MemberDraining || m.State == api.MemberDrained) {
			remedies = append(remedies, advise("End the drain of "+m.Name, "mailraft boundary undrain", m.Name).
				withEffect("It accepts and delivers mail again."))
		}
	}
	return remedies
}

// countStoring counts the running voters whose disks have room for new mail.
func countStoring(members []api.MemberInfo) int {
	return tables.Count(members, api.MemberInfo.CanStore)
}

// reportRefusal reports that a member accepts no mail because of a failed check. member is its name, which
// m lacks if the state does not have the member yet.
func (j *judgement) reportRefusal(m *api.MemberInfo, member string, c api.Check, accepting []string) {
	p := problem{
		key:  member + ": " + cmp.Or(string(c.Name), stablePart(c.Reason)),
		text: member + ": " + c.Describe(),
	}

	why := cmp.Or(refusals[c.Name], c.Describe())
	others := english.WordSeries(accepting, "and")
	p.headline = fmt.Sprintf("%s accepts no mail, because %s. %s still %s.",
		member, why, others, english.PluralWord(len(accepting), "does", "do"))
	p.accepted = yesBut("not on "+member, unknownSince, fmt.Sprintf("%s %s mail. Senders that use %s must try again.",
		others, english.PluralWord(len(accepting), "accepts", "accept"), member))

	cause := fmt.Sprintf("%s does not, because %s.", member, why)
	if m.Witness {
		cause = fmt.Sprintf("The witness %s cannot stand in for a member, because %s.", member, why)
		p.headline = cause
		p.accepted = api.StatusAnswer{}
	}

	if len(accepting) == 0 {
		p.critical = true
		p.headline = "No member accepts mail. " + cause
		p.accepted = no(unknownSince, sendersRetry)
		p.remedies = j.endDrains()
	}

	switch {
	case c.Name == api.CheckDisk && m.Witness:
		p.remedies = append(p.remedies, j.freeWitness(m)...)
	case c.Name == api.CheckDisk || c.Resource == api.ResourceDisk:
		p.remedies = append(p.remedies, j.freeDisk(hostOf(m))...)
	case c.Name == api.CheckHolders && !p.critical && countStoring(j.Members) < j.Boundary.VotersUp:
		return // the member that is full has the remedy
	default:
		p.remedies = append(p.remedies, advise("See more", cmp.Or(c.Command, recentWarnings)).on(hostOf(m)))
	}
	j.add(p)
}
