package simulation

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/lab/internal/shape"
)

// runScripted runs a scripted test in a new cluster. Random fault storms never
// reach these situations, because they change one member at a time, and only
// once every member has its mail.
func runScripted(t *testing.T, s shape.Topology, story func(*world) error) {
	o := withTrace(Options{Seed: 3, Topology: s, Span: 10 * time.Second, Dir: t.TempDir()})
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(o)
		w.refillRate = "20B" // about one message in two seconds
		defer w.killAll()
		if err := w.createBoundary(); err != nil {
			t.Fatal(err)
		}
		if err := story(w); err != nil {
			t.Error(err)
		}
		for _, violation := range w.violations {
			t.Error(violation)
		}
	})
}

func TestStandInIsTheLastHolder(t *testing.T) {
	for _, s := range []shape.Topology{shape.Pair, shape.TwoPairs} {
		t.Run(s.String(), func(t *testing.T) { runScripted(t, s, (*world).loseAllButTheStandIn) })
	}
}

// loseAllButTheStandIn has m1 accept a message while m2 is down. A day later,
// m1 loses its disk and m2 returns.
func (w *world) loseAllButTheStandIn() error {
	m1, m2 := w.machines[0], w.machines[1]
	m2.kill()
	for _, m := range w.machines {
		w.net.setCut(true, [2]int{m.i, w.outside()})
	}
	time.Sleep(reconnectTime)
	s := &submission{messageID: "<last-copy@simulation>", rcpts: []string{"user@example.test"}}
	if err := m1.sendOnce(s); err != nil {
		return err
	}
	if err := w.passADay(m2); err != nil {
		return err
	}
	m1.kill()
	w.net.heal()
	w.restart(m2)
	isDelivered := func() bool { return len(w.mailbox.deliveriesTo(target{id: s.id})) > 0 }
	return w.waitFor("the message is delivered", settleTimeout, isDelivered)
}

// passADay advances the clocks by a day while one member is down, so that the
// others delete any content they don't need. It restarts them, because a member
// never deletes from the segment it's writing to.
func (w *world) passADay(down *machine) error {
	for _, m := range w.machines {
		m.clock.set(days)
		if m != down {
			m.stop()
			w.restart(m)
		}
	}
	tomorrow := mail.At(time.Now().Add(days - time.Hour))
	err := w.waitFor("the time follows the clocks", 5*time.Minute, func() bool {
		w.confirmClocks()
		return w.hasReached(tomorrow)
	})
	time.Sleep(90 * time.Second) // a sweep runs each minute
	return err
}

func TestMemberLeavesAfterBackfill(t *testing.T) {
	keepRunning := func(*machine) {}
	t.Run("it runs", func(t *testing.T) {
		runScripted(t, shape.Pair, func(w *world) error { return w.replaceMember(keepRunning, keepRunning) })
	})
	t.Run("it fails after the request", func(t *testing.T) {
		runScripted(t, shape.Pair, func(w *world) error { return w.replaceMember(keepRunning, (*machine).kill) })
	})
	t.Run("it is declared down just before the request", func(t *testing.T) {
		runScripted(t, shape.Pair, func(w *world) error {
			return w.replaceMember(func(m *machine) {
				m.kill()
				isDown := func() bool { return !w.machines[0].process().engine.State().Settings().Member(m.id).Up }
				if err := w.waitFor("m2 is down", settleTimeout, isDown); err != nil {
					t.Error(err)
				}
			}, keepRunning)
		})
	})
}

// replaceMember drains m2, adds another machine, and removes m2 while the new
// member is still backfilling the Safety Net. After the drain, no message
// refers to m2, even though it holds the only second copy.
func (w *world) replaceMember(beforeRequest, afterRequest func(*machine)) error {
	m1, m2 := w.machines[0], w.machines[1]
	for n := range 30 {
		if err := m1.sendOnce(&submission{messageID: fmt.Sprintf("<%d@simulation>", n), rcpts: []string{"user@example.test"}}); err != nil {
			return err
		}
	}
	w.ops.retry("drain", w.step(command.KindDrain, command.Drain{Member: m2.id}))
	if err := w.waitFor("m2 is drained", settleTimeout, func() bool { return w.isDrained(m2.id) && w.idle() }); err != nil {
		return err
	}
	w.ops.addSpare(m2.role)
	beforeRequest(m2)
	w.ops.retry("removal", w.step(command.KindMemberRemove, command.MemberRemove{Member: m2.id}))
	afterRequest(m2)
	err := w.waitFor("m2 has left", 5*time.Minute, func() bool { return w.ops.isFormer(m2.id) })
	w.checkTwoCopies(m2)
	return err
}
