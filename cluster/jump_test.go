package cluster

import (
	"testing"
	"time"

	"mailraft/internal/mail"
)

func TestClusterTimeWaitsAfterAllClocksJump(t *testing.T) {
	// Only the shorter jump depends on jumpDetector. The longer one also exceeds
	// maxStartupStep.
	for _, jump := range []time.Duration{maxStartupStep / 2, 3 * maxStartupStep} {
		t.Run(jump.String(), func(t *testing.T) { testClocksJump(t, jump) })
	}
}

func testClocksJump(t *testing.T, jump time.Duration) {
	inWorld(t, 3, 5, func(w *world) {
		expect := func(when string, wantAhead time.Duration) {
			t.Helper()
			time.Sleep(20 * time.Second)
			node := w.leader().node
			if _, err := node.Propose(w.timeout(time.Minute), testEntry(kindAdd, 1)); err != nil { // stores the cluster time
				t.Fatal(err)
			}
			now, _ := node.ClusterTime()
			jumped, known := node.ClocksJumped()
			ahead := now.Sub(mail.At(time.Now()))
			if (ahead-wantAhead).Abs() > 2*time.Minute || !known || jumped != (wantAhead == 0) {
				t.Fatalf("%s: the time is ahead by %v, want %v; jumped %t, known %t", when, ahead, wantAhead, jumped, known)
			}
		}
		restart := func(hosts ...*host) {
			for _, h := range hosts {
				h.stop()
			}
			for _, h := range hosts {
				h.start()
			}
		}
		first := w.leader()
		time.Sleep(10 * time.Second)
		for _, h := range w.hosts {
			h.clock.set(jump)
		}
		expect("after the jump", 0)
		restart(first) // every majority still includes a member that saw the jump
		expect("when the leader has forgotten the jump", 0)

		w.followJumpAt.Store(int64(mail.At(time.Now().Add(time.Hour))))
		restart(w.hosts...)
		expect("when only the state remembers the jump", 0)
		now, _ := w.leader().node.ClusterTime()
		w.followJumpAt.Store(int64(now))
		expect("after the wait", jump)
	})
}

func TestClusterTimeWaitsAfterALargeStepAtStartup(t *testing.T) {
	for step, mustWait := range map[time.Duration]bool{23 * time.Hour: false, 365 * 24 * time.Hour: true} {
		inWorld(t, 3, 5, func(w *world) {
			hasAdopted := func() bool {
				time.Sleep(20 * time.Second)
				node := w.leader().node
				if _, err := node.Propose(w.timeout(time.Minute), testEntry(kindAdd, 1)); err != nil {
					t.Fatal(err)
				}
				now, _ := node.ClusterTime()
				return now > mail.At(time.Now().Add(time.Hour))
			}
			hasAdopted() // stores the correct time
			for _, h := range w.hosts {
				h.stop()
			}
			for _, h := range w.hosts[:2] {
				h.clock.set(step)
				h.start()
			}

			if hasAdopted() == mustWait || w.leader().node.StartedAhead() != mustWait {
				t.Errorf("step of %v: want waiting = %t", step, mustWait)
			}
			w.followJumpAt.Store(1)
			if !hasAdopted() {
				t.Errorf("step of %v wasn't adopted after the wait", step)
			}
		})
	}
}
