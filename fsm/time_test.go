package fsm

import (
	"fmt"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// tickClocks applies a Tick that reports the status of the members' clocks.
//
//	clocks jumped|steady|confirmed|started-ahead|unknown
func (s *script) tickClocks(a args) string {
	verdicts := map[string]command.Clocks{
		"jumped": command.ClocksJumped, "steady": command.ClocksSteady, "confirmed": command.ClocksConfirmed,
		"started-ahead": command.ClocksStartedAhead,
	}
	return s.apply(command.KindTick, command.Tick{Clocks: verdicts[a.word(0)]})
}

// dumpTime shows when cluster time will follow a clock jump, and when each
// queued message's expiry grace period ends.
func (s *script) dumpTime(v *tables.View, _ args) string {
	b, _ := v.Boundary()
	out := "follow=" + clock(b.FollowJumpAt)
	for m := range v.AllActive() {
		out += fmt.Sprintf(" grace=%s", clock(b.GraceFor(m.Accepted)))
	}
	return out
}
