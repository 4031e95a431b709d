package simulation

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// TestEpisodes runs each episode with SIM_ROUNDS seeds from SIM_FIRST on, in the shapes of shapeOf, and
// prints the longest times. SIM_LENGTH sets for how long mail is sent during the fault (default 50s).
func TestEpisodes(t *testing.T) {
	rounds, first := number(t, "SIM_ROUNDS", 0), number(t, "SIM_FIRST", 1)
	length := duration(t, "SIM_LENGTH", acceptLimit+10*time.Second)
	if rounds == 0 {
		t.Skip("SIM_ROUNDS is not set")
	}
	for _, e := range Episodes() {
		t.Run(e.String(), func(t *testing.T) {
			t.Parallel()
			var accepting, delivering, queued time.Duration
			refused := 0
			for seed := first; seed < first+rounds; seed++ {
				r := checkEpisode(t, e, seed, length)
				accepting = max(accepting, r.Accepting)
				refused = max(refused, r.Refused)
				delivering = max(delivering, r.Delivering)
				queued = max(queued, r.Queued)
			}
			if !t.Failed() {
				t.Logf("%s: refuses %d messages, accepts again after %.1fs, delivers new mail within %.1fs, deferred mail within %.1fs",
					e, refused, accepting.Seconds(), delivering.Seconds(), queued.Seconds())
			}
		})
	}
}

// checkEpisode runs one episode, reports the violations, and prints the command that runs it again.
func checkEpisode(t *testing.T, e Episode, seed int64, length time.Duration) (r EpisodeResult) {
	o := withTrace(Options{Length: length, Dir: t.TempDir()})
	o.Seed = 101*seed + int64(slices.Index(Episodes(), e)) // so that the episodes of a round make different choices
	o.Shape = shapeOf(t, o.Seed)
	t.Run(fmt.Sprint(seed), func(t *testing.T) {
		synctest.Test(t, func(*testing.T) { r = RunEpisode(o, e) })
		for _, v := range r.Violations {
			t.Error(v)
		}
		if t.Failed() {
			t.Errorf("run it again with: SIM_ROUNDS=1 SIM_FIRST=%d SIM_SHAPE=%v SIM_LENGTH=%v SIM_TRACE=warn "+
				"go -C lab test -v -run TestEpisodes/%s ./simulation", seed, o.Shape, length, e)
		}
	})
	return r
}
