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

// voteRule says when a member may vote whose disk was set back, that is, restored from an old image.
//
// Such a member has forgotten entries that it acknowledged, and votes that it gave. Its vote could elect
// a leader that lacks committed entries, or a second leader of the same term. So it does not vote until it has
// caught up, with one exception. DESIGN.md has the proof.
type voteRule struct {
	// The exception: if so many members were set back that the rest is no majority, no leader can be elected
	// without them. They may vote if all voters have answered, and only for a member with the newest log.
	candidates []mail.MemberID // the members with the newest log
	after      uint64          // the highest term that any voter knows; the vote must be in a later term
	until      time.Time       // the answers are too old after this time

	// The member has caught up when it has applied the entry catchUp, which was the last entry of the
	// leader of this term.
	term    uint64
	catchUp uint64
}

// candidacyMax is longer than a candidate waits for votes. After this time, no vote from
// before the start of this process counts.
const candidacyMax = 10 * time.Second

// MayVote returns an error if this member must not give a vote. It implements cluster.Config.MayVote.
func (g *Greeter) MayVote(term uint64, candidate raft.ServerAddress) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.reviewHealing()
	switch {
	case term <= g.healing.Term:
		return errors.New("this member may have voted in this term before its log was damaged")
	case !g.greeted:
		return errors.New("this member has not asked the others yet whether it may vote")
	case g.condition.kind == normal:
		return nil
	case g.condition.kind == setBack && g.votes.allows(term, candidate):
		return nil
	}
	return fmt.Errorf("this member does not vote: %s", g.condition.reason)
}

// allows reports whether a member whose disk was set back may give this vote, although it has not caught up.
func (r *voteRule) allows(term uint64, candidate raft.ServerAddress) bool {
	id, _ := mail.SplitContact(string(candidate))
	return time.Now().Before(r.until) && term > r.after && slices.Contains(r.candidates, id)
}

// reviewVotes updates the rule after all voters were greeted, and ends it when this member has
// caught up. Only conversations since began count. The caller must hold mu.
func (g *Greeter) reviewVotes(voters []mail.MemberID, began time.Time, own greeting) {
	answers := []greeting{own}
	remembering := 0 // voters that have forgotten nothing
	for _, id := range voters {
		p, ok := g.peers[id]
		hasAnswered := ok && !p.at.Before(began)
		if id == g.Identity.ID || !hasAnswered || !p.agrees() {
			continue
		}
		answers = append(answers, p.greeting)
		if !p.SetBack {
			remembering++
		}
	}

	all := len(answers) == len(voters)
	// With so many answers, a candidate that none of these voters knows cannot have a majority, not even with a
	// vote that this member has forgotten.
	enough := remembering >= len(voters)-len(voters)/2
	if all || enough {
		g.reviewLeader(answers, own)
	}

	g.votes.candidates = nil
	if all && remembering <= len(voters)/2 { // the exception, see voteRule
		if !enough && !slices.ContainsFunc(answers, func(a greeting) bool { return a.Leads }) {
			g.markRollback(slices.MaxFunc(answers, compareLogs).Time)
		}
		g.votes.candidates, g.votes.after = findNewest(answers)
		g.votes.until = began.Add(2 * surveyTime)
	}
}

// reviewLeader ends the rule if this member has caught up with a leader whose term is the
// highest that the voters know. Then no vote that this member has forgotten can matter.
func (g *Greeter) reviewLeader(answers []greeting, own greeting) {
	leader := findLatestTerm(slices.Values(answers))
	if !leader.Leads || time.Since(g.started) < candidacyMax {
		return
	}
	if g.votes.term != leader.Term {
		g.votes.term, g.votes.catchUp = leader.Term, leader.Last
		return
	}
	if own.History.Applied < g.votes.catchUp || own.Term != leader.Term {
		return
	}
	g.resumeVoting()
}

// findLatestTerm returns an answer from the highest term: that of its leader, if the leader has answered.
func findLatestTerm(answers iter.Seq[greeting]) (latest greeting) {
	for a := range answers {
		if a.Term > latest.Term || a.Term == latest.Term && a.Leads {
			latest = a
		}
	}
	return latest
}

// reviewHealing lets a member vote that has healed itself, and has all entries again. That holds only for the process
// that has asked the others, because a later one may run on an old image. The caller must hold mu.
func (g *Greeter) reviewHealing() {
	applied, _ := g.State.Applied()
	isHealing := g.condition.kind == setBack && g.healing.At != 0 && g.healing.Start == g.Identity.Starts
	if isHealing && applied >= g.healing.Index {
		g.resumeVoting()
	}
}

// resumeVoting ends the condition setBack. The caller must hold mu.
func (g *Greeter) resumeVoting() {
	if err := g.Identity.ClearMark(datadir.MarkSetBack); err != nil {
		g.Fatal(err)
		return
	}
	g.condition, g.votes = condition{}, voteRule{}
	for id, p := range g.peers {
		p.knowsMore = false
		g.peers[id] = p
	}
	g.Logger.Info("this member has caught up and votes again")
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
