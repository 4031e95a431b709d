package status

import (
	"fmt"
	"time"

	"mailraft/internal/mail"
)

// Mail expires according to cluster time, a monotonic time shared by all
// members. The leader derives it from a majority of their clocks, so a single
// bad clock is harmless. This file reports bad clocks before they become a
// majority, and explains any difference between cluster time and the wall
// clocks.

// maxClockOffset is how far a clock can be off before we report it. It matches
// maxSkew in package cluster, beyond which the leader ignores a clock.
const maxClockOffset = 5 * time.Second

// evaluateClocks reports clock skew, based on the leader's measurements.
func (e *evaluator) evaluateClocks() {
	leader := &e.LeaderView
	checkClock := func(label, host string) []fix {
		return []fix{
			advise(label, "timedatectl").on(host),
			advise("Enable time synchronization", "timedatectl set-ntp true").on(host).
				withEffect("mailraft will detect the change within seconds."),
		}
	}

	switch {
	case len(leader.Progress) == 0: // no report from the leader, so no measurements
		e.warn(e.Member.Name + ": no response from the leader")
		return
	case e.Boundary.VotersUp <= e.Boundary.Voters/2: // too few clocks for the leader to compare
		return
	// Without a majority of clocks that agree, the leader can't tell which ones
	// are right.
	case !leader.TimeTrusted:
		e.add(problem{
			critical: true,
			text: "the leader's clock is out of sync with a majority of the members; " +
				"until the clocks are corrected, mail may expire late, but never early",
			headline: "The members' clocks are out of sync. Mail is flowing, but may expire late.",
			fixes:    checkClock("Compare the clocks on all members", anyHost),
		})
		return
	}

	// A majority agrees with the leader, so any clock that differs is wrong.
	// Progress is nil if the leader has no heartbeat from the member.
	for _, m := range e.Members {
		if m.Progress != nil && m.Progress.ClockOffset.Std() > maxClockOffset {
			offset := formatSpan(m.Progress.ClockOffset.Std())
			e.add(problem{
				key:  m.Name + ": clock is out of sync",
				text: fmt.Sprintf("%s: clock differs by %s from the leader's and is being ignored", m.Name, offset),
				headline: fmt.Sprintf("The clock on %s is off by %s. Mail is still flowing because the other clocks agree.",
					m.Name, offset),
				fixes: e.processOf(&m).unlessPod(
					advise("Check the clock on the node that runs "+m.Name, "kubectl get pod --output wide"),
					checkClock("Check the clock on "+m.Name, hostOf(&m))...),
			})
		}
	}

	// A bad time server can move every clock forward at once, which would
	// expire mail early. Cluster time therefore stays behind the clocks until
	// FollowJumpAt, giving an administrator time to correct them.
	if at := e.Boundary.FollowJumpAt; at != 0 && leader.TimeBehind.Std() > maxClockOffset {
		text := fmt.Sprintf("the clocks have jumped ahead by %s; cluster time will follow in %s, which may expire old mail",
			formatSpan(leader.TimeBehind.Std()), formatSpan(max(at.Sub(e.now), 0)))
		e.warnWithKey("the clocks have jumped ahead", text,
			advise("Check the clocks, and fix the time server if they are wrong", "timedatectl"),
			advise("If the clocks are correct, accept the new time now", "mailraft boundary confirm-time"))
	}

	// Cluster time never runs backward, even if the clocks are set back.
	if ahead := leader.TimeAhead.Std(); ahead > maxClockOffset {
		e.warnWithKey("cluster time is ahead",
			fmt.Sprintf("cluster time is %s ahead because the clocks were set back; it will run at half speed until they catch up",
				mail.FormatDuration(ahead)))
	}
}
