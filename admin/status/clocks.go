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
			advise("Synchronize it", "timedatectl set-ntp true").on(host).withEffect("mailraft notices it within seconds."),
		}
	}

	switch {
	case len(leader.Progress) == 0: // the report of the leader is missing, so there are no measurements
		j.warn(j.Member.Name + ": the leader does not reply to this member")
		return
	case j.Boundary.VotersUp <= j.Boundary.Voters/2: // the leader cannot compare the clocks of a majority
		return
	case !leader.TimeTrusted:
		j.add(problem{
			critical: true,
			text: "the clocks of a majority do not agree with the clock of the leader; " +
				"until you set them, mail may expire too late, but not too early",
			headline: "The clocks of the members do not agree. Mail flows, but may expire too late.",
			remedies: checkClock("Compare the clocks of all members", anyHost),
		})
		return
	}

	// A majority agrees, so any clock that differs is the wrong one.
	for _, m := range j.Members {
		if m.Progress != nil && m.Progress.ClockOffset.Std() > clockOffsetMax {
			offset := formatSpan(m.Progress.ClockOffset.Std())
			j.add(problem{
				key:      m.Name + ": its clock is wrong",
				text:     fmt.Sprintf("%s: its clock differs by %s from the clock of the leader, and is ignored", m.Name, offset),
				headline: fmt.Sprintf("The clock of %s is wrong by %s. Mail flows, because the other clocks agree.", m.Name, offset),
				remedies: checkClock("Look at the clock of "+m.Name, hostOf(&m)),
			})
		}
	}

	// A wrong time server can move all clocks ahead at once, and mail would then expire early. So the time of the boundary
	// follows a jump only after a delay, in which an administrator can correct the clocks.
	if at := j.Boundary.FollowJumpAt; at != 0 && leader.TimeBehind.Std() > clockOffsetMax {
		text := fmt.Sprintf("the clocks have jumped ahead by %s; the time of the boundary follows them in %s, and old mail can then expire",
			formatSpan(leader.TimeBehind.Std()), formatSpan(max(at.Sub(j.now), 0)))
		j.warnWithKey("the clocks have jumped ahead", text,
			advise("Check the clocks, and correct the time server if they are wrong", "timedatectl"),
			advise("If the clocks are right, follow them now", "mailraft boundary confirm-time"))
	}

	// The time of the boundary cannot follow clocks that were set back.
	if ahead := leader.TimeAhead.Std(); ahead > clockOffsetMax {
		j.warnWithKey("the time of the boundary is ahead",
			fmt.Sprintf("the time of the boundary is %s ahead because clocks were set back; it runs at half speed until they have caught up",
				mail.FormatDuration(ahead)))
	}
}
