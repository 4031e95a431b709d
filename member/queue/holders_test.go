package queue

import (
	"testing"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

type fixedSettings struct{ settings tables.Settings }

func (f *fixedSettings) Settings() *tables.Settings { return &f.settings }

// A copy on the drained member 2 is sufficient, because member 3 may be dead
// but not yet marked down. Uploads still wait briefly for member 3, so that
// member 2 remains drained as long as member 3 is working.
func TestDrainedHolderIsTheLastResort(t *testing.T) {
	state := &fixedSettings{settings: tables.Settings{
		Params:   params.Defaults,
		Boundary: tables.Boundary{Voters: []mail.MemberID{1, 2, 3}},
		Members:  []tables.Member{{ID: 1, Up: true}, {ID: 2, Up: true, Draining: true, DrainedAt: 1}, {ID: 3, Up: true}},
	}}
	h := NewHolders(1, state)
	withDrained := []mail.MemberID{1, 2}
	if !h.MeetsShadowRule(withDrained) {
		t.Error("MeetsShadowRule = false with a copy on the drained member, want true")
	}
	if h.Preferred(withDrained) {
		t.Error("upload wouldn't wait for the member that's in service")
	}
	state.settings.Members[2].Up = false
	if !h.Preferred(withDrained) {
		t.Error("upload would wait for a member that's down")
	}
}

func TestWitnessStandsInWhileTheShardHasNoShadowServer(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*tables.Settings)
		voters  []mail.MemberID
		suffice bool
	}{
		"both members": {voters: []mail.MemberID{1, 2}, suffice: true},
		"one member":   {voters: []mail.MemberID{1}},
		"one member, and shadow failures are allowed": {
			change: func(s *tables.Settings) { s.Params.RejectMessageOnShadowFailure = false },
			voters: []mail.MemberID{1},
		},
		"one member, and redundancy is off": {
			change:  func(s *tables.Settings) { s.Params.ShadowRedundancyEnabled = false },
			voters:  []mail.MemberID{1},
			suffice: true,
		},
		"the other member is drained": {
			change: func(s *tables.Settings) { s.Members[1].Draining = true },
			voters: []mail.MemberID{1, 2},
		},
		"one member and the witness": {voters: []mail.MemberID{1, 3}, suffice: true},
	} {
		state := newPairWithWitness()
		if c.change != nil {
			c.change(&state.settings)
		}
		if got := NewHolders(1, state).NeedsNoStandIn(c.voters); got != c.suffice {
			t.Errorf("%s: NeedsNoStandIn = %t, want the opposite", name, got)
		}
	}
}

func TestUploadDoesNotWaitForWitnessSite(t *testing.T) {
	if !NewHolders(1, newPairWithWitness()).Preferred([]mail.MemberID{1, 2}) {
		t.Error("upload to both members of the shard would wait for another site")
	}
}

func newPairWithWitness() *fixedSettings {
	return &fixedSettings{settings: tables.Settings{
		Params:   params.Defaults,
		Boundary: tables.Boundary{Voters: []mail.MemberID{1, 2, 3}},
		Members:  []tables.Member{{ID: 1, Up: true}, {ID: 2, Up: true}, {ID: 3, Up: true, Witness: true, Site: "far"}},
	}}
}
