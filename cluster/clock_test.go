package cluster

import (
	"testing"
	"time"

	"mailraft/internal/mail"
)

// manualClock is a Clock that only moves when the test sets it.
type manualClock struct {
	boot time.Duration
	wall mail.Time
}

func (c *manualClock) SinceBoot() time.Duration { return c.boot }
func (c *manualClock) Wall() mail.Time          { return c.wall }

// newTestTimekeeper returns a timekeeper for member 1. The replicated state's
// time is base, and it has no record of a clock jump.
func newTestTimekeeper(clock Clock, base mail.Time) *timekeeper {
	wall := newJumpDetector(clock, func() (uint64, mail.Time) { return 0, base })
	return newTimekeeper(wall, func() mail.Time { return 0 }, 1, base)
}

func TestTimekeeper(t *testing.T) {
	const day = 24 * time.Hour
	noon := mail.At(time.Date(2026, 11, 21, 12, 0, 0, 0, time.UTC))
	// In each step, time passes and then the members report their clocks, which are
	// off by the given amounts. The first member is the leader. Silent members
	// don't report.
	const silent = 1000 * day
	type step struct {
		pass    time.Duration
		wrong   []time.Duration
		want    time.Duration // how far the cluster time is ahead of the true time
		trusted bool
	}
	for _, test := range []struct {
		name   string
		behind time.Duration // initial age of the last applied timestamp
		steps  []step
	}{
		{"all agree", time.Minute, []step{
			{0, []time.Duration{0, 0, 0}, 0, true},
			{time.Minute, []time.Duration{0, 0, 0}, 0, true},
		}},
		{"no reports yet", time.Minute, []step{
			{10 * time.Second, []time.Duration{0, silent, silent}, -time.Minute, false},
		}},
		{"the median counts", time.Minute, []step{
			{0, []time.Duration{0, 2 * time.Second, 4 * time.Second}, 2 * time.Second, true},
		}},
		{"the lower of two clocks counts", time.Minute, []step{
			{0, []time.Duration{4 * time.Second, 0, silent}, 0, true},
		}},
		{"clocks differ by exactly 5 s", time.Minute, []step{
			{0, []time.Duration{0, maxSkew, silent}, 0, true},
		}},
		{"clocks differ by more than 5 s", time.Minute, []step{
			{0, []time.Duration{0, maxSkew + time.Millisecond, silent}, -time.Minute, false},
		}},
		{"a member three days ahead", 0, []step{
			{time.Second, []time.Duration{0, 3 * day, 0}, 0, true},
			{time.Hour, []time.Duration{0, 3 * day, 0}, 0, true},
		}},
		{"a member three days behind", 0, []step{
			{time.Second, []time.Duration{0, 0, -3 * day}, 0, true},
		}},
		{"one member ahead and one behind, so none agrees with the leader", 0, []step{
			{time.Second, []time.Duration{0, 3 * day, -3 * day}, 0, false},
			{time.Hour, []time.Duration{0, 3 * day, -3 * day}, 0, false},
			{time.Second, []time.Duration{0, 0, -3 * day}, 0, true},
		}},
		{"the leader's clock jumps ahead and back", 0, []step{
			{time.Second, []time.Duration{0, 0, 0}, 0, true},
			{time.Second, []time.Duration{3 * day, 0, 0}, 0, false},
			{time.Hour, []time.Duration{3 * day, 0, 0}, 0, false},
			{time.Second, []time.Duration{0, 0, 0}, 0, true},
		}},
		{"the leader's clock jumps back", 0, []step{
			{time.Second, []time.Duration{0, 0, 0}, 0, true},
			{time.Minute, []time.Duration{-3 * day, 0, 0}, 0, false},
		}},
		{"all clocks jump far ahead and back", 0, []step{
			{time.Second, []time.Duration{0, 0, 0}, 0, true},
			{time.Second, []time.Duration{3 * day, 3 * day, 3 * day}, 0, true},
			{time.Minute, []time.Duration{0, 0, 0}, 0, true},
		}},
		{"all clocks jump a little", 0, []step{
			{time.Second, []time.Duration{maxJump, maxJump, maxJump}, maxJump, true},
		}},
		{"all start with clocks that are ahead, and the common time waits after they are corrected", 0, []step{
			{time.Second, []time.Duration{day, day, day}, day, true},
			{time.Hour, []time.Duration{0, 0, 0}, day, true},
			{time.Hour, []time.Duration{0, 0, 0}, day - 30*time.Minute, true},
			{day, []time.Duration{0, silent, silent}, day/2 - 30*time.Minute, false},
			{day, []time.Duration{0, 0, 0}, day/2 - 30*time.Minute, true}, // full speed while no clocks agree
			{7 * day, []time.Duration{0, 0, 0}, 0, true},
		}},
		{"all were switched off for a day", day, []step{
			{time.Second, []time.Duration{0, silent, silent}, -day, false},
			{time.Second, []time.Duration{0, 0, silent}, 0, true},
		}},
		{"a longer outage isn't believed at once", 3 * day, []step{
			{time.Second, []time.Duration{0, 0, silent}, -3 * day, true},
		}},
		{"all were switched off, and the leader's clock was reset", 3 * day, []step{
			{time.Second, []time.Duration{-20000 * day, 0, 0}, -3 * day, false},
		}},
		{"old readings do not count", 0, []step{
			{time.Second, []time.Duration{0, 0, silent}, 0, true},
			{maxReadingAge, []time.Duration{0, silent, silent}, 0, true},
			{time.Millisecond, []time.Duration{0, silent, silent}, 0, false},
		}},
		{"three of five agree", time.Hour, []step{
			{0, []time.Duration{0, -time.Second, 2 * time.Second, 3 * day, -3 * day}, 0, true},
		}},
		{"two of five agree", time.Hour, []step{
			{0, []time.Duration{0, time.Second, 9 * time.Second, 3 * day, silent}, -time.Hour, false},
		}},
		{"the larger of two groups with the leader counts", time.Hour, []step{
			{0, []time.Duration{0, -4 * time.Second, 2 * time.Second, 3 * time.Second, 3 * day}, 2 * time.Second, true},
		}},
		{"a single member", time.Hour, []step{
			{0, []time.Duration{0}, 0, true},
			{time.Second, []time.Duration{-time.Hour}, 0, true},
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			right := noon
			clock := &manualClock{boot: time.Hour, wall: right.Add(test.steps[0].wrong[0])}
			k := newTestTimekeeper(clock, noon.Add(-test.behind))
			last := k.now()
			for i, s := range test.steps {
				var voters []mail.MemberID
				clock.boot += s.pass
				right = right.Add(s.pass)
				clock.wall = right.Add(s.wrong[0])
				for m := range s.wrong {
					voters = append(voters, mail.MemberID(m+1))
				}
				for m, wrong := range s.wrong {
					if wrong != silent {
						k.addReadingAndAdjust(mail.MemberID(m+1), reading{wall: right.Add(wrong)}, voters)
					}
				}
				now := k.now()
				if now < last {
					t.Errorf("step %d: time went back by %v", i, last.Sub(now))
				}
				last = now
				if got := now.Sub(right); got != s.want {
					t.Errorf("step %d: the cluster time is ahead by %v, want %v", i, got, s.want)
				}
				if _, ok := k.compareClocks(voters); ok != s.trusted {
					t.Errorf("step %d: clocks agree = %v, want the opposite", i, ok)
				}
			}
		})
	}
}

func TestAdvanceToNeverSetsTimeBack(t *testing.T) {
	clock := &manualClock{}
	k := newTestTimekeeper(clock, 1000)
	clock.boot = time.Second
	k.advanceTo(1500) // earlier than now, so nothing changes
	if got := k.now(); got != 2000 {
		t.Errorf("unexpected cluster time %d", got)
	}
	k.advanceTo(9000)
	clock.boot += time.Millisecond
	if got := k.now(); got != 9001 {
		t.Errorf("unexpected cluster time %d", got)
	}
}

func TestSystemClock(t *testing.T) {
	var c systemClock
	if c.Wall() == 0 {
		t.Error("Wall returned zero")
	}
	if before, now, after := BootTime(), c.SinceBoot(), BootTime(); now < before || now > after {
		t.Errorf("got boot time %v, want between %v and %v", now, before, after)
	}
}
