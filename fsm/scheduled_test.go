package fsm

import (
	"testing"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Whatever happens to the queues, TakeScheduled names each new attempt of its member.
func TestScheduledAttemptsAreAnnounced(t *testing.T) {
	if testing.Short() {
		t.Skip("repeats one thing for seconds")
	}

	type attempt struct {
		to mail.QueueKey
		tables.Waiting
	}

	// Some histories have few attempts, so take further seeds until there are enough.
	const announcedMin, seedsMax = 50, 30
	announced := 0
	for seed := uint64(1); seed <= seedsMax && announced < announcedMin; seed++ {
		w, known := newWorld(t, seed), map[attempt]bool{}
		primary := w.f.Settings().Members[0].ID
		for range 1000 {
			w.step()
			news, present := w.f.TakeScheduled(primary), map[attempt]bool{}
			v := w.f.View()
			for _, to := range v.Destinations(primary) {
				for waiting := range v.Due(primary, to) {
					a := attempt{to, waiting}
					present[a] = true
					if known[a] || news == nil {
						continue
					}
					announced++
					if first, ok := news[to]; !ok || first > a.Next {
						t.Errorf("seed %d: %v is not in %v", seed, a, news)
					}
				}
			}
			v.Close()
			known = present
		}
	}
	if announced < announcedMin {
		t.Errorf("%d attempts were announced: the test sees too little", announced)
	}
}
