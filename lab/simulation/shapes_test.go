package simulation

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/lab/shape"
)

// play runs a story in a new boundary. Storms change one member at a time, and only when all members have their mail,
// so they never get into the situations of these stories.
func play(t *testing.T, s shape.Shape, story func(*world) error) {
	o := withTrace(Options{Seed: 3, Shape: s, Span: 10 * time.Second, Dir: t.TempDir()})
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
	for _, s := range []shape.Shape{shape.Pair, shape.TwoPairs} {
		t.Run(s.String(), func(t *testing.T) { play(t, s, (*world).loseAllButTheStandIn) })
	}
}

// loseAllButTheStandIn lets m1 accept a message while m2 is down. A day later m1 loses its disk, and m2 returns.
func (w *world) loseAllButTheStandIn() error {
	m1, m2 := w.machines[0], w.machines[1]
	m2.kill()
	for _, m := range w.machines {
		w.net.cut(true, [2]int{m.i, w.outside()})
	}
	time.Sleep(reconnectTime)
	s := &submission{field: "<last-copy@simulation>", rcpts: []string{"user@example.test"}}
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
	return w.waitFor("the message is delivered", settleTime, isDelivered)
}

// passADay moves the clocks a day ahead while one member is down, and lets the others delete the content that they
// do not need. They restart for that, because they delete nothing from the segment that they write to.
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

func TestMemberLeavesAfterTheRefill(t *testing.T) {
	keepRunning := func(*machine) {}
	t.Run("it runs", func(t *testing.T) {
		play(t, shape.Pair, func(w *world) error { return w.exchangeMember(keepRunning, keepRunning) })
	})
	t.Run("it fails after the request", func(t *testing.T) {
		play(t, shape.Pair, func(w *world) error { return w.exchangeMember(keepRunning, (*machine).kill) })
	})
	t.Run("it is declared down just before the request", func(t *testing.T) {
		play(t, shape.Pair, func(w *world) error {
			return w.exchangeMember(func(m *machine) {
				m.kill()
				isDown := func() bool { return !w.machines[0].process().engine.State().Settings().Member(m.id).Up }
				if err := w.waitFor("m2 is down", settleTime, isDown); err != nil {
					t.Error(err)
				}
			}, keepRunning)
		})
	})
}

// exchangeMember drains m2, lets another machine join, and removes m2 while the new member still copies the Safety Net.
// After the drain no message names m2, although m2 has the only second copy.
func (w *world) exchangeMember(beforeRequest, afterRequest func(*machine)) error {
	m1, m2 := w.machines[0], w.machines[1]
	for n := range 30 {
		if err := m1.sendOnce(&submission{field: fmt.Sprintf("<%d@simulation>", n), rcpts: []string{"user@example.test"}}); err != nil {
			return err
		}
	}
	w.ops.retry("drain", w.step(command.KindDrain, command.Drain{Member: m2.id}))
	if err := w.waitFor("m2 is drained", settleTime, func() bool { return w.isDrained(m2.id) && w.idle() }); err != nil {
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
