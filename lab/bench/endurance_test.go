package bench

import (
	"testing"
	"time"
)

// chronicleOf returns an hour in which all resources of all members follow a curve.
func chronicleOf(curve func(minute int) int) *chronicle {
	c := &chronicle{Time: time.Hour}
	for minute := range 60 {
		values := map[string]float64{}
		for _, r := range resources {
			values[r.source] = float64(curve(minute))
		}
		for member := range memberColors {
			c.Samples = append(c.Samples, sample{At: time.Duration(minute) * time.Minute, Member: member, Values: values})
		}
	}
	return c
}

func TestSteadyGrowthFailsTheRun(t *testing.T) {
	if chronicleOf(func(minute int) int { return 100 + minute }).checkGrowth() == nil {
		t.Error("a leak of 1 % a minute is not noticed")
	}
}

func TestWarmingUpAndRisingAndFallingIsNoGrowth(t *testing.T) {
	if err := chronicleOf(func(minute int) int { return 10*min(minute, 14) + 20*(minute%7) }).checkGrowth(); err != nil {
		t.Error(err)
	}
}

func TestMailThatIsLostWithAServerIsMissedUntilItIsSentAgain(t *testing.T) {
	pair, err := newMailboxPair()
	if err != nil {
		t.Fatal(err)
	}
	defer pair.close()
	l := sharedCorpus().writeLetter(realMail, 1, nil)
	delivered := append([]byte(dueField+"1\r\n"), l.text...)
	pair.expect(l)
	pair.store(pair.servers[0], l.to[0], delivered)
	for f := range pair.stored {
		pair.stored[f] = time.Now().Add(time.Hour) // not replicated, however slow this test is
	}
	pair.failActiveServer()
	if lost := pair.audit().Lost; lost != 1 {
		t.Errorf("after the failure, %d messages are missed, want 1", lost)
	}
	pair.store(pair.servers[1], l.to[0], delivered)
	if lost := pair.audit().Lost; lost != 0 {
		t.Errorf("after the second delivery, %d messages are missed", lost)
	}
}
