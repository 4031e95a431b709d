package status

import (
	"slices"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/internal/mail"
)

func TestDifferentSettings(t *testing.T) {
	settings := func(rate string, networks ...string) api.MemberReport {
		return api.MemberReport{Settings: api.Settings{Values: map[string]string{"rate": rate}, Lists: map[string][]string{"networks": networks}}}
	}
	for _, c := range []struct {
		name       string
		m1, m2, m3 api.MemberReport
		want       []string
	}{
		{"equal", settings("1/s", "a"), settings("1/s", "a"), settings("1/s", "a"), nil},
		{"a member reports none", settings("1/s", "a"), settings("1/s", "a"), api.MemberReport{}, nil},
		{"a value", settings("1/s"), settings("2/s"), settings("1/s"), []string{"settings differ between members: rate is 1/s on m1, m3, and 2/s on m2"}},
		{"an item", settings("1/s", "a", "b"), settings("1/s", "b"), settings("1/s", "b"), []string{"settings differ between members: networks is missing a on m2, m3"}},
	} {
		b := admintest.New(t)
		b.Reported = map[mail.MemberID]api.MemberReport{admintest.M1: c.m1, admintest.M2: c.m2, admintest.M3: c.m3}
		if got := currentStatus(t, b).Reasons; !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// "check" doesn't print an action's host until the pair exists, so the label
// has to say where to run it.
func TestUnconnectedServerIsNamed(t *testing.T) {
	trusting := func(networks ...string) api.MemberReport {
		return api.MemberReport{Settings: api.Settings{Values: map[string]string{}, Lists: map[string][]string{"relay-networks": networks}}}
	}
	st := api.Status{Boundary: api.BoundaryInfo{Voters: 3}, Members: []api.MemberInfo{
		{ID: 1, Name: "mbx1", Address: "192.0.2.11:8025"},
		{ID: 2, Name: "mbx2", Address: "192.0.2.12:8025"},
		{ID: 3, Name: "witness", Witness: true},
	}}
	evaluate(&st, facts{reports: map[mail.MemberID]api.MemberReport{1: trusting(), 2: trusting("192.0.2.11/32", "192.0.2.12/32")}})
	if !slices.ContainsFunc(st.Actions, func(a api.Action) bool { return a.Label == "Connect mbx1" && a.Command == connectHost }) {
		t.Errorf("got %+v", st.Actions)
	}
}

// Every member's status lists all members' problems, without duplicates.
func TestStatusIncludesOtherMembersProblems(t *testing.T) {
	b := admintest.New(t)
	b.Member.Faults = []string{"a file is missing"}
	self := []string{"m1: a file is missing"}
	m2 := api.MemberStatus{Name: "m2", Faults: []string{"its certificate expires"}}
	b.Reported = map[mail.MemberID]api.MemberReport{admintest.M2: {MemberStatus: m2}}
	st := currentStatus(t, b)
	if want := []string{"m1: a file is missing", "m2: its certificate expires"}; !slices.Equal(st.Reasons, want) {
		t.Errorf("got %q, want %q", st.Reasons, want)
	}
	if got := st.Members[0].Problems; !slices.Equal(got, self) {
		t.Errorf("m1 reports %+v, want %q", got, self)
	}
}
