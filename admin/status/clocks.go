package status

import (
	"fmt"

	"mailraft/internal/mail"
)

// judgeClocks reports clocks that are wrong. They matter because the members agree on one time of the boundary,
// by which mail expires. Only the leader has measured the clocks of the other members.
func (j *judgement) judgeClocks() {
	leader := &j.LeaderView
	checkClock := func(label, host string) []remedy {
		return []remedy{
			advise(label, "timedatectl").on(host),
			advise("Synchronize it", "timedatectl set-ntp true").on(host).withEffect("mailraft notices it within seconds."),
		}
	}

	switch {
	case len(leader.Progress) == 0:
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
			remedies: checkClock("Compare the clocks of all members", ""),
		})
		return
	}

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

	if at := j.Boundary.FollowJumpAt; at != 0 && leader.TimeBehind.Std() > clockOffsetMax {
		text := fmt.Sprintf("the clocks have jumped ahead by %s; the time of the boundary follows them in %s, and old mail then expires",
			formatSpan(leader.TimeBehind.Std()), formatSpan(max(at.Sub(j.now), 0)))
		j.warnAs("the clocks have jumped ahead", text,
			advise("Check the clocks, and correct the time server if they are wrong", "timedatectl"),
			advise("If the clocks are right, follow them now", "mailraft boundary confirm-time"))
	}

	if ahead := leader.TimeAhead.Std(); ahead > clockOffsetMax {
		j.warnAs("the time of the boundary is ahead",
			fmt.Sprintf("the time of the boundary is %s ahead because clocks were set back; it runs at half speed until they have caught up",
				mail.FormatDuration(ahead)))
	}
}
