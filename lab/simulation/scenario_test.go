package simulation

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// TestScenarios runs each scenario with SIM_ROUNDS seeds starting at SIM_FIRST,
// in the topologies chosen by topologyFor, and prints the worst times.
// SIM_LENGTH sets how long mail is sent during the fault (default 50s).
func TestScenarios(t *testing.T) {
	rounds, first := envInt(t, "SIM_ROUNDS", 0), envInt(t, "SIM_FIRST", 1)
	length := envDuration(t, "SIM_LENGTH", acceptLimit+10*time.Second)
	if rounds == 0 {
		t.Skip("SIM_ROUNDS is not set")
	}
	for _, e := range Scenarios() {
		t.Run(e.String(), func(t *testing.T) {
			t.Parallel()
			var accepting, delivering, queued time.Duration
			refused := 0
			for seed := first; seed < first+rounds; seed++ {
				r := checkScenario(t, e, seed, length)
				accepting = max(accepting, r.Outage)
				refused = max(refused, r.Rejected)
				delivering = max(delivering, r.MaxDeliveryDelay)
				queued = max(queued, r.QueuedDeliveryDelay)
			}
			if !t.Failed() {
				t.Logf("%s: rejected %d messages, accepted again after %.1fs, delivered new mail within %.1fs, deferred mail within %.1fs",
					e, refused, accepting.Seconds(), delivering.Seconds(), queued.Seconds())
			}
		})
	}
}

// checkScenario runs one scenario. If there are violations, it reports them and
// prints a command to reproduce the run.
func checkScenario(t *testing.T, e Scenario, seed int64, length time.Duration) (r ScenarioResult) {
	o := withTrace(Options{Length: length, Dir: t.TempDir()})
	o.Seed = 101*seed + int64(slices.Index(Scenarios(), e)) // so that a round's episodes make different choices
	o.Topology = topologyFor(t, o.Seed)
	t.Run(fmt.Sprint(seed), func(t *testing.T) {
		synctest.Test(t, func(*testing.T) { r = RunScenario(o, e) })
		for _, v := range r.Violations {
			t.Error(v)
		}
		if t.Failed() {
			t.Errorf("run it again with: SIM_ROUNDS=1 SIM_FIRST=%d SIM_SHAPE=%v SIM_LENGTH=%v SIM_TRACE=warn "+
				"go -C lab test -v -run TestScenarios/%s ./simulation", seed, o.Topology, length, e)
		}
	})
	return r
}
