package peering

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"mailraft/internal/mail"
	"mailraft/member/datadir"

	"github.com/hashicorp/raft"
)

// voteRule is what a member whose disk was set back may do.
//
// It has forgotten entries that it acknowledged, and votes that it gave. Its vote could elect
// a leader that lacks committed entries, or a second leader of the same term.
type voteRule struct {
	// If the other voters are no majority, no leader can be elected without this member. If all
	// voters answer, candidates has the addresses of those with the newest log. The vote must be in a
	// term after all that any voter knows.
	candidates []string
	after      uint64
	until      time.Time

	// The member may vote again when it has applied the entry catchUp of a leader that a
	// majority follows without it.
	term    uint64
	catchUp uint64
}

// candidacyMax is longer than a candidate waits for votes. After this time, no vote from
// before the start of this process counts.
const candidacyMax = 10 * time.Second

// MayVote implements cluster.Config.MayVote.
func (g *Greeter) MayVote(term uint64, candidate raft.ServerAddress) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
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
	return time.Now().Before(r.until) && term > r.after && slices.Contains(r.candidates, string(candidate))
}

// reviewVotes updates the rule after all voters were greeted, and ends it when this member has
// caught up. Only conversations since began count. The caller must hold mu.
func (g *Greeter) reviewVotes(voters []raft.Server, began time.Time, own greeting) {
	answers := []greeting{own}
	remembering := 0 // voters that have forgotten nothing
	for _, s := range voters {
		id, _ := mail.ParseMemberID(string(s.ID))
		p, ok := g.peers[id]
		if id == g.Identity.ID || !ok || p.at.Before(began) || p.refused != "" || p.denies != "" {
			continue
		}
		answers = append(answers, p.greeting)
		if !p.SetBack {
			remembering++
		}
	}
	all := len(answers) == len(voters)
	// A candidate that none of them knows cannot have a majority, not even with a forgotten vote.
	enough := remembering >= len(voters)-len(voters)/2
	if all || enough {
		g.reviewLeader(answers, own)
	}
	g.votes.candidates = nil
	if all && remembering <= len(voters)/2 {
		if !enough && !slices.ContainsFunc(answers, func(a greeting) bool { return a.Leads }) {
			g.markRollback(newestOf(answers).Time)
		}
		g.votes.candidates, g.votes.after = findNewest(answers)
		g.votes.until = began.Add(2 * surveyTime)
	}
}

// reviewLeader ends the rule if this member has caught up with a leader whose term is the
// highest that the voters know. Then no vote that this member has forgotten can matter.
func (g *Greeter) reviewLeader(answers []greeting, own greeting) {
	var leader greeting
	for _, a := range answers {
		if a.Term > leader.Term || a.Term == leader.Term && a.Leads {
			leader = a
		}
	}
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

// newestOf returns the answer of a member with the newest log.
func newestOf(answers []greeting) greeting {
	newest := answers[0]
	for _, a := range answers {
		if newest.isOlder(&a) {
			newest = a
		}
	}
	return newest
}

// findNewest returns the addresses of the members with the newest log, and the highest term
// that any member knows.
func findNewest(answers []greeting) (addrs []string, term uint64) {
	newest := newestOf(answers)
	for _, a := range answers {
		term = max(term, a.Term)
		if !a.isOlder(&newest) {
			addrs = append(addrs, a.Address)
		}
	}
	return addrs, term
}
