package member

import (
	"testing"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/pressure"
)

func TestExhaustedMemberIsOnlyNeededWithoutAnotherQuorum(t *testing.T) {
	full := pressure.Of(pressure.Resource{Name: pressure.Disk, Level: pressure.High, Value: 1, High: 1 << 30})
	for _, c := range []struct {
		name      string
		exhausted []mail.MemberID
		down      mail.MemberID
		silent    []mail.MemberID
		want      bool // for the first exhausted member
	}{
		{name: "one voter", exhausted: []mail.MemberID{1}},
		{name: "the leader, which reports twice", exhausted: []mail.MemberID{1, 1}},
		{name: "two voters", exhausted: []mail.MemberID{1, 2}, want: true},
		{name: "another voter is down", exhausted: []mail.MemberID{1}, down: 3, want: true},
		{name: "another voter has just died", exhausted: []mail.MemberID{1}, silent: []mail.MemberID{3}, want: true},
		{name: "non-voter", exhausted: []mail.MemberID{4, 1}, down: 3},
	} {
		var s tables.Settings
		s.Boundary.Voters = []mail.MemberID{1, 2, 3}
		for _, id := range []mail.MemberID{1, 2, 3, 4} {
			s.Members = append(s.Members, tables.Member{ID: id, Up: id != c.down})
		}
		var members []pressure.Member
		for _, id := range c.exhausted {
			members = append(members, pressure.Member{ID: id, Pressure: full})
		}

		if got := describeMembers(&s, members, c.silent)[0].IsNeeded; got != c.want {
			t.Errorf("%s: IsNeeded is %t, want %t", c.name, got, c.want)
		}
	}
}
