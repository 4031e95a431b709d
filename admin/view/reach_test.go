package view

import (
	"testing"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

func TestMemberIsUnheardOnlyIfWholeQuorumCannotReachIt(t *testing.T) {
	const self, other, witness mail.MemberID = 1, 2, 3
	type byMember = map[mail.MemberID]api.MemberReport
	cases := map[string]struct {
		reports byMember
		want    api.Reachability
	}{
		"it replies":      {reports: byMember{self: {}, other: {}}, want: api.Reachable},
		"it is dead":      {reports: byMember{self: {}, witness: {}}, want: api.Unreachable},
		"we are cut off":  {reports: byMember{self: {}}},
		"one link is cut": {reports: byMember{self: {}, witness: {Connected: []mail.MemberID{other}}}, want: api.Reachable},
	}
	for name, c := range cases {
		if got := reachability(other, api.Reports{Self: self, ByMember: c.reports}, []mail.MemberID{self, other, witness}); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
