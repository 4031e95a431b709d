package status

import (
	"cmp"
	"fmt"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// This file reports members that are running but not accepting mail. A member
// accepts mail only while all its readiness checks pass, such as the check for
// free disk space. e.Checks lists all of the local member's checks, while other
// members report just one failed check, as their Refusal.
//
// Drained members and witnesses never accept mail. A witness's checks still
// matter, because it must be able to store new mail on behalf of a member that
// is down.

// rejectionReasons explains each failed check, worded to follow "because".
var rejectionReasons = map[api.CheckName]string{
	api.CheckQuorum:    "it cannot reach a majority of the members",
	api.CheckMember:    "the other members have marked it as down",
	api.CheckDisk:      "its disk is full",
	api.CheckPressure:  "its disk, memory or queue is nearly full",
	api.CheckInService: "it is being drained or shut down",
	api.CheckIsVoter:   "it is not a voter yet",
	api.CheckShadow:    "no other member can store its messages",
	api.CheckHolders:   "no other member has space for its messages",
	api.CheckSettings:  "the settings file has not been applied yet",
}

// evaluateAcceptance reports why members aren't accepting mail. The problem is
// critical if none of them is.
func (e *evaluator) evaluateAcceptance() {
	accepting, rejecting := e.partitionByAcceptance()
	if !e.hasLeader() {
		return // evaluateQuorum reports the cause
	}

	// If too few disks have free space, even a member that passes its own
	// checks can't accept anything. Capping the number at VotersUp limits this
	// test to full disks, rather than members that are down.
	disksNeeded := min(e.Boundary.Holders, e.Boundary.VotersUp)
	if e.RequiresShadow() && countVotersWithSpace(e.Members) < disksNeeded {
		accepting = nil
	}

	// Report the local member's checks even if it's drained.
	for _, c := range e.Checks {
		if !c.OK {
			e.reportFailedCheck(&e.selfInfo, e.Member.Name, c, accepting)
		}
	}
	for _, m := range rejecting {
		// m.Refusal can only be nil for the local member, if it's in rejecting
		// because of the failed checks that we've just reported.
		alreadyReported := m.ID == e.Member.ID && slices.ContainsFunc(e.Checks, isFailed)
		if !alreadyReported {
			e.reportFailedCheck(m, m.Name, *m.Refusal, accepting)
		}
	}

	// No member is even expected to accept mail, for example because all of
	// them are drained. A drained member's own status shows this as a failed
	// check. A witness has no such check, so without this its status would be
	// healthy.
	if len(accepting)+len(rejecting) == 0 && e.selfInfo.Witness {
		e.add(problem{
			critical:   true,
			text:       "no member is accepting mail",
			acceptance: answerNo(unknownStartTime, sendersRetryText),
			fixes:      e.adviseUndrain(),
		})
	}
}

// adviseUndrain suggests undraining each drained or draining member, other than
// witnesses. A drained member won't accept or deliver mail even if it's the
// last one that could.
func (e *evaluator) adviseUndrain() (fixes []fix) {
	for _, m := range e.Members {
		isDrained := m.State == api.MemberDraining || m.State == api.MemberDrained
		if isDrained && !m.Witness {
			fixes = append(fixes, advise("Undrain "+m.Name, "mailraft boundary undrain", m.Name).
				withEffect("It will resume accepting and delivering mail."))
		}
	}
	return fixes
}

// countVotersWithSpace returns the number of running voters with disk space for
// new mail.
func countVotersWithSpace(members []api.MemberInfo) int {
	return tables.Count(members, api.MemberInfo.CanStore)
}

// reportFailedCheck reports that a member isn't accepting mail because check c
// failed. accepting lists the members that still are. The member's name is
// passed separately because m is empty if the member isn't in the replicated
// state yet.
func (e *evaluator) reportFailedCheck(m *api.MemberInfo, member string, c api.Check, accepting []string) {
	// c has no name if the cause isn't a readiness check, such as a mail filter
	// that's down. If it's from version 0.9.0, it has no kind either.
	p := problem{
		key:  memberKey(member, mail.MemberProblem{Kind: cmp.Or(string(c.Name), c.Kind, "refusal"), Subject: c.Subject}),
		text: member + ": " + c.Describe(),
	}

	why := cmp.Or(rejectionReasons[c.Name], c.Describe())
	cause := fmt.Sprintf("%s is refusing it because %s.", member, why)
	if m.Witness {
		cause = fmt.Sprintf("Witness %s cannot stand in for a member because %s.", member, why)
	}

	switch {
	case len(accepting) == 0:
		p.critical = true
		p.headline = "No member is accepting mail. " + cause
		p.acceptance = answerNo(unknownStartTime, sendersRetryText)
		p.fixes = e.adviseUndrain()
	case m.Witness:
		// Senders never connect to a witness, so they aren't affected.
		p.headline = cause
	default:
		others := english.WordSeries(accepting, "and")
		p.headline = fmt.Sprintf("%s is not accepting mail because %s. %s %s still accepting mail.",
			member, why, others, english.PluralWord(len(accepting), "is", "are"))
		p.acceptance = answerPartly("not on "+member, unknownStartTime,
			fmt.Sprintf("%s %s accepting mail. Senders that connect to %s will have to retry.",
				others, english.PluralWord(len(accepting), "is", "are"), member))
	}

	// Suggest a fix for the cause. CheckHolders fails when full disks prevent
	// other members from storing this member's messages.
	anyDiskFull := countVotersWithSpace(e.Members) < e.Boundary.VotersUp
	causedByOtherDisk := c.Name == api.CheckHolders && anyDiskFull
	switch {
	case c.Name == api.CheckDisk && m.Witness:
		p.fixes = append(p.fixes, e.adviseFullWitness(m)...)
	case c.Name == api.CheckDisk || c.Resource == api.ResourceDisk:
		p.fixes = append(p.fixes, e.adviseFullDisk(e.processOf(m))...)
	case causedByOtherDisk && !p.critical:
		return // the member whose disk is full gets its own problem, with a fix
	case c.Name == api.CheckSettings:
		// The leader, or the member with an unusable file, reports the cause and its fix.
	case c.Command != "":
		p.fixes = append(p.fixes, e.processOf(m).adviseRunning("Show details", c.Command))
	default:
		p.fixes = append(p.fixes, e.processOf(m).advise("Show details", showRecentWarnings))
	}
	e.add(p)
}
