package alert

import (
	"maps"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

const (
	// settleTime is how long a problem must last before it counts, and how long it must be gone
	// before it is over. So short outages and flapping links cause no alerts.
	settleTime = 2 * time.Minute
	// alertInterval is the shortest time between two alerts, unless the boundary has become
	// critical or healthy.
	alertInterval = time.Hour
	changesMax    = 20 // listed in an alert
)

// The health of the boundary is tracked like a problem, with these names as keys. So bad health must also
// last for settleTime before it causes an alert.
var (
	healthy  = api.HealthName(api.Healthy)
	degraded = api.HealthName(api.Degraded)
	critical = api.HealthName(api.Critical)
)

// watch follows the problems of the boundary, and decides when to send an alert. An administrator should hear
// of each lasting problem and of its end, but not of short ones. A problem counts when it has lasted for settleTime.
type watch struct {
	lasting map[string]string    // texts of the problems that count, by their keys
	since   map[string]time.Time // when a problem began that does not count yet, or when a problem that counts was gone
	changes []string             // lines about the problems that began or ended since the last alert
	sent    time.Time            // when this member has sent its last alert
}

// newWatch returns a watch that assumes that the problems of the last alert still exist.
func newWatch(last api.Alert) *watch {
	w := &watch{lasting: map[string]string{}, since: map[string]time.Time{}}
	for _, key := range last.Problems {
		w.lasting[key] = key
	}
	return w
}

// observe records which problems exist now.
//
// A problem is "present" if the status has it now, and "counts" if it is in w.lasting. While the two differ, w.since
// has the time at which the difference began. After settleTime, w.lasting follows the status.
func (w *watch) observe(now time.Time, st *api.Status) {
	present := w.findProblems(st)
	for key := range w.since {
		_, exists := present[key]
		if _, counts := w.lasting[key]; exists == counts {
			delete(w.since, key) // it began or ended only for a short time
		}
	}

	for _, key := range slices.Sorted(maps.Keys(present)) {
		text := present[key]
		if _, counts := w.lasting[key]; !counts && w.hasSettled(now, key) {
			w.lasting[key] = text
			w.addChange(now, key, "new: "+text)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(w.lasting)) {
		text := w.lasting[key]
		if _, exists := present[key]; !exists && w.hasSettled(now, key) {
			delete(w.lasting, key)
			w.addChange(now, key, "resolved: "+text)
		}
	}
}

// hasSettled reports whether the beginning or the end of a problem was observed settleTime ago.
func (w *watch) hasSettled(now time.Time, key string) bool {
	if _, ok := w.since[key]; !ok {
		w.since[key] = now
	}
	if now.Sub(w.since[key]) < settleTime {
		return false
	}
	delete(w.since, key)
	return true
}

func (w *watch) addChange(now time.Time, key, text string) {
	isHealth := key == degraded || key == critical
	if !isHealth && len(w.changes) < changesMax {
		w.changes = append(w.changes, now.UTC().Format("15:04 ")+text)
	}
}

// isDue reports whether an alert must be sent now: the health has changed since the last one, or
// there is a new problem.
func (w *watch) isDue(now time.Time, last api.Alert, st *api.Status) bool {
	present := w.newAlert(now)
	health, before := healthOf(present), healthOf(last)
	if health != st.Health {
		return false // the status has just changed, so the text would not fit
	}
	isNew := func(key string) bool { return !slices.Contains(last.Problems, key) }
	if health == before && !slices.ContainsFunc(present.Problems, isNew) {
		return false
	}
	passed := present.At.Sub(last.At)
	if passed < 0 { // this clock was set back, or the clock of another member is ahead
		passed = now.Sub(w.sent)
	}
	isUrgent := health != before && health != degraded
	return isUrgent || passed >= alertInterval
}

// newAlert returns an alert about the problems that count.
func (w *watch) newAlert(now time.Time) api.Alert {
	return api.Alert{At: mail.At(now), Problems: slices.Sorted(maps.Keys(w.lasting))}
}

// healthOf returns the health of the boundary at the time of an alert.
func healthOf(a api.Alert) string {
	for _, health := range []string{critical, degraded} {
		if slices.Contains(a.Problems, health) {
			return health
		}
	}
	return healthy
}

// findProblems returns the texts of all problems by their keys. Without a leader, only the health is
// taken from the status, because each member sees other problems, and they would repeat the alert.
// The known problems then count as unchanged.
func (w *watch) findProblems(st *api.Status) map[string]string {
	problems := map[string]string{}
	if st.Member.Leader == 0 {
		problems = maps.Clone(w.lasting)
		delete(problems, degraded)
		delete(problems, critical)
	} else {
		maps.Copy(problems, st.Problems)
	}
	// A critical boundary has both keys, so that a change between degraded and critical does not count as healthy.
	if st.Health != healthy {
		problems[degraded] = degraded
	}
	if st.Health == critical {
		problems[critical] = critical
	}
	return problems
}
