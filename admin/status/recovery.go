package status

import (
	"slices"

	"mailraft/admin/api"
)

// This file guides an administrator through a recovery, which continues the
// cluster on one member after a majority is lost: when to run one, how to
// rebuild the cluster afterward, and what to do with the hosts that come back.

// pairVoters is the number of voters in a pair: two servers and a witness.
const pairVoters = 3

const rejoinGuide = `"Rejoin hosts that come back" in docs/queue/recovery.md`

// isPairServer reports whether the local member runs on one of a pair of
// mailbox servers.
func (e *evaluator) isPairServer() bool {
	isSelf := func(srv *server) bool { return srv.Name == e.Member.Name }
	return slices.ContainsFunc(e.sites, func(s *site) bool { return len(s.servers) == 2 && s.find(isSelf) != nil })
}

// countCurrentMembers counts the members that haven't been removed or replaced,
// including any that are too new to vote.
func (e *evaluator) countCurrentMembers() (n int) {
	for _, m := range e.Members {
		if m.State != api.MemberRetired {
			n++
		}
	}
	return n
}

// adviseRecovery suggests continuing without lost, a list of members' names.
func (e *evaluator) adviseRecovery(lost string) fix {
	a := advise("Only if the disks in "+lost+" are destroyed", "mailraft boundary recover --help")
	if e.isPairServer() && e.Boundary.Voters == pairVoters {
		a = advise("Only if "+lost+" are off and cannot boot", "mailraft host recover --help")
	}
	return a.on(hostOf(&e.selfInfo)).withEffect("Explains how to recover without them.")
}

// adviseRebuildingPair suggests the next host to add to a pair that has lost
// members. "host replace" needs a witness, so that comes first.
func (e *evaluator) adviseRebuildingPair() fix {
	a := advise("Add a witness", "mailraft boundary token --witness")
	if slices.ContainsFunc(e.Members, func(m api.MemberInfo) bool { return m.Witness && m.State != api.MemberRetired }) {
		a = advise("Replace the other server", "mailraft host replace NEW-ADDRESS").on(hostOf(&e.selfInfo))
	}
	return a.withEffect("If the old host still has its disk, see " + rejoinGuide + " instead.")
}

// reportLeftOut reports that the cluster was recovered without the local member.
// Its state is from before that, so it only looks as if the quorum were lost.
func (e *evaluator) reportLeftOut() {
	self := e.Member.Name
	notHere := answerNo(unknownStartTime, "Check the status on the recovered member.")
	notHere.Short = "Not on " + self

	e.add(problem{
		critical:   true,
		text:       self + " must rejoin the cluster",
		headline:   "The cluster was recovered without " + self + ", which must rejoin it. Keep the other lost hosts off until it has.",
		acceptance: notHere,
		delivery:   notHere,
		protection: answerUnknown("Do not erase the disk on " + self + ". It may have the only copy of some mail."),
		fixes: []fix{advise("On the recovered member, create a token to rejoin "+self, "mailraft boundary token --replace", self).
			withEffect("Then follow " + rejoinGuide + ".")},
		lastResort: []fix{
			e.processOf(&e.selfInfo).adviseRunning("Only if the recovery was a mistake", "mailraft boundary reinstate --help"),
		},
	})
}

// evaluateSingleDiskSetting warns while the cluster would accept mail on a single
// disk. Exchange does that by default, so it may be a deliberate choice. We only
// warn where it's probably left over from an outage: in a pair, or after a
// recovery.
func (e *evaluator) evaluateSingleDiskSetting() {
	isLeftOver := e.Boundary.Recovery != nil || len(e.sites) > 0
	if !e.ShadowRedundancyEnabled || e.RejectMessageOnShadowFailure || !isLeftOver || e.MinVoters < 2 {
		return
	}

	const text = "mail can be accepted on a single disk because reject-message-on-shadow-failure is false"
	if countVotersWithSpace(e.Members) < 2 {
		e.warn(text) // changing the setting now would stop mail
		return
	}
	e.warn(text, advise("Require two copies of new mail again", "mailraft config set reject-message-on-shadow-failure=true"))
}
