package limit

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// slotTracker assigns slots to named connections and records which of them are evicted.
type slotTracker struct {
	*Slots
	places map[string]*Slot
	closed []string
}

func (c *slotTracker) enter(name string, known bool) bool {
	c.places[name] = c.Acquire(known, func() { c.closed = append(c.closed, name) })
	return c.places[name] != nil
}

func TestNewConnectionReplacesTheLongestIdle(t *testing.T) {
	c := slotTracker{Slots: NewSlots(4, 1), places: map[string]*Slot{}}
	for _, name := range []string{"serving", "busy again", "idle"} {
		c.enter(name, false)
	}
	c.places["serving"].SetServing(true)
	c.places["busy again"].RecordProgress()
	for _, step := range []struct {
		name   string
		known  bool
		closed string // empty if none
	}{
		{"stranger 1", false, "idle"},
		{"user 1", true, ""}, // takes the reserved slot
		{"stranger 2", false, "busy again"},
		{"user 2", true, "user 1"},
		{"stranger 3", false, "stranger 1"},
	} {
		c.closed = nil
		if !c.enter(step.name, step.known) {
			t.Errorf("%s was rejected", step.name)
		}
		want := []string{step.closed}
		if step.closed == "" {
			want = nil
		}
		if !slices.Equal(c.closed, want) {
			t.Errorf("%s: closed %q, want %q", step.name, c.closed, want)
		}
	}
	if n := c.Len(); n != 4 {
		t.Errorf("%d slots are in use, want 4", n)
	}
}

func TestServedConnectionsKeepTheirSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := slotTracker{Slots: NewSlots(4, 1), places: map[string]*Slot{}}
		for _, name := range []string{"a", "b", "c"} {
			c.enter(name, false)
			c.places[name].SetServing(true)
		}
		if c.enter("stranger", false) || len(c.closed) > 0 {
			t.Errorf("an untrusted client got a busy or reserved slot; closed %q", c.closed)
		}
		if !c.enter("user", true) {
			t.Error("a known client didn't get the reserved slot")
		}
		if s := c.Shortage(); s.Rejected != 1 || s.String() == "" {
			t.Errorf("got shortage %+v, want one rejected connection", s)
		}
		c.places["a"].Release()
		c.places["a"].Release()
		if !c.enter("stranger", false) {
			t.Error("an untrusted client was rejected although a slot was free")
		}
		time.Sleep(shortageExpiry + time.Second)
		if s := c.Shortage(); s.String() != "" {
			t.Errorf("the shortage is still reported: %s", s)
		}
	})
}

// Connections are evicted from the network that has the most, even if they're
// in the middle of sending a request.
func TestUnfinishedRequestsCanBeEvicted(t *testing.T) {
	many, single := netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("198.51.100.0/24")
	synctest.Test(t, func(t *testing.T) {
		c := slotTracker{Slots: NewSlots(4, 0), places: map[string]*Slot{}}
		for name, network := range map[string]netip.Prefix{"slow": many, "fast": many, "complete": many, "single": single} {
			c.enter(name, false)
			c.places[name].SetNetwork(network)
			c.places[name].SetReceiving()
		}
		time.Sleep(time.Minute)
		c.places["fast"].RecordInput(30 * normalSpeed)
		c.places["complete"].SetServing(true)
		for _, name := range []string{"new 1", "new 2"} {
			if !c.enter(name, false) {
				t.Errorf("%s was rejected", name)
			}
			c.places[name].SetServing(true)
		}
		if want := []string{"slow", "fast"}; !slices.Equal(c.closed, want) {
			t.Errorf("closed %q, want %q", c.closed, want)
		}
		c.Close()
		if len(c.networks) != 0 {
			t.Errorf("still tracking %d networks that have no connections", len(c.networks))
		}
	})
}

func TestUntrustedClientBecomesKnown(t *testing.T) {
	c := slotTracker{Slots: NewSlots(2, 1), places: map[string]*Slot{}}
	c.enter("user", false)
	c.places["user"].SetKnown()
	if !c.enter("stranger", false) || !c.enter("another", false) || !slices.Equal(c.closed, []string{"stranger"}) {
		t.Errorf("closed %q, want only the untrusted client", c.closed)
	}
	c.Close()
	if c.Len() != 0 || c.enter("late", true) {
		t.Error("slots are still in use after Close")
	}
}

func TestDelayGrowsWithTheDebt(t *testing.T) {
	now := time.Unix(1e9, 0)
	l := New(Rate{2, time.Minute})
	var got []time.Duration
	for range 4 {
		wait, _ := l.Delay(host(1), now, time.Minute)
		got = append(got, wait)
	}
	if want := []time.Duration{0, 0, 30 * time.Second, time.Minute}; !slices.Equal(got, want) {
		t.Errorf("delays %v, want %v", got, want)
	}
	if _, ok := l.Delay(host(1), now, time.Minute); ok {
		t.Error("a delay of 90 seconds was accepted, but at most a minute is allowed")
	}
	if wait, ok := l.Delay(host(2), now, 0); wait != 0 || !ok {
		t.Errorf("an unrelated network was delayed by %s", wait)
	}
}
