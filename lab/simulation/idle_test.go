package simulation

import (
	"testing"
	"testing/synctest"
	"time"

	"mailraft/lab/internal/shape"
)

// inIdleWorld runs test on three members that have been idle for 30 seconds.
func inIdleWorld(t *testing.T, test func(t *testing.T, w *world)) {
	o := Options{Seed: 3, Topology: shape.Three, Span: 30 * time.Second, Dir: t.TempDir()} // with this seed, logs are not truncated
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(o)
		defer func() {
			for _, m := range w.machines {
				m.stop()
			}
			w.tasks.Wait()
			w.net.tasks.Wait()
		}()
		if err := w.createBoundary(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Second)
		test(t, w)
		for _, violation := range w.violations {
			t.Error(violation)
		}
	})
}

// leaderMachine returns the leader's machine, or nil if there is no leader.
func (w *world) leaderMachine() *machine {
	for _, m := range w.machines {
		if m.process().engine.Node().IsLeader() {
			return m
		}
	}
	return nil
}

// A real member also saves its own and the other members' message counts once a minute.
func TestIdleMemberRarelySyncs(t *testing.T) {
	inIdleWorld(t, func(t *testing.T, w *world) {
		const minutes, perMinute = 2, 6
		for _, m := range w.machines {
			m.currentDisk().syncs.Store(0)
		}
		time.Sleep(minutes * time.Minute)
		for _, m := range w.machines {
			if syncs := m.currentDisk().syncs.Load(); syncs > minutes*perMinute {
				t.Errorf("%s synced %d times in %d minutes", m.name, syncs, minutes)
			}
			v := m.process().engine.State().View()
			b, _ := v.Boundary()
			age := time.Since(v.Tables.Applied().Time.Std())
			v.Close()
			if b.GraceUntil != 0 || b.FollowJumpAt != 0 {
				t.Errorf("%s mistook the idle period for an outage or a clock jump", m.name)
			}
			if age > 30*time.Second {
				t.Errorf("the time on %s is %v old", m.name, age)
			}
		}
		if !w.ready() {
			t.Error("not all members accept mail")
		}
	})
}

// Retries are scheduled by log time, so it has to keep advancing.
func TestTimeAdvancesEverySecondWhileMailIsQueued(t *testing.T) {
	inIdleWorld(t, func(t *testing.T, w *world) {
		for _, m := range w.machines {
			w.net.setCut(true, [2]int{m.i, w.outside()})
		}
		s := &submission{messageID: "<1@simulation>", rcpts: []string{"anna@example.test"}}
		w.submit(w.machines[0], s, []byte("text\r\n")) // the member accepts it, although its reply is lost too
		for range 20 {
			time.Sleep(3 * time.Second)
			if _, now := w.machines[0].process().engine.State().Applied(); time.Since(now.Std()) > 2*time.Second {
				t.Fatalf("the time is %v old", time.Since(now.Std()))
			}
		}
	})
}

func TestSlowLeaderOfIdleBoundaryIsReplaced(t *testing.T) {
	inIdleWorld(t, func(t *testing.T, w *world) {
		lead := w.leaderMachine()
		setSlow := func(slow time.Duration) {
			d := lead.currentDisk()
			d.mu.Lock()
			defer d.mu.Unlock()
			d.syncDelay = slow
		}
		setSlow(4 * time.Second)
		defer setSlow(0)
		isReplaced := func() bool { next := w.leaderMachine(); return next != nil && next != lead }
		if err := w.waitFor("another member leads", time.Minute, isReplaced); err != nil {
			t.Error(err)
		}
	})
}
