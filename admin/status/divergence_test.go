package status

import (
	"slices"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/internal/mail"
)

func TestStatusNamesTheMemberWhoseStateDiffers(t *testing.T) {
	type hashes = []api.MarkHash
	at := func(index uint64, hash string) api.MarkHash {
		return api.MarkHash{Mark: api.Mark{Index: index, At: admintest.Start}, Hash: hash}
	}
	otherHistory := at(5, "b")
	otherHistory.Mark.At++
	m2Differs := []string{"state on m2 differs from m1, m3 at log entry 5"}
	replaceM2 := []string{"systemctl stop mailraft", "mailraft boundary token --replace m2"}

	for _, c := range []struct {
		name       string
		m1, m2, m3 hashes
		reasons    []string
		commands   []string
	}{
		{name: "equal", m1: hashes{at(5, "a")}, m2: hashes{at(5, "a")}, m3: hashes{at(5, "a")}},
		{name: "a member is behind", m1: hashes{at(9, "b")}, m2: hashes{at(5, "a")}, m3: hashes{at(9, "b")}},
		{name: "a member is new", m1: hashes{at(5, "a")}, m3: hashes{at(5, "a")}},
		{name: "an index was used again", m1: hashes{at(5, "a")}, m2: hashes{otherHistory}, m3: hashes{at(5, "a")}},
		{
			name: "the states are equal again",
			m1:   hashes{at(9, "c"), at(5, "a")}, m2: hashes{at(9, "c"), at(5, "b")}, m3: hashes{at(9, "c"), at(5, "a")},
		},
		{
			name: "one member differs",
			m1:   hashes{at(5, "a")}, m2: hashes{at(5, "b")}, m3: hashes{at(5, "a")},
			reasons: m2Differs, commands: replaceM2,
		},
		{
			name: "the member that differs has not finished the next hash",
			m1:   hashes{at(9, "c"), at(5, "a")}, m2: hashes{at(5, "b")}, m3: hashes{at(9, "c"), at(5, "a")},
			reasons: m2Differs, commands: replaceM2,
		},
		{
			name: "the member that replies differs",
			m1:   hashes{at(5, "b")}, m2: hashes{at(5, "a")}, m3: hashes{at(5, "a")},
			reasons:  []string{"state on m1 differs from m2, m3 at log entry 5"},
			commands: []string{"systemctl stop mailraft", "mailraft boundary token --replace m1"},
		},
		{
			name: "the deciding member has no hash",
			m1:   hashes{at(5, "a")}, m2: hashes{at(5, "b")},
			reasons:  []string{"member states have diverged at log entry 5: m1 vs. m2"},
			commands: []string{"mailraft state hash"},
		},
		{
			name: "all members differ",
			m1:   hashes{at(5, "a")}, m2: hashes{at(5, "b")}, m3: hashes{at(5, "c")},
			reasons: []string{"state on m2, m3 differs from m1 at log entry 5"}, commands: replaceM2,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := admintest.New(t)
			b.Reported = map[mail.MemberID]api.MemberReport{
				admintest.M1: {Hashes: c.m1},
				admintest.M2: {Hashes: c.m2},
				admintest.M3: {Hashes: c.m3},
			}

			st := currentStatus(t, b)
			if !slices.Equal(st.Reasons, c.reasons) {
				t.Errorf("got reasons %q, want %q", st.Reasons, c.reasons)
			}
			if got := listCommands(st); !slices.Equal(got, c.commands) {
				t.Errorf("got commands %q, want %q", got, c.commands)
			}
		})
	}
}
