package resubmit

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

// testSite is a boundary whose members run a real Watch. Its copies answer, and treat test
// messages as the test says.
type testSite struct {
	*testBoundary
	mailbox string                // for test messages
	results map[string]TestResult // by name of the copy; missing: it stores the message
	stopped map[string]bool       // copies that do not answer
	sent    map[string]int        // test messages, by name of the copy
	signs   map[mail.MemberID][]mail.StorageSign
	stop    func()
}

// testHangs is a result for testSite: the copy never replies to the test message.
const testHangs TestResult = "hangs"

func startSite(t *testing.T, others ...string) *testSite {
	s := &testSite{testBoundary: newTestBoundary(t, copies(others...)...), mailbox: "test@example.org", results: map[string]TestResult{},
		stopped: map[string]bool{}, sent: map[string]int{}, signs: map[mail.MemberID][]mail.StorageSign{}}
	s.start()
	t.Cleanup(func() { s.stop() })
	sleep(time.Minute)
	return s
}

// start starts the members and a new term. They know nothing but the replicated state.
func (s *testSite) start() {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	s.manager = NewManager(s.log)
	wg.Go(func() { s.manager.Run(ctx, s) })
	for _, id := range s.voters {
		w := &Watch{Targets: func() ([]Target, time.Duration) { return s.targets(id), failoverAfter }, Probe: s.probe, Test: s.test, Logger: s.log}
		w.Send = func(_ context.Context, found []Finding) ([]string, error) {
			s.manager.RecordReport(id, found, Pressure{})
			return s.manager.Suspects(), nil
		}
		wg.Go(func() { time.Sleep(time.Duration(id) * 1300 * time.Millisecond); w.Run(ctx) })
	}
	s.stop = func() { cancel(); wg.Wait() }
}

func (s *testSite) restartMembers() {
	s.stop()
	clear(s.signs)
	s.start()
}

func (s *testSite) targets(id mail.MemberID) (list []Target) {
	s.mu.Lock()
	defer s.mu.Unlock()
	d := &s.state.Databases[0]
	for _, c := range d.Copies {
		t := Target{Database: d.Name, Copy: c.Name, Addr: c.Addr, Active: c.Name == d.Active, TestMailbox: s.mailbox, NeedsTest: s.needsTest[c.Name]}
		if c.Name == "a" {
			t.Signs = s.signs[id]
		}
		list = append(list, t)
	}
	return list
}

func (s *testSite) probe(_ context.Context, addr string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped[strings.TrimPrefix(addr, "lmtp://")] {
		return errors.New(probeError)
	}
	return nil
}

func (s *testSite) test(ctx context.Context, t Target) (TestResult, string) {
	s.mu.Lock()
	result, isSet := s.results[t.Copy]
	s.sent[t.Copy]++
	s.mu.Unlock()
	switch {
	case !isSet:
		return TestStored, "250 2.0.0 Saved"
	case result == testHangs:
		<-ctx.Done()
		return TestRefused, "no reply in time"
	}
	return result, "451 4.2.0 Internal error"
}

func (s *testSite) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// setResult sets what copies do with test messages.
func (s *testSite) setResult(result TestResult, names ...string) {
	s.change(func() {
		for _, name := range names {
			s.results[name] = result
		}
	})
}

// refuse lets copy a defer a member's mail for some mailboxes.
func (s *testSite) refuse(member mail.MemberID, mailboxes ...string) {
	s.change(func() {
		s.signs[member] = nil
		for _, mailbox := range mailboxes {
			s.signs[member] = append(s.signs[member], mail.StorageSign{At: s.now(), Mailbox: mailbox, Text: "451 4.2.0 Internal error"})
		}
	})
}

func (s *testSite) countSent(name string) (n int) {
	s.change(func() { n = s.sent[name] })
	return n
}

// expect compares the active copy and the dead ones, as in "b, dead: a".
func (s *testSite) expect(want string) {
	s.t.Helper()
	d := s.State().Databases[0]
	got := d.Active + ", dead:"
	for _, c := range d.Copies {
		if !c.Healthy {
			got += " " + c.Name
		}
	}
	if got != want {
		s.t.Fatalf("got %q, expected %q; stuck: %s", got, want, s.stuck())
	}
}

func TestRefusalAtOneMemberLeadsToFailover(t *testing.T) {
	if testing.Short() {
		t.Skip("repeats one thing for seconds")
	}

	for result, wait := range map[TestResult]time.Duration{TestRefused: 50 * time.Second, testHangs: 70 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := startSite(t, "b")
			sleep(time.Hour)
			if n := s.countSent("a") + s.countSent("b"); n != 0 {
				t.Fatalf("%d test messages were sent while all was well", n)
			}
			s.setResult(result, "a")
			s.refuse(2, "anna")
			sleep(failoverAfter)
			s.expect("a, dead:")
			if !s.manager.Suspicions()["DB1"].TestRefused {
				t.Errorf("the refused test is not reported before the failover: %v", s.manager.Suspicions())
			}
			sleep(wait - failoverAfter)
			s.expect("b, dead: a")
			sleep(time.Hour)
			if n := s.countSent("b"); n != len(s.voters) {
				t.Errorf("copy b got %d test messages, expected one from each member", n)
			}
		})
	}
}

func TestCopyStaysFailedUntilItStoresATestMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b")
		s.setResult(TestRefused, "a")
		s.refuse(1, "anna")
		sleep(time.Minute)
		s.restartMembers()
		sleep(10 * time.Minute)
		s.expect("b, dead: a")

		s.change(func() { s.stopped["a"] = true })
		sleep(2 * time.Minute)
		if s.State().Databases[0].Copies[0].StoresNothing {
			t.Error("a copy that was stopped is said to answer")
		}
		s.setResult(TestUnclear, "a")
		s.change(func() { s.stopped = map[string]bool{"b": true} })
		sleep(10 * time.Minute)
		s.expect("b, dead: a b")

		s.change(func() { clear(s.results) })
		before := s.countSent("a")
		sleep(time.Hour)
		s.expect("a, dead: b")
		if n := s.countSent("a") - before; n != len(s.voters) {
			t.Errorf("the repaired copy got %d test messages, expected one from each member", n)
		}
	})
}

func TestNoFailoverUnlessTheTestIsRefused(t *testing.T) {
	if testing.Short() {
		t.Skip("repeats one thing for seconds")
	}

	for _, result := range []TestResult{TestStored, TestUnclear} {
		synctest.Test(t, func(t *testing.T) {
			s := startSite(t, "b")
			s.setResult(result, "a")
			for n := range 6 * 60 { // a stranger causes refusals for three hours
				s.refuse(mail.MemberID(1+n%3), fmt.Sprint("user", n))
				sleep(30 * time.Second)
			}
			s.expect("a, dead:")
			if a, b := s.countSent("a"), s.countSent("b"); a == 0 || a > 60 || b != 0 {
				t.Errorf("%s: the copies got %d and %d test messages", result, a, b)
			}
		})
	}
}

func TestBrokenMailboxDoesNotDelayAFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b")
		for range 40 {
			s.refuse(1, "broken")
			sleep(30 * time.Second)
		}
		s.setResult(TestRefused, "a")
		s.refuse(2, "anna", "bob")
		sleep(time.Minute)
		s.expect("b, dead: a")
	})
}

// Both copies refuse everything while their user database is down. Whenever it returns, the members
// must not conclude that only the passive copy works.
func TestSharedCauseLeadsToNoFailover(t *testing.T) {
	for seconds := 100; seconds < 120; seconds++ {
		synctest.Test(t, func(t *testing.T) {
			s := startSite(t, "b")
			s.setResult(TestRefused, "a", "b")
			s.refuse(1, "anna", "bob")
			sleep(time.Duration(seconds) * time.Second)
			s.expect("a, dead: a")
			if got := s.stuck(); !strings.Contains(got, "b: has not stored the test message either") {
				t.Errorf("stuck: %q", got)
			}
			s.change(func() { clear(s.results) })
			sleep(2 * time.Minute)
			s.expect("a, dead:")
		})
	}
}

func TestFailoverChoosesTheCopyThatStores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b", "c")
		s.setResult(TestRefused, "a", "b")
		s.refuse(3, "anna")
		sleep(time.Minute)
		s.expect("c, dead: a")
	})
}

func TestSuspicionWithoutTestMailbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b")
		s.change(func() { s.mailbox = "" })
		s.setResult(TestRefused, "a")
		for _, step := range []struct {
			sign mail.StorageSign
			want string
		}{
			{mail.StorageSign{Mailbox: "rule", Permanent: true}, "[]"},
			{mail.StorageSign{Mailbox: "anna"}, "[false]"},
			{mail.StorageSign{Mailbox: "bob"}, "[true]"},
			{mail.StorageSign{Stored: true}, "[]"},
		} {
			s.change(func() {
				step.sign.At = s.now()
				member := mail.MemberID(1 + len(s.signs)%3)
				s.signs[member] = []mail.StorageSign{step.sign}
			})
			sleep(time.Minute)
			several := []bool{}
			for _, x := range slices.Collect(maps.Values(s.manager.Suspicions())) {
				several = append(several, x.SeveralMailboxes)
			}
			if got := fmt.Sprint(several); got != step.want {
				t.Errorf("after %+v: several mailboxes: %s, expected %s", step.sign, got, step.want)
			}
		}
		s.expect("a, dead:")
		if n := s.countSent("a"); n != 0 {
			t.Errorf("%d test messages were sent", n)
		}
	})
}
