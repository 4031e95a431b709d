// Package controls_test runs negative controls for the test suite. Each one
// removes a safety check from the source and verifies that the tests covering
// it fail.
package controls_test

import (
	"flag"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"mailraft/lab/internal/build"
	"mailraft/lab/internal/testname"
	"mailraft/lab/simulation"
)

var runControls = flag.Bool("controls", false, "run the tests that must fail without their guard, which takes minutes")

// A control pairs a safety check with the tests that must fail without it.
type control struct {
	edit  build.Edit // removes the safety check
	tests []string   // located by packageOfTest
	harm  string     // what goes wrong without the check
}

// controls covers the checks that protect accepted mail and the Raft log.
var controls = []control{
	{build.Edit{File: "store/content/segment.go", Old: "err := f.f.SyncData()", New: "err := error(nil)"},
		[]string{"TestCrashEverywhere"}, "acknowledged content is lost in a power failure"},
	{build.Edit{File: "store/raftlog/journal.go", Old: "return j.file.SyncData()", New: "return nil"},
		[]string{"TestJournalAtEveryCrash"}, "acknowledged entries are lost in a power failure"},
	{build.Edit{File: "cluster/lease.go", Old: "sent + length", New: "sent + 1000*time.Hour"},
		[]string{"TestNoLeaseWhileDown", "TestLease"}, "a member delivers while the log has it as down, because its lease never ends"},
	{build.Edit{File: "cluster/asynclog.go", Old: "return len(a.queue) > 0 && a.queue[0].Index <= index", New: "return false"},
		[]string{"TestEntryThatTheLeaderHasNotWritten"}, "an entry counts as committed that the leader can lose in a power failure"},
	{build.Edit{File: "fsm/fsm.go", Old: "if l.Index <= t.At.Index {", New: "if false {"},
		[]string{"TestScripts"}, "entries are applied twice after a crash"},
	{build.Edit{File: "fsm/queue/accept.go", Old: "case t.Now() >= s.Content.NotAfter:", New: "case false:"},
		[]string{"TestScripts"}, "a message is accepted although its content may be deleted"},
	{build.Edit{File: "store/raftlog/frame.go", Old: "off < journalHalf; {", New: "off < journalHalf-framePage; {"},
		[]string{"TestLastPageOfTheJournalSurvivesACrash"}, "an acknowledged entry in the last page of the journal is lost in a power failure"},
	{build.Edit{File: "store/raftlog/store.go", Old: "store.SyncDir(o.FS, filepath.Dir(o.Path)); err != nil", New: "store.SyncDir(o.FS, filepath.Dir(o.Path)); false && err != nil"},
		[]string{"TestReplacedLogIsNotUsedUntilTheDirectoryIsSynced"}, "a power failure brings back an old log"},
	{build.Edit{File: "store/content/recover.go", Old: "off += int64(k - len(marker) + 1)", New: "off += int64(k)"},
		[]string{"TestRecordAcrossTwoSearchWindowsIsFound"}, "an intact content is lost because of damage before it"},
	{build.Edit{File: "cluster/leader/voters.go", Old: "!beat.Stalled && beat.Complete >= index", New: "!beat.Stalled && beat.CompleteActive >= index"},
		[]string{"TestMemberLeavesOnlyWhenItsMailIsSafe"}, "content is lost when the old voters are removed"},

	// The rules for relaying.
	{build.Edit{File: "deliver/smarthost.go", Old: "return j.IsOwn || j.Outlook.RejectsAll ||", New: "return j.Outlook.RejectsAll ||"},
		[]string{"TestMailOutlastsAFailureThatBlocksItsBounce"}, "mail fails although its bounce has no way out"},
	{build.Edit{File: "deliver/attempt.go", Old: "if now >= j.Expires && outlastsExpiry(j, results) {", New: "if false {"},
		[]string{"TestMailOutlastsAFailureThatBlocksItsBounce"}, "mail expires during a provider's outage"},
	{build.Edit{File: "fsm/safetynet/expire.go", Old: "case t.IsKeptForSender(msg.Message),", New: "case false,"},
		[]string{"TestUnreturnedMailIsKeptWhileTheStatusWarns"}, "mail is deleted although its sender was never told"},

	// The rules for a Dovecot pair.
	{build.Edit{File: "mailhost/replication/loss/loss.go", Old: "when: !e.IsNew,", New: "when: false,"},
		[]string{"TestClassifyDistinguishesLossFromDeletion"}, "a lost file passes for a deletion"},
	{build.Edit{File: "mailhost/replication/sync.go", Old: " && !j.isMassLoss(len(lost))", New: ""},
		[]string{"TestMassLossSuspendsTheMailbox"}, "a mass loss of the active server empties the passive mailbox"},
	{build.Edit{File: "mailhost/replication/sync.go", Old: "j.quarantine(ctx, lost)", New: "error(nil)"},
		[]string{"TestRandomHistoriesKeepTheGuarantees"}, "a loss of the active server reaches the passive one"},
	{build.Edit{File: "mailhost/replication/sync.go", Old: "case len(found.passiveOnly) > 0 && (isPassiveDamaged || !isPassiveUsed):", New: "case false:"},
		[]string{"TestConflictIsNotForgottenBeforeTheReseed"}, "mail that only a damaged passive server has is archived"},
	{build.Edit{File: "mailhost/replication/verify.go", Old: "j.checkNothingVanished(ctx, before[active], after)", New: "error(nil)"},
		[]string{"TestFileThatIsLostDuringARoundReturnsToItsFolder"}, "a file that is lost during a push is lost on both servers"},
	{build.Edit{File: "mailhost/replication/sync.go", Old: "err = j.merge(ctx, f)", New: "err = nil"},
		[]string{"TestRandomHistoriesKeepTheGuarantees"}, "the last changes of a failed server are lost"},

	// Known bugs in hashicorp/raft, listed in cluster/DESIGN.md.
	{build.Edit{File: "cluster/transport/transport.go", Old: "SetHeartbeatHandler(func(raft.RPC)) {}",
		New: "SetHeartbeatHandler(f func(raft.RPC)) { t.NetworkTransport.SetHeartbeatHandler(f) }"},
		[]string{"TestHeartbeatsDoNotUseFastPath"}, "hashicorp/raft #695"},
	{build.Edit{File: "cluster/leadership.go", Old: "if now-t.first > 2*electionTimeout {", New: "if false {"},
		[]string{"TestStuckTransferStopsTheProcess"}, "hashicorp/raft #696"},
	{build.Edit{File: "store/raftlog/watchdog.go", Old: "p.ticks > maxTicks", New: "p.ticks < 0"},
		[]string{"TestHangingWriteStopsTheProcess"}, "hashicorp/raft #503"},
	{build.Edit{File: "store/raftlog/vote.go", Old: "s.voteTerm, s.votePending = val, true\n",
		New: "s.voteTerm, s.votePending = val, true\ncand, _ := s.Get(keyVoteCand)\nreturn s.backend.Set(keyVote, seal(keyVote, append(binary.BigEndian.AppendUint64(nil, val), cand...)))\n"},
		[]string{"TestCrashBetweenTermAndCandidateKeepsTheOldVote"}, "hashicorp/raft #661"},
	{build.Edit{File: "store/raftlog/match.go", Old: "return true, last >= index, nil", New: "return false, false, nil"},
		[]string{"TestMatchState"}, "hashicorp/raft #697"},
}

// outageControls covers the handling of partially failed members, clock jumps
// and recovery.
var outageControls = []control{
	{build.Edit{File: "cluster/replace.go", Old: "Store(stalled || crashed)", New: "Store(crashed)"},
		[]string{"TestDegradedLeaderIsReplacedOnce"}, "a leader with a blocked port or a slow disk stops all mail"},
	{build.Edit{File: "cluster/replace.go", Old: "Store(stalled || crashed)", New: "Store(stalled || crashed && false)"},
		[]string{"TestCrashedLeaderIsReplacedImmediately"}, "mail waits for seconds after a crash of the leader"},
	{build.Edit{File: "cluster/replace.go", Old: "complaints > len(n.Voters())/2", New: "complaints > 0"},
		[]string{"TestLeaderIsKeptIfItIsNotToBlame"}, "one follower with a broken network deposes the leader"},
	{build.Edit{File: "cluster/replace.go", Old: "probeLateAfter + 4*ownDelay", New: "probeLateAfter + 0*ownDelay"},
		[]string{"TestLeaderIsKeptIfItIsNotToBlame"}, "the leader is replaced although all disks are slow"},
	{build.Edit{File: "cluster/replace.go", Old: "mayVote && isVoter", New: "mayVote || isVoter"},
		[]string{"TestLeaderIsKeptIfItIsNotToBlame"}, "members depose a leader although they cannot elect another one"},
	{build.Edit{File: "cluster/replace.go", Old: "ban != nil && ban.leader == id", New: "false && ban.leader == id"},
		[]string{"TestDegradedLeaderIsNotReelected", "TestLeadershipIsNotHandedBackToDegradedLeader"}, "a faulty leader gets its role back"},
	{build.Edit{File: "cluster/grant.go", Old: "max(span, 3*leaderGracePeriod)", New: "max(span, 0)"},
		[]string{"TestUnreachableLeaderDoesNotBlameTheMajority"}, "a leader with a blocked port declares the healthy majority down"},
	{build.Edit{File: "cluster/jump.go", Old: "r.jumped = bootAt.Sub(d.baselineBootAt) > maxJump", New: ""},
		[]string{"TestClusterTimeWaitsAfterAllClocksJump"}, "a wrong time server deletes the Safety Net"},
	{build.Edit{File: "cluster/clock.go", Old: "return now >= at", New: "return true"},
		[]string{"TestClusterTimeWaitsAfterAllClocksJump"}, "the time follows wrong clocks when the members restart"},
	{build.Edit{File: "fsm/time.go", Old: "if at >= b.GraceUntil {", New: "if true {"},
		[]string{"TestScripts"}, "repeated outages keep mail from being returned"},
	{build.Edit{File: "deliver/attempt.go", Old: "j.Expires = d.expiryOf(j)", New: ""},
		[]string{"TestOldMessageIsRetriedDuringGracePeriod"}, "queued mail is returned in the first seconds after an outage"},
	{build.Edit{File: "admin/directory/parameterloss.go", Old: "if len(losses) == 0 {", New: "if true {"},
		[]string{"TestParametersThatRemoveMailImmediatelyNeedConfirmation"}, "a wrong unit deletes the Safety Net"},
	{build.Edit{File: "fsm/tables/settings.go", Old: "m.InService() || isDrainedVoter", New: "m.InService() || false && isDrainedVoter"},
		[]string{"TestScripts/drain-mail"}, "all mail is refused while one member is drained and another one is down"},
	{build.Edit{File: "fsm/queue/accept.go", Old: "ReopenDrain(t, a.shadow)", New: ""},
		[]string{"TestScripts/drain-mail"}, "a member is shown as drained although it has the only second copy of a message"},
	{build.Edit{File: "fsm/safetynet/resubmit.go", Old: "d.unresponsive = c.Unresponsive", New: ""},
		[]string{"TestScripts/resubmit-silent"}, "a resubmit request gives work to a dead member"},
	{build.Edit{File: "fsm/tables/request_counts.go", Old: "if now.server != before.server {", New: "if false {"},
		[]string{"TestScripts/resubmit-silent"}, "a resubmit request names a dead member as the sender of mail that others have sent"},
	{build.Edit{File: "internal/logbuffer/logbuffer.go", Old: "case <-time.After(flushTimeout):", New: ""},
		[]string{"TestCloseDoesNotWaitForAStalledReader"}, "a process does not exit while the reader of its log stalls"},
	{build.Edit{File: "member/peering/addresses.go", Old: "a.advertised[id], ownFormer}", New: "a.advertised[id], ownFormer[:0]}"},
		[]string{"TestDialFindsPeerAtOwnFormerAddress"}, "two members that swap their addresses do not find each other"},
	{build.Edit{File: "member/peering/addresses.go", Old: "who.Member != 0 && who.Member != id", New: "false"},
		[]string{"TestDialFindsPeerAtOwnFormerAddress"}, "a call reaches the member that has taken over an address"},
	{build.Edit{File: "frontend/member.go", Old: "m.checkReadyForSession() != nil", New: "false"},
		[]string{"TestClientGetsTheNearestReadyMember"}, "a drained member gets new sessions from a front end"},
	{build.Edit{File: "deliver/attempt.go", Old: "j.Expires = now.Add(maxProbeInterval)", New: "_ = maxProbeInterval"},
		[]string{"TestMailDoesNotBounceWhileOtherMembersCanReachDestination"}, "mail is returned although another member can deliver it"},
	{build.Edit{File: "member/queue/detour.go", Old: "return helpers, q.probe(q.ctx, addr)", New: "return helpers, context.Canceled"},
		[]string{"TestOthersDeliverWhatOneMemberCannot"}, "mail moves although its member reaches the destination"},
	{build.Edit{File: "member/queue/drain.go", Old: "if paused && q.cancelPendingHandOvers(lease) {", New: "if paused {"},
		[]string{"TestOthersDeliverWhatOneMemberCannot"}, "a late HandOver gives away a message that is being delivered"},
	{build.Edit{File: "member/datadir/restarts.go", Old: "before[r.ID] + 1", New: "1"},
		[]string{"TestRestartLoop"}, "a member that is killed again and again keeps its mail"},
	{build.Edit{File: "member/peering/condition.go", Old: "rivals > 1", New: "rivals > 0"},
		[]string{"TestOnePeerCannotStopAMajority"}, "the image of a drill stops a working majority"},
	{build.Edit{File: "member/peering/condition.go", Old: "p.saysWeRolledBack && !self.hadLeaseRecently", New: "p.saysWeRolledBack"},
		[]string{"TestOnePeerCannotStopAMajority"}, "one peer ends the votes of a working majority"},
	{build.Edit{File: "member/peering/greeter.go", Old: "claimsRecovery && !p.isSuspect", New: "claimsRecovery"},
		[]string{"TestDecide"}, "a removed member makes the others wait for an operator"},
	{build.Edit{File: "cluster/repair/supply.go", Old: "absent[id] = placement.ID", New: "_ = id"},
		[]string{"TestSupply"}, "salvage skips the only copy of a message"},
	{build.Edit{File: "admin/status/evaluate.go", Old: "e.narrowAnswersIfIsolated()", New: ""},
		[]string{"TestPartialFailuresAreNotReportedAsOutage"}, "a member that is cut off says that all mail has stopped"},
	{build.Edit{File: "admin/status/members.go", Old: "noQuorum && e.othersHaveQuorum()", New: "false"},
		[]string{"TestPartialFailuresAreNotReportedAsOutage"}, "the status says that mail has stopped, although a member reports that it works"},
	{build.Edit{File: "admin/view/member.go", Old: "downThreshold || acceptsMail", New: "downThreshold || acceptsMail && false"},
		[]string{"TestPartialFailuresAreNotReportedAsOutage"}, "members that accept mail are shown as down"},
	{build.Edit{File: "admin/status/members.go", Old: "slices.DeleteFunc(e.downVoters(), e.hasResponded)", New: "e.downVoters()"},
		[]string{"TestMembersThatReplyAreNotCalledUnreachable"}, "a member says that it cannot reach itself"},
	{build.Edit{File: "admin/status/evaluate.go", Old: "e.evaluateConnectivity()", New: ""},
		[]string{"TestPartialFailuresAreNotReportedAsOutage"}, "a broken link between running members is not reported"},
	{build.Edit{File: "admin/status/mail.go", Old: "e.evaluateMemberDelivery()", New: ""},
		[]string{"TestPartialFailuresAreNotReportedAsOutage"}, "check is OK while the mail of another member waits"},
	{build.Edit{File: "member/queue/deferrals.go", Old: "now.Sub(r.tryingSince) >= bucketDuration", New: "false"},
		[]string{"TestEarlierSuccessDoesNotHideFailure"}, "a member whose clients hang counts as accepting"},
	{build.Edit{File: "internal/limit/stopwatch.go", Old: "return min(w.last, w.previous)", New: "return 0"},
		[]string{"TestStopwatchReportsOnlySustainedLatency"}, "a slow disk is not named"},
	{build.Edit{File: "fsm/tables/settings.go", Old: "&& !isLeavingPair", New: "&& (true || isLeavingPair)"},
		[]string{"TestScripts/drain-pair"}, "the removal of one of two members never ends under steady mail"},
	{build.Edit{File: "admin/status/boundary.go", Old: "Add(clientCertLifetime)", New: "Add(2 * clientCertLifetime)"},
		[]string{"TestExpiringPeersAreReported"}, "check is OK although a mailbox server has an expired certificate"},
	{build.Edit{File: "member/peering/vote.go", Old: "isHealing && applied >= g.healing.Index", New: "isHealing && applied >= 0"},
		[]string{"TestHealedMemberVotesOnlyWithItsEntries"}, "a member votes although it has lost committed entries"},
	{build.Edit{File: "store/state/count.go", Old: "t.Present != t.Last", New: "false"},
		[]string{"TestCorruptManifestLeavesNoGap"}, "a member leads with a state that lacks entries"},
	{build.Edit{File: "member/datadir/restarts.go", Old: "fl.pendingFaults = suspects", New: "_ = suspects"},
		[]string{"TestRestartLoopCountsAsOneCrash"}, "a message that gets its member killed goes from member to member for ever"},
	{build.Edit{File: "fsm/apply.go", Old: "recordQuorumOutage(t, at)", New: ""},
		[]string{"TestQuorumLossIsRecordedAsEvent"}, "a short outage leaves no event"},
	{build.Edit{File: "member/alert/alert.go", Old: " || !a.reportOutages(ctx, &st)", New: ""},
		[]string{"TestAlerts"}, "a short outage causes no alert"},
	{build.Edit{File: "member/peering/greeter.go", Old: "range theirs.Unapplied {", New: "range theirs.Unapplied[:0] {"},
		[]string{"TestForkIsFoundInTheUnappliedLog"}, "a copy with another history is elected, and replaces accepted mail"},

	// The simulation's episodes must also detect a missing rule.
	{build.Edit{File: "cluster/replace.go", Old: "Store(stalled || crashed)", New: "Store(crashed)"},
		[]string{"TestScenarios/slow-disk/leader"}, "a leader with a slow disk delays all mail"},
	{build.Edit{File: "member/queue/detour.go", Old: "d.InterruptStalled(key)", New: ""},
		[]string{"TestScenarios/mailbox-drops/follower"}, "mail waits for minutes on a connection whose packets are dropped"},
	{build.Edit{File: "member/queue/detour.go", Old: "to.Failures > 0 || to.Stalled", New: "to.Stalled"},
		[]string{"TestScenarios/mailbox-refuses/follower"}, "mail waits at a member that cannot connect to the mailbox server"},
	{build.Edit{File: "member/queue/drain.go", Old: "if q.InRestartLoop() {", New: "if false {"},
		[]string{"TestScenarios/restart-loop/follower"}, "a member that is killed again and again keeps its mail"},
	{build.Edit{File: "member/peering/condition.go", Old: "!majorityWorks || rivals > 1", New: "!majorityWorks || true"},
		[]string{"TestScenarios/image-of-a-drill/leader"}, "the image of a drill stops a working majority"},
}

// topologyControls covers the rules for shards and the witness.
var topologyControls = []control{
	{build.Edit{File: "fsm/join.go", Old: "row.Shard, row.Witness = old.Shard, old.Witness", New: ""},
		[]string{"TestScripts/witness", "TestScripts/shards"}, "the replacement of a member gets another role"},
	{build.Edit{File: "fsm/queue/accept.go", Old: "e.Shard = t.Settings().Member(s.Primary).Shard", New: ""},
		[]string{"TestScripts/shards"}, "members count as holders of the mail of another shard"},
	{build.Edit{File: "fsm/safetynet/resubmit.go", Old: "e.Shard, e.ContentLost = old.Shard,", New: "e.ContentLost ="},
		[]string{"TestScripts/shards"}, "a resubmitted message moves to a shard that does not have its content"},
	{build.Edit{File: "fsm/tables/shard.go", Old: "return m.InShard(msg.Shard) && hasFetched", New: "return hasFetched"},
		[]string{"TestScripts/shards", "TestSeeds"}, "a member takes over a message whose content it does not have"},
	{build.Edit{File: "fsm/tables/shard.go", Old: "return max(size/2+1, min(2, len(s.Boundary.Voters)))", New: "return size/2 + 1"},
		[]string{"TestScripts/witness"}, "a shard with one voter needs only one disk"},
	{build.Edit{File: "fsm/queue/takeover.go", Old: "isAllowed && !mb.Witness &&", New: "isAllowed &&"},
		[]string{"TestScripts/witness"}, "a witness takes over a message that it can never deliver"},
	{build.Edit{File: "fsm/queue/holders.go", Old: "return !holder.Witness && (", New: "return ("},
		[]string{"TestScripts/witness"}, "a witness gets a Primary Safety Net that it can never send again"},
	{build.Edit{File: "cluster/leader/databases.go", Old: "s.IsVoter(m.ID) && !m.Witness", New: "s.IsVoter(m.ID)"},
		[]string{"TestObserversExcludeDownMembersAndWitnesses"}, "a database of two servers never fails over"},
	{build.Edit{File: "cluster/replica/close.go", Old: "u.markOverdue()", New: ""},
		[]string{"TestStandInReplacesAPeerWhoseDiskHangs"}, "a shard of two refuses all mail while one of its disks hangs"},

	// The simulation must detect a missing rule by inspecting the disks.
	{build.Edit{File: "cluster/repair/scan.go", Old: "if !r.mustStore(placement) {", New: "if false {"},
		[]string{"TestSeeds"}, "each member fetches all mail"},
	{build.Edit{File: "cluster/replica/standin.go", Old: "if u.r.NeedsNoStandIn(participants) {", New: "if false {"},
		[]string{"TestSeeds"}, "a stand-in stores mail although all members of the shard are well"},
	{build.Edit{File: "cluster/repair/sweep.go", Old: "v.LookupContent(c.ID); ok ||", New: "v.LookupContent(c.ID); ok && !v.Settings().Member(r.Self).Witness ||"},
		[]string{"TestStandInIsTheLastHolder"}, "a witness deletes the last copy of a message"},
	{build.Edit{File: "cluster/leader/voters.go", Old: "isTakenOver && d.canLeave(m)", New: "isTakenOver"},
		[]string{"TestMemberLeavesAfterBackfill"}, "a restart during its removal shuts out a member that has the only second copy"},
}

// formationControls covers the rules for hosts that form a cluster on their own.
var formationControls = []control{
	{build.Edit{File: "member/formation/survey.go",
		Old: `return fmt.Errorf("found no cluster, and a new one needs every expected member: %w", a.err)`, New: "continue"},
		[]string{"TestFormationHazards"}, "a silent member counts as empty"},
	{build.Edit{File: "member/formation/survey.go", Old: "case !r.IsEmpty:", New: "case false:"},
		[]string{"TestFormationHazards"}, "a cluster is founded although a host has data"},
	{build.Edit{File: "member/formation/candidate.go", Old: " && !isChanging", New: ""},
		[]string{"TestFormationHazards"}, "a host whose join was committed counts as empty"},
	{build.Edit{File: "member/formation/survey.go", Old: "case r.ForbidsFormation:", New: "case false:"},
		[]string{"TestFormationHazards"}, "unmounted disks lead to a second cluster despite forbid-formation"},
	{build.Edit{File: "member/formation/survey.go", Old: "case a.report.Process != process:", New: "case false:"},
		[]string{"TestFormationHazards"}, "a clone founds a cluster in the original's place"},
	{build.Edit{File: "member/formation/candidate.go", Old: "name != cfg.Name {", New: "false {"},
		[]string{"TestFormationHazards"}, "every host founds a cluster"},
	{build.Edit{File: "fsm/boundary.go", Old: "len(b.Voters) >= t.Params().MinVoters", New: "len(b.Voters) >= 2"},
		[]string{"TestFormationHazards"}, "mail is accepted before min-voters members have joined"},
}

func TestFormationControls(t *testing.T) { removeChecks(t, formationControls) }
func TestTopologyControls(t *testing.T)  { removeChecks(t, topologyControls) }
func TestControls(t *testing.T)          { removeChecks(t, controls) }
func TestOutageControls(t *testing.T)    { removeChecks(t, outageControls) }

// removeChecks removes each check in turn and expects its tests to fail.
// Without -controls, it only verifies that each edit still matches the source
// and that the tests exist.
func removeChecks(t *testing.T, list []control) {
	for _, c := range list {
		t.Run(c.edit.File, func(t *testing.T) {
			overlay, err := build.Overlay(t.TempDir(), c.edit)
			if err != nil {
				t.Fatal(err)
			}
			for _, test := range c.tests {
				checkExists(t, packageOfTest(c.edit.File, test), test)
			}
			if !*runControls {
				return
			}
			for _, test := range c.tests {
				cmd := exec.Command("go", "-C", filepath.Join("../..", packageOfTest(c.edit.File, test)), "test",
					"-vet=off", "-count=1", "-timeout=150s", "-overlay="+overlay, "-run=^"+test+"$")
				cmd.Env = append(cmd.Environ(), "SIM_ROUNDS=8") // for TestScenarios; some failures only show up with every third seed
				if test == "TestSeeds" {
					cmd.Env = append(cmd.Env, "SIM_SEEDS=2", "SIM_LENGTH=30s", "SIM_SHAPE=2x2+witness")
				}
				out, err := cmd.CombinedOutput()
				if err == nil || !strings.Contains(string(out), "--- FAIL: "+test) && !strings.Contains(string(out), "panic:") {
					t.Errorf("%s still passes even though %s: %v\n%.3000s", test, c.harm, err, out)
				}
			}
		})
	}
}

// checkExists fails if pkg doesn't have the test or subtest.
func checkExists(t *testing.T, pkg, test string) {
	name, subtest, _ := strings.Cut(test, "/")
	if err := testname.Check("../..", "^"+name+"$", pkg); err != nil {
		t.Error(err)
	}
	if subtest != "" && !hasSubtest(pkg, subtest) {
		t.Errorf("%s is neither a script nor an episode in %s", test, pkg)
	}
}

func hasSubtest(pkg, name string) bool {
	if pkg == "./lab/simulation" {
		return slices.ContainsFunc(simulation.Scenarios(), func(e simulation.Scenario) bool { return e.String() == name })
	}
	scripts, _ := filepath.Glob(filepath.Join("../../testdata", pkg, name+".*")) // a bad pattern matches nothing
	return len(scripts) > 0
}

// packageOverrides maps tests that don't follow packageOfTest's rules to their
// packages.
var packageOverrides = map[string]string{
	"TestPartialFailuresAreNotReportedAsOutage":               "./admin/status",
	"TestEarlierSuccessDoesNotHideFailure":                    "./member/queue",
	"TestMailOutlastsAFailureThatBlocksItsBounce":             "./member/queue",
	"TestUnreturnedMailIsKeptWhileTheStatusWarns":             "./member/queue",
	"TestHealedMemberVotesOnlyWithItsEntries":                 "./lab/simulation",
	"TestFormationHazards":                                    "./lab/simulation",
	"TestSeeds":                                               "./lab/simulation",
	"TestStandInIsTheLastHolder":                              "./lab/simulation",
	"TestMemberLeavesAfterBackfill":                           "./lab/simulation",
	"TestQuorumLossIsRecordedAsEvent":                         "./admin",
	"TestParametersThatRemoveMailImmediatelyNeedConfirmation": "./admin",
}

// packageOfTest returns the package that contains test, given the source file
// that it covers.
func packageOfTest(file, test string) string {
	if dir, ok := packageOverrides[test]; ok {
		return dir
	}
	if strings.HasPrefix(test, "TestScenarios/") {
		return "./lab/simulation"
	}
	if path.Dir(file) == "mailhost/replication" { // the model also runs the scheduler
		return "./mailhost/replication/scheduler"
	}
	if strings.HasPrefix(file, "fsm/") {
		return "./fsm"
	}
	if strings.HasPrefix(file, "member/queue/") {
		return "./member"
	}
	return "./" + path.Dir(file)
}
