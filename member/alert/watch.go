package alert

import (
	"maps"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

const (
	// settleTime is how long a problem must be present before it's confirmed,
	// and how long it must be absent before it's resolved. This keeps brief
	// outages and flapping links from triggering alerts.
	settleTime = 2 * time.Minute
	// minAlertInterval is the minimum time between alerts. It doesn't apply when
	// the cluster becomes critical or healthy.
	minAlertInterval = time.Hour
	maxListedItems   = 20 // maximum number of changes listed in one alert
)

// Names of the overall health levels. degraded and critical also serve as
// problem keys, so that a change in health is debounced like any other problem.
// A healthy cluster has neither key.
var (
	healthy  = api.HealthName(api.Healthy)
	degraded = api.HealthName(api.Degraded)
	critical = api.HealthName(api.Critical)
)

// watch debounces the cluster's problems and decides when an alert is due.
// Administrators should hear when a persistent problem starts and ends, but not
// about transient ones, so a problem is only confirmed once it has lasted for
// settleTime. Each problem is identified by a key that stays the same even if
// its description changes.
type watch struct {
	confirmed         map[string]string    // descriptions of confirmed problems, by key
	pendingSince      map[string]time.Time // when each problem appeared or disappeared, if it hasn't settled yet
	unreportedChanges []string             // problems confirmed or resolved since the last alert, one line each
	lastSent          time.Time            // when this member last sent an alert
}

// newWatch returns a watch that treats the problems in the last alert as
// confirmed. An alert only records their keys, so those double as the
// descriptions.
func newWatch(last api.Alert) *watch {
	w := &watch{confirmed: map[string]string{}, pendingSince: map[string]time.Time{}}
	for _, key := range last.Problems {
		w.confirmed[key] = key
	}
	return w
}

// observe updates the watch with the current status.
//
// Whenever a problem's presence in st disagrees with w.confirmed,
// w.pendingSince records when the disagreement started. If it lasts for
// settleTime, w.confirmed is updated to match.
func (w *watch) observe(now time.Time, st *api.Status) {
	present := w.currentProblems(st)
	for key := range w.pendingSince {
		_, exists := present[key]
		if _, confirmed := w.confirmed[key]; exists == confirmed {
			delete(w.pendingSince, key) // the change was transient
		}
	}

	for _, key := range slices.Sorted(maps.Keys(present)) {
		text := present[key]
		if _, confirmed := w.confirmed[key]; !confirmed && w.hasSettled(now, key) {
			w.confirmed[key] = text
			w.addChange(now, key, "new: "+text)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(w.confirmed)) {
		text := w.confirmed[key]
		if _, exists := present[key]; !exists && w.hasSettled(now, key) {
			delete(w.confirmed, key)
			w.addChange(now, key, "resolved: "+text)
		}
	}
}

// hasSettled reports whether a problem appeared or disappeared at least
// settleTime ago. It starts the timer if necessary, and clears it once it has
// expired.
func (w *watch) hasSettled(now time.Time, key string) bool {
	if _, ok := w.pendingSince[key]; !ok {
		w.pendingSince[key] = now
	}
	if now.Sub(w.pendingSince[key]) < settleTime {
		return false
	}
	delete(w.pendingSince, key)
	return true
}

// addChange adds a line to the next alert's list of changes. It skips the
// health keys, which aren't problems in their own right.
func (w *watch) addChange(now time.Time, key, text string) {
	isHealth := key == degraded || key == critical
	if !isHealth && len(w.unreportedChanges) < maxListedItems {
		w.unreportedChanges = append(w.unreportedChanges, now.UTC().Format("15:04 ")+text)
	}
}

// isDue reports whether an alert should be sent now. That requires a change in
// health or a new problem since the last alert. It also has to wait for
// minAlertInterval, unless the cluster has just become critical or healthy.
func (w *watch) isDue(now time.Time, last api.Alert, st *api.Status) bool {
	present := w.newAlert(now)
	health, before := healthOf(present), healthOf(last)
	if health != st.Health {
		return false // the message is built from st, whose health isn't confirmed yet
	}
	isNew := func(key string) bool { return !slices.Contains(last.Problems, key) }
	if health == before && !slices.ContainsFunc(present.Problems, isNew) {
		return false
	}
	elapsed := present.At.Sub(last.At)
	if elapsed < 0 { // our clock was set back, or the previous sender's is ahead
		elapsed = now.Sub(w.lastSent)
	}
	isUrgent := health != before && health != degraded
	return isUrgent || elapsed >= minAlertInterval
}

// newAlert returns an alert listing the confirmed problems.
func (w *watch) newAlert(now time.Time) api.Alert {
	return api.Alert{At: mail.At(now), Problems: slices.Sorted(maps.Keys(w.confirmed))}
}

// healthOf returns the cluster health that the given alert reported.
func healthOf(a api.Alert) string {
	for _, health := range []string{critical, degraded} {
		if slices.Contains(a.Problems, health) {
			return health
		}
	}
	return healthy
}

// currentProblems returns descriptions of the problems in st, by key.
//
// Without a leader, it takes only the overall health from st and assumes that
// the confirmed problems are unchanged. In that situation every member sends
// alerts and each sees different problems, so they would otherwise keep
// alerting about each other's omissions.
func (w *watch) currentProblems(st *api.Status) map[string]string {
	problems := map[string]string{}
	if st.Member.Leader == 0 {
		problems = maps.Clone(w.confirmed)
		delete(problems, degraded)
		delete(problems, critical)
	} else {
		maps.Copy(problems, st.Problems)
	}
	// A critical cluster has both keys, so that it doesn't appear healthy while
	// moving between degraded and critical.
	if st.Health != healthy {
		problems[degraded] = degraded
	}
	if st.Health == critical {
		problems[critical] = critical
	}
	return problems
}
