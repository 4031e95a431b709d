package fsm

import (
	"fmt"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// tickClocks jumped|steady|confirmed|unknown: a tick says this about the clocks.
func (s *script) tickClocks(a args) string {
	verdicts := map[string]command.Clocks{
		"jumped": command.ClocksJumped, "steady": command.ClocksSteady, "confirmed": command.ClocksConfirmed,
		"started-ahead": command.ClocksStartedAhead,
	}
	return s.apply(command.KindTick, command.Tick{Clocks: verdicts[a.word(0)]})
}

// dumpTime shows when the time follows a jump, and until when each queued message does not expire.
func (s *script) dumpTime(v *tables.View, _ args) string {
	b, _ := v.Boundary()
	out := "follow=" + clock(b.FollowJumpAt)
	for m := range v.AllActive() {
		out += fmt.Sprintf(" grace=%s", clock(b.GraceFor(m.Accepted)))
	}
	return out
}
