package simulation

import (
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/lab/internal/shape"
)

// These tests start hosts with empty disks and the same configuration, and
// interrupt them while they form a cluster (see package formation). The other
// formation_*_test.go files run the hosts, inject the faults and check that:
//
//   - No cluster is founded while an expected host's disk belongs to one, while a
//     host is completing a join, or while forbid-formation is set.
//   - Only one cluster accepts mail, and not before it has min-voters voters.
//   - No running member is replaced, and no clone becomes a member.
//   - Acknowledged mail survives as long as most of the voters' disks do.
//   - In the end, all hosts are voters of one cluster that accepts mail. They may
//     only need help if a disk that was needed is gone, or an outdated one is back.
//     They must then name the remedy, and it must work.

var formationTopologies = []shape.Topology{shape.Three, shape.Pair, shape.Five}

// faultLengths are shorter than a survey, longer than an election, and long enough
// for a member to be marked as down.
var faultLengths = []time.Duration{100 * time.Millisecond, 5 * time.Second, 45 * time.Second}

// TestFormationSteps lists the steps of an undisturbed formation, and then injects
// each fault into each host at each step, one per run. SIM_STEPS is the approximate
// number of those runs to sample for each topology, or "all". SIM_FIRST selects the
// sample and the faults' lengths, and SIM_SHAPE a single topology.
func TestFormationSteps(t *testing.T) {
	if os.Getenv("SIM_STEPS") == "" {
		t.Skip("SIM_STEPS is not set")
	}
	seed := envInt(t, "SIM_FIRST", 1)
	for _, topology := range formationTopologies {
		if only := os.Getenv("SIM_SHAPE"); only != "" && only != topology.String() {
			continue
		}
		t.Run(topology.String(), func(t *testing.T) {
			steps := checkFormation(t, formationPlan{seed: seed, topology: topology}, "").steps
			all := interruptionsAt(steps, topology)
			stride := int64(1)
			if os.Getenv("SIM_STEPS") != "all" {
				stride = max(int64(len(all))/envInt(t, "SIM_STEPS", 0), 1)
			}
			t.Logf("%d steps and %d possible runs, of which 1 in %d is chosen", len(steps), len(all), stride)

			outcomes := newTally(t)
			for _, x := range all {
				// The order of the steps varies, so derive everything from the name.
				name := fmt.Sprint(x.step, "/", x.name(), "/", topology.Name(x.victim))
				hash := int64(crc32.ChecksumIEEE([]byte(name))) + seed
				if hash%stride != 0 {
					continue
				}
				rng := rand.New(rand.NewPCG(uint64(hash), 0))
				x.length = faultLengths[rng.IntN(len(faultLengths))]
				plan := formationPlan{seed: seed, topology: topology, faults: []interruption{x}, prefersRecovery: rng.IntN(2) == 0}
				t.Run(name, func(t *testing.T) {
					t.Parallel()
					env := fmt.Sprintf("SIM_STEPS=all SIM_FIRST=%d", seed)
					r := checkFormation(t, plan, env)
					for retries := 2; retries > 0 && r.missed > 0 && !t.Failed(); retries-- {
						r = checkFormation(t, plan, env) // elections take a random time, so the step may come up now
					}
					outcomes.add(x.name(), r)
				})
			}
		})
	}
}

// interruptionsAt returns every combination of a step, a fault and a victim, without a length.
func interruptionsAt(steps []string, topology shape.Topology) (all []interruption) {
	for _, step := range steps {
		for victim := range topology.Hosts() {
			for _, kind := range []faultKind{faultCrash, faultPartition, faultWipe} {
				all = append(all, interruption{step: step, kind: kind, victim: victim})
			}
			if strings.Contains(step, ".join.") { // the victim may come back empty before the join is over
				all = append(all, interruption{step: step, kind: faultWipe, victim: victim, isSlow: true})
			}
		}
	}
	return all
}

// TestFormationSeeds starts the hosts in a random order, and injects several faults
// that may overlap. It runs SIM_FORMATIONS seeds, starting at SIM_FIRST.
func TestFormationSeeds(t *testing.T) {
	n, first := envInt(t, "SIM_FORMATIONS", 0), envInt(t, "SIM_FIRST", 1)
	if n == 0 {
		t.Skip("SIM_FORMATIONS is not set")
	}
	outcomes := newTally(t)
	for seed := first; seed < first+n; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			plan := randomFormationPlan(seed)
			outcomes.add(plan.topology.String(), checkFormation(t, plan, fmt.Sprintf("SIM_FORMATIONS=1 SIM_FIRST=%d", seed)))
		})
	}
}

func randomFormationPlan(seed int64) formationPlan {
	rng := rand.New(rand.NewPCG(uint64(seed), 0))
	plan := formationPlan{seed: seed, topology: formationTopologies[seed%int64(len(formationTopologies))]}
	plan.forbid = []forbidPolicy{forbidNever, forbidAfterMail}[rng.IntN(2)]
	hosts := plan.topology.Hosts()
	for range hosts {
		plan.starts = append(plan.starts, time.Duration(rng.Int64N(int64(3*time.Second))))
	}

	// Losing every voter's disk looks like a first start, unless formation is forbidden.
	fragile := rng.Perm(hosts)
	if plan.forbid == forbidNever {
		fragile = fragile[:2]
	}

	kinds := []faultKind{faultCrash, faultPartition, faultWipe, faultUnmount, faultClone}
	for range 2 + rng.IntN(5) {
		x := interruption{
			skip:   rng.IntN(30*hosts*hosts) >> rng.IntN(4),
			kind:   kinds[rng.IntN(len(kinds))],
			victim: rng.IntN(hosts),
			length: faultLengths[rng.IntN(len(faultLengths))],
		}
		if x.kind == faultWipe || x.kind == faultUnmount {
			x.victim = fragile[rng.IntN(len(fragile))]
		}
		plan.faults = append(plan.faults, x)
	}
	plan.prefersRecovery = rng.IntN(2) == 0
	return plan
}

// TestFormationHazards runs the cases that each of formation's rules exists for.
// Package controls checks that they fail without those rules.
func TestFormationHazards(t *testing.T) {
	const m1, m2, m3 = 0, 1, 2
	const short, long = 100 * time.Millisecond, 45 * time.Second
	for name, c := range map[string]struct {
		starts    []time.Duration
		faults    []interruption
		forbid    forbidPolicy
		needsHelp bool
	}{
		"founder is wiped while the only other member is silent": {
			faults: []interruption{
				{step: "m1.started.1", kind: faultCrash, victim: m3, length: 5 * time.Second},
				{step: "m2.initialized.1", kind: faultCrash, victim: m2, length: long},
				{kind: faultWipe, victim: m1, length: short},
			},
			needsHelp: true,
		},
		"founder is wiped while a host is saving its join": {
			faults: []interruption{
				{step: "m1.started.1", kind: faultCrash, victim: m3, length: 5 * time.Second},
				{step: "m2-m1.join.close.1", kind: faultWipe, victim: m1, length: 5 * time.Second, isSlow: true},
			},
			needsHelp: true,
		},
		"hosts start at the same moment": {starts: []time.Duration{0, 0, 0}},
		"founder stalls after its last survey": {
			faults: []interruption{{step: "m1-m2.inquiry.close.2", kind: faultPartition, victim: m1, length: short, isSlow: true}},
		},
		"clone tries to join first": {
			faults: []interruption{{step: "m2-m1.join.dial.1", kind: faultClone, victim: m2, length: 5 * time.Second, isSlow: true}},
		},
		"clone tries to found first": {
			faults: []interruption{{step: "m1-m2.inquiry.close.2", kind: faultClone, victim: m1, length: 5 * time.Second, isSlow: true}},
		},
		"third host is late": {
			faults: []interruption{{step: "m1.started.1", kind: faultCrash, victim: m3, length: long}},
		},
		"founder's disk returns to another cluster": {
			faults:    []interruption{{step: "m1.started.1", kind: faultUnmount, victim: m1, length: long}},
			needsHelp: true,
		},
		"replaced disk returns": {
			faults:    []interruption{{step: "m2.accepted.1", kind: faultUnmount, victim: m2, length: 2 * long}},
			needsHelp: true,
		},
		"replaced disk returns without ever having run": {
			faults:    []interruption{{step: "m2.initialized.1", kind: faultUnmount, victim: m2, length: long}},
			needsHelp: true,
		},
		"two disks are wiped": {
			faults: []interruption{
				{step: "m3.accepted.1", kind: faultWipe, victim: m1, length: short},
				{kind: faultWipe, victim: m2, length: short},
			},
			needsHelp: true,
		},
		"all disks are unmounted": {
			faults: []interruption{
				{step: "m3.accepted.1", kind: faultUnmount, victim: m1, length: long},
				{kind: faultUnmount, victim: m2, length: long},
				{kind: faultUnmount, victim: m3, length: long},
			},
			forbid: forbidAfterMail,
		},
		"formation is forbidden": {forbid: forbidAlways, needsHelp: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := checkFormation(t, formationPlan{seed: 1, topology: shape.Three, starts: c.starts, faults: c.faults, forbid: c.forbid}, "")
			if r.missed > 0 || len(r.remedies) > 1 || c.needsHelp != (len(r.remedies) == 1) {
				t.Errorf("missed %d steps and needed the remedies %q, but needsHelp is %v", r.missed, r.remedies, c.needsHelp)
			}
		})
	}
}

// checkFormation runs plan. If there are violations, it reports them and prints a
// command to reproduce the run, which includes the variables in env.
func checkFormation(t *testing.T, plan formationPlan, env string) (r formationResult) {
	t.Helper()
	// Identity files are synced, which would dominate the run on a real disk.
	dir, err := os.MkdirTemp("/dev/shm", "formation")
	if err != nil {
		dir = t.TempDir()
	}
	defer os.RemoveAll(dir)

	synctest.Test(t, func(*testing.T) { r = runFormation(withTrace(Options{Dir: dir}), plan) })
	for _, v := range r.violations {
		t.Error(v)
	}
	if t.Failed() {
		pattern := strings.ReplaceAll(t.Name(), "+", ".")
		t.Errorf("run it again with: %s SIM_TRACE=warn go -C lab test -v -run %q ./simulation", env, pattern)
	}
	return r
}

// A tally counts the outcomes of a test's runs. It's safe for concurrent use.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

// newTally returns a tally that's logged once t's subtests have finished.
func newTally(t *testing.T) *tally {
	outcomes := &tally{counts: map[string]int{}}
	t.Cleanup(func() {
		for _, outcome := range slices.Sorted(maps.Keys(outcomes.counts)) {
			t.Logf("%5d × %s", outcomes.counts[outcome], outcome)
		}
	})
	return outcomes
}

func (y *tally) add(group string, r formationResult) {
	y.mu.Lock()
	defer y.mu.Unlock()
	switch {
	case len(r.violations) > 0:
		y.counts[group+": failed"]++
	case len(r.remedies) > 0:
		y.counts[fmt.Sprintf("%s: formed after %q", group, r.remedies)]++
	default:
		y.counts[group+": formed without help"]++
	}
	if r.missed > 0 {
		y.counts["(the step didn't recur, so the fault came later)"]++
	}
}
