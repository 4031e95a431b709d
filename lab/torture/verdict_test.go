package torture

import (
	"errors"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/lab/internal/shape"
)

// observeFlow returns a three-minute observation in which all members accept
// and deliver all mail and report being healthy. The first member is the
// victim. The callbacks can modify each second's attempts and samples.
func observeFlow(changeAttempt func(second int, a *attempt), changeSample func(second int, s *sample)) observation {
	const seconds = 180
	began := time.Unix(1000, 0)
	o := observation{topology: shape.Three, began: began, ended: began.Add(seconds * time.Second)}
	for second := range seconds {
		at := began.Add(time.Duration(second) * time.Second)
		for member := range o.topology.Members() {
			a := attempt{member: member, begin: at, end: at.Add(time.Millisecond), arrived: at.Add(2 * time.Millisecond)}
			s := sample{member: member, begin: at, end: at.Add(time.Millisecond), health: api.Healthy}
			changeAttempt(second, &a)
			changeSample(second, &s)
			o.attempts = append(o.attempts, a)
			o.samples = append(o.samples, s)
		}
	}
	return o
}

func TestVerdictFindsEachViolationAndNoOther(t *testing.T) {
	const victim, healthy = 0, 1
	refuse := func(member, from, until int) func(int, *attempt) {
		return func(second int, a *attempt) {
			if a.member == member && second >= from && second < until {
				a.err, a.arrived = errors.New("421"), time.Time{}
			}
		}
	}
	crawl := func(_ int, a *attempt) { a.end, a.arrived = a.end.Add(slowSync), a.arrived.Add(slowSync) }
	delayOne := func(d time.Duration) func(int, *attempt) {
		return func(second int, a *attempt) {
			if a.member == victim && second == 0 {
				a.arrived = a.arrived.Add(d)
			}
		}
	}
	strand := func(_ int, a *attempt) { a.arrived = time.Time{} }
	sayOK := func(int, *sample) {}
	warn := func(_ int, s *sample) { s.health = api.Degraded }
	sayStopped := func(until int) func(int, *sample) {
		return func(second int, s *sample) { s.health, s.reportsStopped = api.Critical, second < until }
	}
	elect := func(second int, s *sample) {
		s.reportsStopped = second == 20
		if second > 20 {
			s.term++
		}
	}
	for name, c := range map[string]struct {
		attempts func(int, *attempt)
		samples  func(int, *sample)
		want     string // part of the only violation; empty if there is none
	}{
		"short outage":                    {attempts: refuse(healthy, 0, 30), samples: sayStopped(35)},
		"stopped long after the outage":   {attempts: refuse(healthy, 0, 30), samples: sayStopped(45), want: "reports an outage"},
		"stopped for a refusing victim":   {attempts: refuse(victim, 0, 180), samples: sayStopped(180), want: "reports an outage"},
		"stopped during a quick election": {attempts: refuse(victim, 0, 20), samples: elect},
		"slow acceptance":                 {attempts: crawl, samples: warn, want: "slow or unavailable"},
		"second outage":                   {attempts: refuse(healthy, 50, 55), samples: warn, want: "still rejecting mail"},
		"victim refuses, with warning":    {attempts: refuse(victim, 0, 180), samples: warn},
		"victim refuses, without warning": {attempts: refuse(victim, 0, 180), samples: sayOK, want: "check is OK"},
		"victim refuses briefly":          {attempts: refuse(victim, 0, 50), samples: sayOK},
		"mail waits, with warning":        {attempts: delayOne(90 * time.Second), samples: warn},
		"mail waits, without warning":     {attempts: delayOne(90 * time.Second), samples: sayOK, want: "check is OK"},
		"mail waits too long":             {attempts: delayOne(130 * time.Second), samples: warn, want: "not delivered"},
		"mail never arrives":              {attempts: strand, samples: sayStopped(180), want: "not delivered"},
	} {
		got := observeFlow(c.attempts, c.samples).evaluate().Violations
		switch {
		case c.want == "" && len(got) > 0:
			t.Errorf("%s: violations are %q, want none", name, got)
		case c.want != "" && (len(got) != 1 || !strings.Contains(got[0], c.want)):
			t.Errorf("%s: violations are %q, want only %q", name, got, c.want)
		}
	}
}
