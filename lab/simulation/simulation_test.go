package simulation

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/lab/internal/shape"

	"github.com/hashicorp/go-hclog"
)

// simulate runs one simulation.
func simulate(t *testing.T, o Options) (r Result) {
	t.Helper()
	o.Dir = t.TempDir()
	synctest.Test(t, func(*testing.T) { r = Run(withTrace(o)) })
	return r
}

// withTrace enables printing of the log and all events if SIM_TRACE is set to a
// log level.
func withTrace(o Options) Options {
	if os.Getenv("SIM_TRACE") != "" {
		o.Log = hclog.New(&hclog.LoggerOptions{Level: hclog.LevelFromString(os.Getenv("SIM_TRACE")), Output: os.Stderr, IncludeLocation: false})
		o.Event = func(at time.Duration, text string) {
			fmt.Fprintf(os.Stderr, "%12v  %s\n", at.Round(time.Millisecond), text)
		}
	}
	return o
}

// check runs one simulation. If there are violations, it reports them and
// prints a command to reproduce the run.
func check(t *testing.T, o Options) {
	t.Helper()
	began := time.Now()
	r := simulate(t, o)
	t.Logf("seed %d, shape %v: %v (%.1fs)", o.Seed, o.Topology, r, time.Since(began).Seconds())
	for _, v := range r.Violations {
		t.Error(v)
	}
	if len(r.Violations) > 0 {
		t.Errorf("run it again with: SIM_SEED=%d SIM_SHAPE=%v SIM_CLIENTS=%d SIM_LENGTH=%v SIM_TRACE=warn go -C lab test -v -run 'TestSeed$' ./simulation", o.Seed, o.Topology, o.Clients, o.Length)
	}
}

func envInt(t *testing.T, name string, otherwise int64) int64 {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return otherwise
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return n
}

func envDuration(t *testing.T, name string, otherwise time.Duration) time.Duration {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return otherwise
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return d
}

// topologyFor returns the topology named in SIM_SHAPE. If that's unset,
// successive seeds cycle through all topologies.
func topologyFor(t *testing.T, seed int64) shape.Topology {
	t.Helper()
	s := shape.All[seed%int64(len(shape.All))]
	if name := os.Getenv("SIM_SHAPE"); name != "" {
		if err := s.Set(name); err != nil {
			t.Fatalf("SIM_SHAPE: %v", err)
		}
	}
	return s
}

// TestSimulation runs two seeds briefly. TestSeeds runs more of them for longer.
func TestSimulation(t *testing.T) {
	for _, o := range []Options{
		{Seed: 1, Topology: shape.Three, Length: 30 * time.Second},
		{Seed: 2, Topology: shape.TwoPairs, Length: 20 * time.Second},
	} {
		t.Run(fmt.Sprintf("%v/%d", o.Topology, o.Seed), func(t *testing.T) {
			o.Clients = 3
			check(t, o)
		})
	}
}

// TestSeeds runs many seeds, in the topologies chosen by topologyFor. SIM_SEEDS
// sets the number of seeds, and SIM_LENGTH the virtual time for each (default
// 2m, halved with more than five members). SIM_TIME=1h keeps running more seeds
// for an hour.
func TestSeeds(t *testing.T) {
	n, length := envInt(t, "SIM_SEEDS", 0), envDuration(t, "SIM_LENGTH", 2*time.Minute)
	end := time.Now().Add(envDuration(t, "SIM_TIME", 0))
	if n == 0 && !time.Now().Before(end) {
		t.Skip("neither SIM_SEEDS nor SIM_TIME is set")
	}
	first := envInt(t, "SIM_FIRST", 1)
	next := atomic.Int64{}
	next.Store(first)
	for worker := range runtime.GOMAXPROCS(0) {
		t.Run(fmt.Sprint("worker", worker+1), func(t *testing.T) {
			t.Parallel() // a simulation can only use one CPU
			for seed := next.Add(1) - 1; seed < first+n || time.Now().Before(end); seed = next.Add(1) - 1 {
				t.Run(fmt.Sprint(seed), func(t *testing.T) {
					o := Options{Seed: seed, Topology: topologyFor(t, seed), Clients: 4, Length: length}
					if o.Topology.Hosts() > 3 {
						o.Clients = 2 // because each message costs time on each member
					}
					if o.Topology.Hosts() > 5 {
						o.Length /= 2
					}
					check(t, o)
				})
			}
		})
	}
}

// TestWithoutGuards disables one safeguard at a time. The checks must then
// report violations, or they wouldn't prove anything.
func TestWithoutGuards(t *testing.T) {
	for guard, fault := range map[string]string{"lease": "isolate", "sync": "power loss everywhere", "linearize": "isolate"} {
		t.Run(guard, func(t *testing.T) {
			for seed := range int64(5) {
				o := Options{Seed: seed, Topology: shape.Three, Clients: 3, Length: time.Minute, Span: 6 * time.Second}
				o.Without, o.Only = guard, fault
				if r := simulate(t, o); len(r.Violations) > 0 {
					t.Logf("seed %d: %v\nnoticed: %s", seed, r, r.Violations[0])
					return
				}
			}
			t.Errorf("the checks found no violation without %q", guard)
		})
	}
}

// TestSeed runs the seed in SIM_SEED.
func TestSeed(t *testing.T) {
	if os.Getenv("SIM_SEED") == "" {
		t.Skip("SIM_SEED is not set")
	}
	seed := envInt(t, "SIM_SEED", 0)
	check(t, Options{Seed: seed, Topology: topologyFor(t, seed), Clients: int(envInt(t, "SIM_CLIENTS", 4)),
		Length: envDuration(t, "SIM_LENGTH", 2*time.Minute)})
}
