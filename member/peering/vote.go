package peering

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"mailraft/internal/mail"
	"mailraft/member/datadir"

	"github.com/hashicorp/raft"
)

// This file decides when a member may vote whose disk was rolled back, that is, restored from an old image. A voter that is
// not rolled back is intact.
//
// Such a member has forgotten entries that it acknowledged, and votes that it gave. Its vote could elect a leader that
// lacks committed entries, or a second leader of the same term. So it greets the other voters every second, and their
// greetings decide:
//
//  1. Normally the member votes again only when it has caught up with the leader (reviewLeader).
//  2. But if the intact voters are no majority, no leader can be elected without the others. As an exception, the
//     member then votes for the member with the newest log (reviewVotes).
//
// DESIGN.md has the proof.

// voteRule has the progress of a member that is rolled back towards its next vote.
type voteRule struct {
	// The member has caught up when it has applied the entry catchUp, which was the last entry of the
	// leader of this term.
	term    uint64
	catchUp uint64

	// The votes that the exception allows.
	candidates []mail.MemberID // the members with the newest log; empty if the exception does not apply
	after      uint64          // the highest term that any voter knows; the vote must be in a later term
	until      time.Time       // the answers are too old after this time
}

// candidacyMax is longer than a candidate waits for votes. After this time, no vote from
// before the start of this process counts.
const candidacyMax = 10 * time.Second

// MayVote returns an error if this member must not give a vote. It implements cluster.Config.MayVote. g.healing has the term and
// the end of the leader's log at the time when this member gave up a damaged log, and is zero if it never did.
func (g *Greeter) MayVote(term uint64, candidate raft.ServerAddress) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.reviewHealing()

	switch {
	case term <= g.healing.Term:
		return errors.New("this member may have voted in this term before its log was corrupted")
	case !g.greeted:
		return errors.New("this member has not yet confirmed with the others that it can vote")
	case g.condition.kind == normal:
		return nil
	case g.condition.kind == rolledBack && g.votes.allows(term, candidate):
		return nil
	}
	return fmt.Errorf("this member is not voting: %s", g.condition.reason)
}

// allows reports whether a member whose disk was rolled back may give this vote, although it has not caught up.
func (r *voteRule) allows(term uint64, candidate raft.ServerAddress) bool {
	id, _ := mail.SplitContact(string(candidate))
	isStillValid := time.Now().Before(r.until)
	isNewTerm := term > r.after // in a known term, the member may have voted before
	return isStillValid && isNewTerm && slices.Contains(r.candidates, id)
}

// reviewVotes updates the rule after all voters were greeted, and ends it when this member has caught up. Only
// conversations since began count. own is the greeting of this member. The caller must hold mu.
func (g *Greeter) reviewVotes(voters []mail.MemberID, began time.Time, own greeting) {
	answers := []greeting{own}
	intact := 0
	for _, id := range voters {
		p, ok := g.peers[id]
		hasAnswered := ok && !p.at.Before(began)
		isUsable := hasAnswered && p.agrees()
		if id == g.Identity.ID || !isUsable {
			continue
		}
		answers = append(answers, p.greeting)
		if !p.RolledBack {
			intact++
		}
	}

	// A voter that has not answered could lead a later term, elected with a vote that this member has forgotten. That is
	// impossible if every majority includes an intact voter that has answered, because that voter would know the term.
	haveAllAnswered := len(answers) == len(voters)
	hasEnoughIntact := overlapsEveryMajority(intact, len(voters))
	if haveAllAnswered || hasEnoughIntact {
		g.reviewLeader(answers, own)
	}

	// The exception needs the answers of all voters, because a silent one may have the newest log. That log has every
	// committed entry that is still on any disk.
	g.votes.candidates = nil
	canElectWithoutUs := intact > len(voters)/2
	if canElectWithoutUs || !haveAllAnswered {
		return
	}

	// Committed entries may be on no disk any more, unless there are enough intact voters, or a leader, which has them all.
	// markRollback notes that mail may be missing from the given time on, so that the operator is warned.
	hasLeader := slices.ContainsFunc(answers, func(a greeting) bool { return a.Leads })
	if !hasEnoughIntact && !hasLeader {
		g.markRollback(slices.MaxFunc(answers, compareLogs).Time)
	}
	g.votes.candidates, g.votes.after = findNewest(answers)
	g.votes.until = began.Add(2 * surveyTime)
}

// reviewLeader ends the rule if this member has caught up with a leader whose term is the highest that the voters know.
// Then its log has every entry that it ever acknowledged, and no vote that it has forgotten can matter.
func (g *Greeter) reviewLeader(answers []greeting, own greeting) {
	leader := findLatestTerm(slices.Values(answers))
	switch {
	case !leader.Leads:
		// The highest term has no leader yet.
	case time.Since(g.started) < candidacyMax:
		// A candidate may still count a vote that this member gave before its start.
	case g.votes.term != leader.Term:
		// The leader is new, so the present end of its log becomes the goal.
		g.votes.term, g.votes.catchUp = leader.Term, leader.Last
	case own.History.Applied >= g.votes.catchUp && own.Term == leader.Term:
		g.resumeVoting()
	}
}

// findLatestTerm returns an answer from the highest term: that of its leader, if the leader has answered.
func findLatestTerm(answers iter.Seq[greeting]) (latest greeting) {
	for a := range answers {
		leadsLatestTerm := a.Term == latest.Term && a.Leads
		if a.Term > latest.Term || leadsLatestTerm {
			latest = a
		}
	}
	return latest
}

// reviewHealing lets a member vote again that has given up a damaged log (heal.go), as soon as it has all entries again.
// It need not ask the voters, because it did so before it gave up the log. That holds only for the process that has
// asked, because a later one may run on an old image. The caller must hold mu.
func (g *Greeter) reviewHealing() {
	applied, _ := g.State.Applied()
	hasThisProcessHealed := g.healing.At != 0 && g.healing.Start == g.Identity.Starts
	isHealing := g.condition.kind == rolledBack && hasThisProcessHealed
	if isHealing && applied >= g.healing.Index {
		g.resumeVoting()
	}
}

// resumeVoting ends the condition rolledBack. The caller must hold mu.
func (g *Greeter) resumeVoting() {
	if err := g.Identity.ClearMark(datadir.MarkRolledBack); err != nil {
		g.Fatal(err)
		return
	}

	// The last conversations are about the old log, and must not roll the member back again.
	g.condition, g.votes = condition{}, voteRule{}
	for id, p := range g.peers {
		p.knowsMore = false
		g.peers[id] = p
	}
	g.Logger.Info("this member has caught up and resumed voting")
}

// findNewest returns the members with the newest log, and the highest term
// that any member knows.
func findNewest(answers []greeting) (ids []mail.MemberID, term uint64) {
	newest := slices.MaxFunc(answers, compareLogs)
	for _, a := range answers {
		term = max(term, a.Term)
		if compareLogs(a, newest) == 0 {
			ids = append(ids, a.sender)
		}
	}
	return ids, term
}
