package leader

import (
	"slices"
	"testing"
	"time"

	"mailraft/cluster"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// withVoters returns cluster settings in which all the given members are voters.
func withVoters(members ...tables.Member) *tables.Settings {
	s := &tables.Settings{Members: members}
	for _, m := range members {
		s.Boundary.Voters = append(s.Boundary.Voters, m.ID)
	}
	return s
}

// Content that is only needed for the Safety Net counts too, because the
// departing member may hold one of its two copies.
func TestMemberLeavesOnlyWhenItsMailIsSafe(t *testing.T) {
	const index = 100
	complete := func(ids ...mail.MemberID) (beats []cluster.Heartbeat) {
		for _, id := range ids {
			beats = append(beats, cluster.Heartbeat{Member: id, Complete: index, CompleteActive: index})
		}
		return beats
	}
	onlyActive := cluster.Heartbeat{Member: 2, Complete: index - 1, CompleteActive: index}
	stalled := cluster.Heartbeat{Member: 2, Complete: index, CompleteActive: index, Stalled: true}
	m1, m2, m3 := tables.Member{ID: 1}, tables.Member{ID: 2}, tables.Member{ID: 3}
	other4, other5 := tables.Member{ID: 4, Shard: 1}, tables.Member{ID: 5, Shard: 1}
	witness := tables.Member{ID: 6, Witness: true}
	draining, drained := tables.Member{ID: 1, Draining: true}, tables.Member{ID: 1, Draining: true, DrainedAt: 1}
	retired := tables.Member{ID: 2, RetiredAt: 1}
	for _, c := range []struct {
		name      string
		remaining *tables.Settings
		beats     []cluster.Heartbeat
		want      bool
	}{
		{"both are complete", withVoters(m1, m2), complete(1, 2), true},
		{"two of three are complete", withVoters(m1, m2, m3), complete(1, 2), true},
		{"one of two is complete", withVoters(m1, m2), complete(1), false},
		{"one has only active content", withVoters(m1, m2, m3), append(complete(1), onlyActive), false},
		{"one is stalled", withVoters(m1, m2, m3), append(complete(1), stalled), false},
		{"one is no voter", withVoters(m1, m2, m3), complete(1, 4), false},
		{"a witness has none of the mail", withVoters(m1, m2, witness), complete(1, 6), false},
		{"the last member of the shard is complete", withVoters(m1, witness), complete(1), true},
		{"another shard has none of the mail", withVoters(m1, m2, other4, other5), complete(1, 4, 5), false},
		{"another shard may need the leaving member as a stand-in", withVoters(m1, m2, other4, other5), complete(1, 2, 4), false},
		{"a shard that is removed still has mail", withVoters(draining, other4, other5), complete(1, 4, 5), false},
		{"the mail of a retired member is only on drained ones", withVoters(drained, retired), complete(1), false},
		{"a shard that is removed is empty", withVoters(drained, other4, other5), complete(4, 5), true},
	} {
		if got := isMailSafe(c.remaining, &tables.Member{ID: 9}, byMember(c.beats...), index); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

// The other member only counts as drained because it handed all its mail to
// this one. If both left, the mail would be lost.
func TestLastMemberOfADrainedShardDoesNotLeaveWhileItIsDown(t *testing.T) {
	s := withVoters(tables.Member{ID: 1, Up: true, Draining: true, Leaving: true, DrainedAt: 1})
	last := tables.Member{ID: 2, Draining: true, Leaving: true, Remaining: 5}
	s.Members = append(s.Members, last)
	if isMailSafe(s, &last, byMember(cluster.Heartbeat{Member: 1, Complete: 100}), 100) {
		t.Error("the member was allowed to leave")
	}
}

func TestObserversExcludeDownMembersAndWitnesses(t *testing.T) {
	const now = time.Hour
	m1, m2 := tables.Member{ID: 1, Up: true}, tables.Member{ID: 2, Up: true}
	witness := tables.Member{ID: 3, Up: true, Witness: true}
	heard := func(m1Ago time.Duration) []cluster.Heartbeat {
		return []cluster.Heartbeat{{Member: 1, At: now - m1Ago}, {Member: 2, At: now}, {Member: 3, At: now}}
	}
	restarted := func(members int, secondLast time.Duration) []cluster.Heartbeat {
		beats := heard(0)
		for i := range members {
			beats[i].Restarts = [2]time.Duration{secondLast, now}
		}
		return beats
	}
	for _, c := range []struct {
		name    string
		first   tables.Member
		beats   []cluster.Heartbeat
		termAge time.Duration
		want    []mail.MemberID
	}{
		{"all run", m1, heard(0), time.Minute, []mail.MemberID{1, 2}},
		{"one is down", tables.Member{ID: 1}, heard(0), time.Minute, []mail.MemberID{2}},
		{"one is briefly silent", m1, heard(20 * time.Second), time.Minute, []mail.MemberID{1, 2}},
		{"one is silent for failover-after", m1, heard(30 * time.Second), time.Minute, []mail.MemberID{2}},
		{"one has not reported to a new leader", m1, heard(0)[1:], time.Second, []mail.MemberID{1, 2}},
		{"one has never reported to this leader", m1, heard(0)[1:], time.Minute, []mail.MemberID{2}},
		{"one has restarted once", m1, restarted(1, 0), now, []mail.MemberID{1, 2}},
		{"one restarts occasionally", m1, restarted(1, now-5*time.Minute), now, []mail.MemberID{1, 2}},
		{"one keeps restarting", m1, restarted(1, now-25*time.Second), now, []mail.MemberID{2}},
		{"both keep restarting", m1, restarted(2, now-25*time.Second), now, []mail.MemberID{1, 2}},
		{"the leader hears only itself", m1, heard(0)[1:2], time.Minute, nil},
	} {
		s := withVoters(c.first, m2, witness)
		s.Params.FailoverAfter = 30 * time.Second
		if got := selectObservers(s, byMember(c.beats...), now-c.termAge, now); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func byMember(list ...cluster.Heartbeat) cluster.Heartbeats {
	beats := cluster.Heartbeats{}
	for _, beat := range list {
		beats[beat.Member] = beat
	}
	return beats
}
