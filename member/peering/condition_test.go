package peering

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"mailraft/internal/mail"
)

func TestDecide(t *testing.T) {
	const m1, m2, m3, m4, m5 = mail.MemberID(1), mail.MemberID(2), mail.MemberID(3), mail.MemberID(4), mail.MemberID(5)
	three, five := []mail.MemberID{m1, m2, m3}, []mail.MemberID{m1, m2, m3, m4, m5}
	type peers = map[mail.MemberID]peer
	accepts := peer{Generation: 1, HasLease: true}
	atWork := peer{Generation: 1, HadLeaseRecently: true}
	denies := peer{greeting: accepts.greeting, theirDenial: "it has another history"}
	powerless := denies
	powerless.HasLease = false
	knows := accepts
	knows.saysWeRolledBack, knows.name = true, "m2"
	recovered := func(voters int) peer {
		return peer{Generation: 2, OtherVoters: make([]string, voters-1), HasLease: true, theirDenial: "m1 was lost", name: "m2"}
	}
	drill, removed := recovered(2), recovered(2)
	drill.HasLease, removed.isSuspect = false, true
	grown := peer{Generation: 1, OtherVoters: make([]string, 2), HasLease: true, theirDenial: "its history diverged"}
	former, rejoined := grown, grown
	former.isSuspect, rejoined.Generation = true, 2
	sole := localMember{id: m1, hadLeaseRecently: true, voters: three[:1], isAlone: true}
	working := localMember{id: m1, hadLeaseRecently: true, voters: five}
	for _, c := range []struct {
		name   string
		self   localMember
		peers  peers
		kind   kind
		reason string
	}{
		{"no answer yet", localMember{id: m1, voters: three}, nil, normal, ""},
		{"all accept it", localMember{id: m1, voters: three}, peers{m2: accepts, m3: accepts}, normal, ""},
		{"one of three denies it", localMember{id: m1, voters: three}, peers{m2: denies, m3: accepts}, normal, ""},
		{"a majority denies it", localMember{id: m1, voters: three}, peers{m2: denies, m3: denies}, unusable, "another history"},
		{"a majority without a quorum denies it", localMember{id: m1, voters: three}, peers{m2: denies, m3: powerless}, normal, ""},
		{"two of five deny it", localMember{id: m1, voters: five}, peers{m2: denies, m3: denies, m4: accepts}, normal, ""},
		{"members that are no voters deny it", localMember{id: m1, voters: three}, peers{m2: denies, m4: denies, m5: denies}, normal, ""},
		{"one member knows that it had more", localMember{id: m1, voters: three}, peers{m2: knows, m3: accepts}, rolledBack, "according to m2"},
		{"the boundary was recovered without it", localMember{id: m1, generation: 1, voters: three}, peers{m2: recovered(1)}, waiting, "recovered on m2"},
		{"its majority works beside a recovered member", localMember{id: m1, generation: 1, hadLeaseRecently: true, voters: three}, peers{m2: recovered(1)}, normal, ""},
		{"it was restarted while its majority works", localMember{id: m1, voters: three}, peers{m2: recovered(1), m3: atWork}, normal, ""},
		{"one member of a recovered boundary", working, peers{m2: recovered(2)}, normal, ""},
		{"two members of a recovered boundary", working, peers{m2: recovered(2), m4: recovered(2)}, waiting, "recovered on m2"},
		{"two members that were each recovered alone", working, peers{m2: recovered(1), m3: recovered(1)}, normal, ""},
		{"two members of a drill without a quorum", working, peers{m2: drill, m4: drill}, normal, ""},
		{"a removed member claims a recovery", localMember{id: m1, voters: three}, peers{m4: removed}, normal, ""},
		{"two later members deny a sole voter", sole, peers{m2: grown, m3: grown}, unusable, "continued without"},
		{"one later member denies a sole voter", sole, peers{m2: grown}, normal, ""},
		{"former members deny a sole voter", sole, peers{m2: former, m3: former}, normal, ""},
		{"two later members deny one of two voters", localMember{id: m1, voters: three[:2]}, peers{m3: grown, m4: grown}, normal, ""},
		{"three later members deny one of two voters", localMember{id: m1, voters: three[:2]}, peers{m3: grown, m4: grown, m5: grown}, unusable, "continued without"},
		{"members that rejoined deny an image of the survivor", localMember{id: m1, generation: 2, voters: three, isAlone: true}, peers{m4: rejoined, m5: rejoined}, unusable, "continued without"},
		{"two later members deny an image that was recovered", localMember{id: m1, generation: 2, voters: three[:1], isAlone: true}, peers{m2: grown, m3: grown}, unusable, "continued without"},
		{"recovered, but the majority continues", localMember{id: m1, generation: 2, hadLeaseRecently: true, voters: three}, peers{m2: denies, m3: denies}, unusable, "continued without"},
	} {
		c.self.generation = max(c.self.generation, 1)
		if got := decideCondition(c.self, c.peers); got.kind != c.kind || !strings.Contains(got.reason, c.reason) {
			t.Errorf("%s: %+v", c.name, got)
		}
	}
}

// A single peer makes random claims, as a clone, a disk image from a drill, a
// recovered member or an attacker might. A member of a working majority must
// ignore them all.
func TestOnePeerCannotStopAMajority(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	maybe := func() bool { return rng.IntN(2) == 0 }
	maybeText := func() string { return []string{"", "no"}[rng.IntN(2)] }
	for range 20_000 {
		self := localMember{id: 1, generation: 2, hadLeaseRecently: true, voters: []mail.MemberID{1, 2, 3, 4, 5}[:1+rng.IntN(5)]}
		claims := greeting{Generation: rng.Uint64N(4), OtherVoters: make([]string, rng.IntN(3)), HasLease: maybe(), HadLeaseRecently: maybe()}
		p := peer{greeting: claims, theirDenial: maybeText(), ourDenial: maybeText(), waitReason: maybeText(), saysWeRolledBack: maybe(), isSuspect: maybe()}
		id := mail.MemberID(1 + rng.IntN(6))
		if got := decideCondition(self, map[mail.MemberID]peer{id: p}); got.kind != normal {
			t.Fatalf("%+v believed member %v: %s\n%+v", self, id, got.reason, p)
		}
	}
}

// Members that were rolled back together elect whichever has the newest log.
func TestNewestLogs(t *testing.T) {
	for _, c := range []struct {
		name    string
		answers []greeting
		ids     []mail.MemberID
		term    uint64
	}{
		{"longer log", []greeting{{sender: 1, LastTerm: 2, LastIndex: 5, Term: 2}, {sender: 2, LastTerm: 2, LastIndex: 6, Term: 3}}, []mail.MemberID{2}, 3},
		{"later term", []greeting{{sender: 1, LastTerm: 3, LastIndex: 5, Term: 3}, {sender: 2, LastTerm: 2, LastIndex: 9, Term: 7}}, []mail.MemberID{1}, 7},
		{"equal logs", []greeting{{sender: 1, LastTerm: 2, LastIndex: 5}, {sender: 2, LastTerm: 2, LastIndex: 5}, {sender: 3, LastTerm: 1, LastIndex: 9}}, []mail.MemberID{1, 2}, 0},
	} {
		ids, term := newestLogs(c.answers)
		if !slices.Equal(ids, c.ids) || term != c.term {
			t.Errorf("%s: %v, term %d", c.name, ids, term)
		}
	}
}
