package status

import (
	"cmp"
	"fmt"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/tables"

	"github.com/dustin/go-humanize/english"
)

// This file reports members that run, but accept no mail. A member accepts mail only while it passes all its checks, such as
// "the disk has room". The member that makes the status knows all its own checks. Each other member reports one failed check as
// its refusal.
//
// Two kinds of members never accept mail. A drained member was taken out of service by an administrator. A witness only votes,
// and stands in for a member that is down by storing new mail in its place.

// refusals has, for each check, the reason that follows "because" if the check fails.
var refusals = map[api.CheckName]string{
	api.CheckQuorum:    "it cannot reach a majority of the members",
	api.CheckMember:    "the other members have marked it as down",
	api.CheckDisk:      "its disk is full",
	api.CheckPressure:  "its disk, memory or queue is nearly full",
	api.CheckInService: "it is being drained or shut down",
	api.CheckVoter:     "it is not a voter yet",
	api.CheckShadow:    "no other member can store its messages",
	api.CheckHolders:   "no other member has space for its messages",
}

// judgeAcceptance reports why members accept no mail. That is critical if no other member accepts mail.
func (j *judgement) judgeAcceptance() {
	accepting, refusing := j.findAccepting()
	if !j.hasLeader() {
		return // judgeQuorum has the reason
	}

	// Each message must be stored on Holders disks, unless the parameters allow fewer (RequiresShadow is false). If too few disks
	// have room, even a member that passes its own checks accepts nothing.
	disksNeeded := min(j.Boundary.Holders, j.Boundary.VotersUp)
	if j.RequiresShadow() && countStoring(j.Members) < disksNeeded {
		accepting = nil
	}

	for _, c := range j.Checks { // this member reports its own checks, even while it is drained
		if !c.OK {
			j.reportRefusal(&j.self, j.Member.Name, c, accepting)
		}
	}
	for _, m := range refusing {
		isReportedAbove := m.ID == j.Member.ID && slices.ContainsFunc(j.Checks, isFailed)
		if !isReportedAbove {
			j.reportRefusal(m, m.Name, *m.Refusal, accepting)
		}
	}

	// If all members are drained, each of them reports its own failed check. A witness has no such check, and would call the
	// boundary healthy.
	if len(accepting)+len(refusing) == 0 && j.self.Witness {
		j.add(problem{
			critical:   true,
			text:       "no member is accepting mail",
			acceptance: answerNo(unknownSince, sendersRetry),
			remedies:   j.endDrains(),
		})
	}
}

// endDrains returns the commands that put running members back into service. A drained member accepts and delivers
// nothing, even if it is the last one that could.
func (j *judgement) endDrains() (remedies []remedy) {
	for _, m := range j.Members {
		isDrained := m.State == api.MemberDraining || m.State == api.MemberDrained
		if isDrained && !m.Witness {
			remedies = append(remedies, advise("Undrain "+m.Name, "mailraft boundary undrain", m.Name).
				withEffect("It will resume accepting and delivering mail."))
		}
	}
	return remedies
}

// countStoring counts the running voters whose disks have room for new mail.
func countStoring(members []api.MemberInfo) int {
	return tables.Count(members, api.MemberInfo.CanStore)
}

// reportRefusal reports that a member accepts no mail because of the failed check c. accepting names the members that still
// accept mail. The name of the member is passed separately, because m is empty if the state does not have the member yet.
func (j *judgement) reportRefusal(m *api.MemberInfo, member string, c api.Check, accepting []string) {
	p := problem{
		key:  member + ": " + cmp.Or(string(c.Name), stablePart(c.Reason)),
		text: member + ": " + c.Describe(),
	}

	why := cmp.Or(refusals[c.Name], c.Describe())
	cause := fmt.Sprintf("%s is refusing it because %s.", member, why)
	if m.Witness {
		cause = fmt.Sprintf("Witness %s cannot stand in for a member because %s.", member, why)
	}

	// Describe the effect on mail.
	switch {
	case len(accepting) == 0:
		p.critical = true
		p.headline = "No member is accepting mail. " + cause
		p.acceptance = answerNo(unknownSince, sendersRetry)
		p.remedies = j.endDrains()
	case m.Witness:
		// Senders never connect to a witness, so they notice nothing.
		p.headline = cause
	default:
		others := english.WordSeries(accepting, "and")
		p.headline = fmt.Sprintf("%s is not accepting mail because %s. %s %s still accepting mail.",
			member, why, others, english.PluralWord(len(accepting), "is", "are"))
		p.acceptance = answerPartly("not on "+member, unknownSince,
			fmt.Sprintf("%s %s accepting mail. Senders that connect to %s will have to retry.",
				others, english.PluralWord(len(accepting), "is", "are"), member))
	}

	// Add the remedy for the cause.
	anyDiskIsFull := countStoring(j.Members) < j.Boundary.VotersUp
	suffersFromOtherDisk := c.Name == api.CheckHolders && anyDiskIsFull
	switch {
	case c.Name == api.CheckDisk && m.Witness:
		p.remedies = append(p.remedies, j.freeWitness(m)...)
	case c.Name == api.CheckDisk || c.Resource == api.ResourceDisk:
		p.remedies = append(p.remedies, j.freeDisk(hostOf(m))...)
	case suffersFromOtherDisk && !p.critical:
		return // the member with the full disk has a problem of its own, with the remedy
	default:
		p.remedies = append(p.remedies, advise("Show details", cmp.Or(c.Command, recentWarnings)).on(hostOf(m)))
	}
	j.add(p)
}
