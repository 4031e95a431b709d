//go:build e2e

package e2e

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/acks"
	"mailraft/lab/internal/aging"
)

// Each member in turn is killed under load and restarted.
func TestKillEachMember(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(0, 6, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	for _, m := range b.Members {
		time.Sleep(2 * time.Second) // run under load
		b.kill(m)
		time.Sleep(8 * time.Second) // run under load on the others, including the takeover
		b.startMember(m)
		b.awaitReady()
	}
	time.Sleep(time.Second)
	stop()
	b.audit(s.Ledger)
	b.checkSameState()
}

// All members are killed at the same time, as in a power failure.
func TestKillAllAtOnce(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(0, 6, 10*time.Millisecond)
	stop := b.sendInBackground(s)
	for range 3 {
		time.Sleep(3 * time.Second)
		for _, m := range b.Members {
			if err := syscall.Kill(m.PID(), syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		}
		for _, m := range b.Members {
			for m.Running() {
				time.Sleep(10 * time.Millisecond)
			}
		}
		for _, m := range b.Members {
			b.startMember(m)
		}
		b.awaitReady()
	}
	stop()
	b.audit(s.Ledger)
	b.checkSameState()
}

// A follower and then the leader are frozen for 20 s. Once thawed, a member
// must not deliver messages that others have taken over.
func TestFrozenMember(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(0, 6, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	freeze := func(m *loopback.Member) {
		time.Sleep(2 * time.Second)
		for _, sig := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT} {
			if err := m.Signal(sig); err != nil {
				t.Fatal(err)
			}
			if sig == syscall.SIGSTOP {
				time.Sleep(20 * time.Second)
			}
		}
		b.awaitReady()
	}
	leader := b.leader()
	follower := b.Members[(slices.Index(b.Members, leader)+1)%3]
	freeze(follower)
	freeze(b.leader())
	stop()
	b.audit(s.Ledger)
	b.checkSameState()
}

// Twenty leaders in a row are killed under load, and the test logs how long it
// takes for mail to be accepted again. When comparing this with
// docs/queue/guarantees.md, bear in mind that other tests run concurrently.
func TestTwentyLeadersKilled(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(0, 6, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	var gaps []time.Duration
	for range 20 {
		b.eventually("the leadership has moved and a member has restarted", func() error { return aging.Age(b.ctx, b.Boundary) })
		time.Sleep(time.Second)
		victim := b.leader()
		killed := time.Now()
		b.kill(victim)
		b.eventually("mail is accepted again", func() error {
			// Ignore replies that were sent before the leader died.
			first, ok := acks.First(s.Ledger, killed.Add(200*time.Millisecond))
			if !ok {
				return errNotYet
			}
			gaps = append(gaps, first.Sub(killed))
			return nil
		})
		b.startMember(victim)
		b.awaitReady()
	}
	stop()
	slices.Sort(gaps)
	t.Logf("time until mail is accepted again: median %s, longest %s, all %v", gaps[len(gaps)/2].Round(time.Millisecond),
		gaps[len(gaps)-1].Round(time.Millisecond), gaps)
	b.audit(s.Ledger)
	b.checkSameState()
}

// The members are restarted one at a time under load, as in an upgrade. Clients
// must never see a permanent error.
func TestRollingRestart(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(0, 6, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	for range 2 {
		for _, m := range b.Members {
			time.Sleep(time.Second)
			m.Stop()
			b.startMember(m)
			b.awaitReady()
		}
	}
	stop()
	b.audit(s.Ledger)
	b.checkSameState()
}

// A member misses ten thousand messages and must then fetch the content of all of them.
func TestFetchMissedMessages(t *testing.T) {
	b := startBoundary(t, nil)
	away := b.Members[1]
	b.kill(away)
	s := b.newSender(10_000, 16, 0)
	s.Targets = []string{b.Members[0].SMTP, b.Members[2].SMTP}
	s.Size = func(n int) int { return 500 + n%4000 }
	began := time.Now()
	s.Run(b.ctx)
	t.Logf("10,000 messages accepted in %s", time.Since(began).Round(time.Second))
	b.startMember(away)
	began = time.Now()
	b.awaitReady()
	b.eventually("the restarted member has all content", func() error {
		st, err := b.Status(b.ctx, away)
		if err == nil && (st.Member.Refill.Missing > 0 || st.Member.Lag > 0) {
			err = fmt.Errorf("content of %d messages is missing, %d log entries behind", st.Member.Refill.Missing, st.Member.Lag)
		}
		if err == nil && st.Members[1].CompleteIndex < uint64(10_000) {
			err = fmt.Errorf("complete up to %d", st.Members[1].CompleteIndex)
		}
		return err
	})
	t.Logf("refilled in %s", time.Since(began).Round(100*time.Millisecond))
	b.audit(s.Ledger)
	b.checkSameState()
}

func (b *boundary) kill(m *loopback.Member) {
	b.t.Helper()
	if err := m.Signal(syscall.SIGKILL); err != nil {
		b.t.Fatal(err)
	}
}

func (b *boundary) startMember(m *loopback.Member) {
	b.t.Helper()
	if err := m.Start(); err != nil {
		b.t.Fatal(err)
	}
}
