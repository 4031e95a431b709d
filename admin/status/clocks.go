package status

import (
	"fmt"
	"time"

	"mailraft/internal/mail"
)

// Mail expires by the time of the boundary, which is one common time for all members. The leader derives it from the
// clocks of a majority, and it never goes back. So a single wrong clock does no harm. This file reports wrong clocks
// before a majority is wrong, and explains why the time of the boundary may differ from the clocks.

// clockOffsetMax is how far a clock may differ before the members ignore it.
const clockOffsetMax = 5 * time.Second

// judgeClocks reports clocks that are wrong. It uses the measurements in the report of the leader.
func (j *judgement) judgeClocks() {
	leader := &j.LeaderView
	checkClock := func(label, host string) []remedy {
		return []remedy{
			advise(label, "timedatectl").on(host),
			advise("Enable time synchronization", "timedatectl set-ntp true").on(host).
				withEffect("mailraft will detect the change within seconds."),
		}
	}

	switch {
	case len(leader.Progress) == 0: // the report of the leader is missing, so there are no measurements
		j.warn(j.Member.Name + ": no response from the leader")
		return
	case j.Boundary.VotersUp <= j.Boundary.Voters/2: // the leader cannot compare the clocks of a majority
		return
	case !leader.TimeTrusted:
		j.add(problem{
			critical: true,
			text: "the leader's clock is out of sync with a majority of the members; " +
				"until the clocks are corrected, mail may expire late, but never early",
			headline: "The members' clocks are out of sync. Mail is flowing, but may expire late.",
			remedies: checkClock("Compare the clocks on all members", anyHost),
		})
		return
	}

	// A majority agrees, so any clock that differs is the wrong one.
	for _, m := range j.Members {
		if m.Progress != nil && m.Progress.ClockOffset.Std() > clockOffsetMax {
			offset := formatSpan(m.Progress.ClockOffset.Std())
			j.add(problem{
				key:  m.Name + ": clock is out of sync",
				text: fmt.Sprintf("%s: clock differs by %s from the leader's and is being ignored", m.Name, offset),
				headline: fmt.Sprintf("The clock on %s is off by %s. Mail is still flowing because the other clocks agree.",
					m.Name, offset),
				remedies: checkClock("Check the clock on "+m.Name, hostOf(&m)),
			})
		}
	}

	// A wrong time server can move all clocks ahead at once, and mail would then expire early. So the time of the boundary
	// follows a jump only after a delay, in which an administrator can correct the clocks.
	if at := j.Boundary.FollowJumpAt; at != 0 && leader.TimeBehind.Std() > clockOffsetMax {
		text := fmt.Sprintf("the clocks have jumped ahead by %s; cluster time will follow in %s, which may expire old mail",
			formatSpan(leader.TimeBehind.Std()), formatSpan(max(at.Sub(j.now), 0)))
		j.warnWithKey("the clocks have jumped ahead", text,
			advise("Check the clocks, and fix the time server if they are wrong", "timedatectl"),
			advise("If the clocks are correct, accept the new time now", "mailraft boundary confirm-time"))
	}

	// The time of the boundary cannot follow clocks that were set back.
	if ahead := leader.TimeAhead.Std(); ahead > clockOffsetMax {
		j.warnWithKey("cluster time is ahead",
			fmt.Sprintf("cluster time is %s ahead because the clocks were set back; it will run at half speed until they catch up",
				mail.FormatDuration(ahead)))
	}
}
