package cluster

import (
	"slices"
	"testing"
	"time"

	"mailraft/internal/mail"
)

const second = time.Second

func TestLeaseDuration(t *testing.T) {
	for _, test := range []struct{ span, want time.Duration }{
		{30 * second, 10 * second},
		{3 * time.Hour, 10 * second},
		{6 * second, 2 * second},
		{0, 0},
	} {
		if got := leaseDuration(test.span); got != test.want {
			t.Errorf("span %v: %v, want %v", test.span, got, test.want)
		}
	}
}

func TestLease(t *testing.T) {
	type get struct {
		index        uint64
		sent, length time.Duration
	}
	type step struct {
		at      time.Duration
		applied uint64
		get     *get
		until   time.Duration
		valid   bool
	}
	for name, steps := range map[string][]step{
		"no lease was granted":               {{5 * second, 9, nil, 0, false}},
		"the length counts from the request": {{8 * second, 9, &get{9, 1 * second, 10 * second}, 11 * second, true}, {11 * second, 9, nil, 11 * second, false}},
		"the answer is too late":             {{12 * second, 9, &get{9, 1 * second, 10 * second}, 11 * second, false}},
		"the index is not applied yet": {
			{1 * second, 8, &get{9, 1 * second, 10 * second}, 0, false},
			{2 * second, 8, nil, 0, false},
			{3 * second, 9, nil, 11 * second, true},
		},
		"the index is applied after the end": {
			{1 * second, 8, &get{9, 1 * second, 10 * second}, 0, false},
			{11 * second, 9, nil, 11 * second, false},
		},
		"an earlier lease stays valid": {
			{1 * second, 5, &get{5, 1 * second, 10 * second}, 11 * second, true},
			{4 * second, 5, &get{9, 4 * second, 10 * second}, 11 * second, true},
			{11 * second, 5, nil, 11 * second, false},
			{12 * second, 9, nil, 14 * second, true},
		},
		"a shorter lease does not replace a longer one": {
			{1 * second, 5, &get{5, 1 * second, 10 * second}, 11 * second, true},
			{2 * second, 5, &get{5, 2 * second, 2 * second}, 11 * second, true},
		},
		"the member is always a few seconds behind": {
			{1 * second, 1, &get{3, 1 * second, 10 * second}, 0, false},
			{3 * second, 2, &get{5, 3 * second, 10 * second}, 0, false},
			{5 * second, 3, &get{7, 5 * second, 10 * second}, 11 * second, true},
			{7 * second, 5, &get{9, 7 * second, 10 * second}, 13 * second, true},
		},
	} {
		t.Run(name, func(t *testing.T) {
			clock := &manualClock{}
			var applied uint64
			l := newLease(clock, func() uint64 { return applied })
			for i, s := range steps {
				clock.boot, applied = s.at, s.applied
				if s.get != nil {
					l.addGrant(s.get.index, s.get.sent, s.get.length)
				}
				if got := l.Until(); got != s.until || l.Valid() != s.valid {
					t.Errorf("step %d: until %v, valid %v; want %v, %v", i, got, l.Valid(), s.until, s.valid)
				}
			}
		})
	}
}

func TestNumberOfWaitingGrantsIsLimited(t *testing.T) {
	l := newLease(&manualClock{}, func() uint64 { return 0 })
	for i := range 100 {
		l.addGrant(uint64(i+1), 0, 10*second)
	}
	if len(l.waiting) != maxWaiting {
		t.Errorf("%d grants are waiting, want %d", len(l.waiting), maxWaiting)
	}
}

// The term starts at 100s. Leadership is confirmed twice a second, except
// during the gap.
func TestOverdue(t *testing.T) {
	const began, span = 100 * second, 30 * second
	members := []mail.MemberID{1, 2}
	for _, test := range []struct {
		name string
		do   func(g *termLeases)
		gap  [2]time.Duration // leadership isn't confirmed between these times
		span time.Duration
		at   time.Duration
		want []mail.MemberID
	}{
		{name: "just before the span has ended", span: span, at: began + span - 1},
		{name: "the span counts from the beginning of the term", span: span, at: began + span, want: members},
		{name: "the span counts from the last lease", span: span, at: began + span, want: members[:1],
			do: func(g *termLeases) { g.addLease(2, 0, began+second, 10*second) }},
		{name: "the span after the last lease has ended", span: span, at: began + span + second, want: members,
			do: func(g *termLeases) { g.addLease(2, 0, began+second, 10*second) }},
		{name: "the member is blocked already", span: span, at: began + span, want: members[1:],
			do: func(g *termLeases) { g.setBlocked(1, true, began) }},
		{name: "the leader was suspended until now", span: span, at: began + time.Hour,
			gap: [2]time.Duration{began + second, began + time.Hour}},
		{name: "the leader continued one span ago", span: span, at: began + time.Hour + span, want: members,
			gap: [2]time.Duration{began + second, began + time.Hour}},
		{name: "leases of an earlier leader may be valid although the span has ended", span: 3 * second, at: began + 10*second},
		{name: "all leases of an earlier leader have ended", span: 3 * second, at: began + 11*second, want: members},
		{name: "the span was shortened after the last lease", span: 3 * second, at: began + 24*second, want: members[:1],
			do: func(g *termLeases) { g.addLease(2, 0, began+15*second, 10*second) }},
		{name: "the last lease has ended after the span was shortened", span: 3 * second, at: began + 26*second, want: members,
			do: func(g *termLeases) { g.addLease(2, 0, began+15*second, 10*second) }},
	} {
		t.Run(test.name, func(t *testing.T) {
			g := newTermLeases(began, members)
			if test.do != nil {
				test.do(g)
			}
			for at := began; at <= test.at; at += second / 2 {
				if test.gap[1] == 0 || at <= test.gap[0] || at >= test.gap[1] {
					g.recordConfirmation(at, test.span)
				}
			}
			if got := g.overdue(members, nil, test.at, test.span); !slices.Equal(got, test.want) {
				t.Errorf("overdue %v, want %v", got, test.want)
			}
		})
	}
}

func TestOverdueCountsFromComingUp(t *testing.T) {
	const span = 30 * second
	g := newTermLeases(0, []mail.MemberID{1})
	both := []mail.MemberID{1, 2}
	for at := time.Duration(0); at < 3*time.Minute; at += second {
		g.recordConfirmation(at, span)
		var got, want []mail.MemberID
		if at < time.Minute {
			got = g.overdue(nil, both[:1], at, span)
		} else { // member 1 comes up, member 2 joins
			got = g.overdue(both, nil, at, span)
		}
		switch {
		case at >= time.Minute+span:
			want = both
		case at >= time.Minute+span-second:
			want = both[:1] // last seen down a second earlier
		}
		if !slices.Equal(got, want) {
			t.Errorf("at %v: overdue %v, want %v", at, got, want)
		}
	}
}

func TestLastTwoRestartsAreRecorded(t *testing.T) {
	g := newTermLeases(0, nil)
	for i, step := range []struct {
		starts uint64
		want   [2]time.Duration
	}{
		{starts: 7},
		{starts: 8, want: [2]time.Duration{0, 2 * second}},
		{starts: 8, want: [2]time.Duration{0, 2 * second}},
		{starts: 9, want: [2]time.Duration{2 * second, 4 * second}},
	} {
		g.recordHeartbeat(Heartbeat{Member: 1, Starts: step.starts}, 0, time.Duration(i+1)*second, 30*second)
		if got := g.heartbeats()[1].Restarts; got != step.want {
			t.Errorf("heartbeat %d: Restarts = %v, want %v", i+1, got, step.want)
		}
	}
}

func TestBlockedMemberGetsNoLease(t *testing.T) {
	g := newTermLeases(0, nil)
	ticket := g.recordHeartbeat(Heartbeat{Member: 1, Applied: 1}, 1, 20*second, 30*second)
	if why := g.addLease(1, ticket, 20*second, 10*second); why != "" {
		t.Fatal(why)
	}
	if g.setBlocked(1, true, 21*second) {
		t.Error("setBlocked returned true while a lease was valid")
	}
	if why := g.addLease(1, ticket, 22*second, 10*second); why == "" {
		t.Error("a blocked member got a lease")
	}
	if g.setBlocked(1, true, 30*second) {
		t.Error("the lease expired without the margin for clock drift")
	}
	if !g.setBlocked(1, true, 31*second) {
		t.Error("the lease hasn't expired after the margin")
	}
	g.setBlocked(1, false, 32*second)
	if why := g.addLease(1, ticket, 33*second, 10*second); why == "" {
		t.Error("a request from before the block got a lease")
	}
	ticket = g.recordHeartbeat(Heartbeat{Member: 1, Applied: 1}, 1, 34*second, 30*second)
	if why := g.addLease(1, ticket, 34*second, 10*second); why != "" {
		t.Errorf("a new request was denied: %s", why)
	}
}

// A member sends a heartbeat every 2s. leader and member return their applied
// indexes at heartbeat i.
func TestMemberThatDoesNotAdvanceIsStalled(t *testing.T) {
	for _, test := range []struct {
		name           string
		leader, member func(i int) int
		want           int // the first heartbeat after which the member is stalled, or -1
	}{
		{"no entries", func(int) int { return 7 }, func(int) int { return 7 }, -1},
		{"one report behind", func(i int) int { return 10 * (i + 1) }, func(i int) int { return 10 * i }, -1},
		{"the member stops, the leader advances", func(i int) int { return 10 * i }, func(i int) int { return min(10*i, 50) }, 11},
		{"the member never advances", func(i int) int { return 100 + i }, func(i int) int { return 5 }, 5},
		{"the member never advances, and the leader stops", func(i int) int { return 100 }, func(i int) int { return 5 }, 5},
		{"the member catches up too slowly", func(i int) int { return 1000 + i }, func(i int) int { return 10 * i }, 15},
		{"the member catches up", func(i int) int { return 1000 + i }, func(i int) int { return min(100*i, 1000+i) }, -1},
	} {
		t.Run(test.name, func(t *testing.T) {
			g := newTermLeases(0, nil)
			first := -1
			for i := range 40 {
				now := time.Duration(i) * 2 * second
				g.recordHeartbeat(Heartbeat{Member: 1, Applied: uint64(test.member(i))}, uint64(test.leader(i)), now, 30*second)
				if g.heartbeats()[1].Stalled && first < 0 {
					first = i
				}
			}
			if first != test.want {
				t.Errorf("stalled from heartbeat %d, want %d", first, test.want)
			}
		})
	}
}
