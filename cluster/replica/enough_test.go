package replica

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

// Only member 3 is eligible to be the shadow server, so the upload must wait
// for it even though the others store the content immediately.
func TestUploadWaitsForAPossibleShadowServer(t *testing.T) {
	commitAfter := func(wait time.Duration) func(*memoryDisk) {
		return func(d *memoryDisk) {
			gate := make(chan struct{})
			d.set(func() { d.commitGate = gate })
			time.AfterFunc(wait, func() { close(gate) })
		}
	}
	for _, c := range []struct {
		name      string
		size      int
		delay     func(*memoryDisk)
		notNeeded time.Duration // when member 3 is taken out of service; zero for never
		stored    bool          // member 3 has the content when the upload returns
		fails     bool
	}{
		{"it is slow to sync", 100, commitAfter(5 * time.Second), 0, true, false},
		{"it is slower than the client", 3 << 20, func(d *memoryDisk) {
			gate := make(chan struct{})
			d.set(func() { d.writeGate = gate })
			time.AfterFunc(3*time.Second, func() { close(gate) })
		}, 0, true, false},
		{"its disk is full", 100, func(d *memoryDisk) { d.set(func() { d.full = true }) }, 0, false, true},
		{"it does not answer in time", 100, commitAfter(time.Minute), 0, false, true},
		{"it is taken out of service", 100, commitAfter(time.Minute), 3 * time.Second, false, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var notNeeded atomic.Bool
				tc := newTestCluster(t, 3, nil, smallQueues, func(cfg *Config) {
					cfg.Acceptable = func(holders []mail.MemberID) bool { return notNeeded.Load() || slices.Contains(holders, 3) }
				})
				synctest.Wait()
				c.delay(tc.disks[2])
				if c.notNeeded > 0 {
					time.AfterFunc(c.notNeeded, func() { notNeeded.Store(true) })
				}
				_, _, holders, err := uploadContent(tc.replicas[0], newID(), randomBytes(c.size), 50_000)
				var e *NoMajority
				if errors.As(err, &e) != c.fails {
					t.Fatalf("the upload returned %v", err)
				}
				if slices.Contains(holders, 3) != c.stored {
					t.Errorf("got holders %v", holders)
				}
				if c.fails && len(e.Holders) != 2 {
					t.Errorf("got holders %v in the error", e.Holders)
				}
				if n := tc.replicas[0].count.resends.Load(); n != 0 {
					t.Errorf("the content was resent %d times", n)
				}
				time.Sleep(time.Minute) // until the slow disk is done
			})
		})
	}
}
