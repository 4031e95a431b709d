package fsm

import (
	"testing"

	"mailraft/fsm/tables"
)

// Whatever happens to the queues, TakeScheduled must report every attempt that
// is newly scheduled for the member.
func TestScheduledAttemptsAreAnnounced(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	type attempt struct {
		to tables.Lane
		tables.QueueEntry
	}

	// Some histories have few attempts, so take further seeds until there are enough.
	const minAnnounced, maxSeeds = 50, 30
	announced := 0
	for seed := uint64(1); seed <= maxSeeds && announced < minAnnounced; seed++ {
		w, known := newWorld(t, seed, Format), map[attempt]bool{}
		primary := w.f.Settings().Members[0].ID
		for range 1000 {
			w.step()
			news, present := w.f.TakeScheduled(primary), map[attempt]bool{}
			v := w.f.View()
			for _, to := range v.QueuedLanes(primary) {
				for waiting := range v.LaneEntries(primary, to, 0) {
					a := attempt{to, waiting}
					present[a] = true
					if known[a] || news == nil {
						continue
					}
					announced++
					if first, ok := news[to]; !ok || first > a.Next {
						t.Errorf("seed %d: attempt %v is missing from %v", seed, a, news)
					}
				}
			}
			v.Close()
			known = present
		}
	}
	if announced < minAnnounced {
		t.Errorf("only %d attempts were scheduled; the test covers too few cases", announced)
	}
}
