package activemanager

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

	"mailraft/internal/await"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/pressure"
)

// testSite is a cluster whose members run a real Watch. The test controls how
// each copy responds to probes and test messages.
type testSite struct {
	*testBoundary
	mailbox string                // receives test messages
	results map[string]TestResult // by copy name; copies without an entry store the message
	stopped map[string]bool       // copies that don't respond to probes
	sent    map[string]int        // test messages sent, by copy name
	signs   map[mail.MemberID][]mail.StorageSign
	stop    func()
}

// testHangs makes a testSite copy hang when it receives a test message.
const testHangs TestResult = "hangs"

// testIsSlow makes it take 50 seconds to store the message.
const testIsSlow TestResult = "slow"

func startSite(t *testing.T, others ...string) *testSite {
	s := &testSite{testBoundary: newTestBoundary(t, copies(others...)...), mailbox: "test@example.org", results: map[string]TestResult{},
		stopped: map[string]bool{}, sent: map[string]int{}, signs: map[mail.MemberID][]mail.StorageSign{}}
	s.start()
	t.Cleanup(func() { s.stop() })
	sleep(time.Minute)
	return s
}

// start starts the members and begins a new term. Only the replicated state
// carries over from an earlier run.
func (s *testSite) start() {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	s.manager = NewManager(s.log)
	wg.Go(func() { s.manager.Run(ctx, s) })
	for _, id := range s.voters {
		w := &Watch{Targets: func() ([]Target, time.Duration) { return s.targets(id), failoverAfter }, Probe: s.probe, Test: s.test, Logger: s.log}
		w.Send = func(_ context.Context, found []Finding) ([]string, error) {
			s.manager.RecordReport(id, found, pressure.Pressure{})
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

func (s *testSite) probe(_ context.Context, addr directory.Addr) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped[strings.TrimPrefix(string(addr), "lmtp://")] {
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
	case result == testIsSlow && await.Sleep(ctx, 50*time.Second):
		return TestStored, "250 2.0.0 Saved"
	case result == testHangs, result == testIsSlow:
		<-ctx.Done()
		return TestRejected, "no reply in time"
	}
	return result, "451 4.2.0 Internal error"
}

func (s *testSite) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// setResult sets how the named copies handle test messages.
func (s *testSite) setResult(result TestResult, names ...string) {
	s.change(func() {
		for _, name := range names {
			s.results[name] = result
		}
	})
}

// deferMail makes member report that copy a has deferred mail for the given mailboxes.
func (s *testSite) deferMail(member mail.MemberID, mailboxes ...string) {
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

// expect checks which copy is active and which are dead. want has the form "b,
// dead: a".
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
		s.t.Fatalf("got %q, want %q; stuck: %s", got, want, s.stuck())
	}
}

func TestDeferralSeenByOneMemberCausesFailover(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	for result, wait := range map[TestResult]time.Duration{TestRejected: 50 * time.Second, testHangs: 150 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := startSite(t, "b")
			sleep(time.Hour)
			if n := s.countSent("a") + s.countSent("b"); n != 0 {
				t.Fatalf("sent %d test messages to healthy copies, want 0", n)
			}
			s.setResult(result, "a")
			s.deferMail(2, "anna")
			untilRejected := map[TestResult]time.Duration{testHangs: testTimeout}[result]
			sleep(untilRejected + failoverAfter)
			s.expect("a, dead:")
			if !s.manager.Suspicions()["DB1"].TestRejected {
				t.Errorf("rejected test was not reported before the failover: %v", s.manager.Suspicions())
			}
			sleep(wait - untilRejected - failoverAfter)
			s.expect("b, dead: a")
			sleep(time.Hour)
			if n := s.countSent("b"); n != len(s.voters) {
				t.Errorf("copy b got %d test messages, want one from each member", n)
			}
		})
	}
}

func TestCopyStaysFailedUntilItStoresATestMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b")
		s.setResult(TestRejected, "a")
		s.deferMail(1, "anna")
		sleep(time.Minute)
		s.restartMembers()
		sleep(10 * time.Minute)
		s.expect("b, dead: a")

		s.change(func() { s.stopped["a"] = true })
		sleep(2 * time.Minute)
		if s.State().Databases[0].Copies[0].Unwritable {
			t.Error("stopped copy is recorded as unwritable, want unreachable")
		}
		s.setResult(TestInconclusive, "a")
		s.change(func() { s.stopped = map[string]bool{"b": true} })
		sleep(10 * time.Minute)
		s.expect("b, dead: a b")

		s.change(func() { clear(s.results) })
		before := s.countSent("a")
		sleep(time.Hour)
		s.expect("a, dead: b")
		if n := s.countSent("a") - before; n != len(s.voters) {
			t.Errorf("the repaired copy got %d test messages, want one from each member", n)
		}
	})
}

func TestNoFailoverUnlessTestMessageIsRejected(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	for _, result := range []TestResult{TestStored, TestInconclusive} {
		synctest.Test(t, func(t *testing.T) {
			s := startSite(t, "b")
			s.setResult(result, "a")
			for n := range 6 * 60 { // an untrusted sender causes deferrals for three hours
				s.deferMail(mail.MemberID(1+n%3), fmt.Sprint("user", n))
				sleep(30 * time.Second)
			}
			s.expect("a, dead:")
			const most = 3 * 220 // about one a minute from each member
			if a, b := s.countSent("a"), s.countSent("b"); a == 0 || a > most || b != 0 {
				t.Errorf("%s: copies a and b got %d and %d test messages, want 1 to %d and 0", result, a, b, most)
			}
		})
	}
}

// An overloaded server takes too long for the test message, but keeps storing
// mail. It's only replaced once it stops doing so.
func TestSlowServerIsNotFailedOver(t *testing.T) {
	for _, interval := range []time.Duration{3 * time.Second, 25 * time.Second, 110 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := startSite(t, "b")
			s.setResult(testHangs, "a")
			for range 10 * time.Minute / interval {
				s.change(func() {
					hanging := mail.StorageSign{At: s.now() + 1, Mailbox: "anna", Text: "no reply to a delivery attempt"}
					s.signs[1] = []mail.StorageSign{{At: s.now(), Stored: true}, hanging}
				})
				sleep(interval)
				if active := s.State().Databases[0].Active; active != "a" {
					t.Fatalf("failed over from a server that stores mail every %s", interval)
				}
				if interval < testTimeout {
					s.expect("a, dead:")
				}
			}

			sleep(5 * time.Minute)
			s.expect("b, dead: a")
		})
	}
}

// A full disk doesn't stop Sieve scripts from discarding mail successfully.
func TestAcceptedMailDoesNotOutweighRejectedTest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b")
		s.setResult(TestRejected, "a")
		s.deferMail(1, "anna")
		for range 6 {
			sleep(10 * time.Second)
			s.change(func() { s.signs[2] = []mail.StorageSign{{At: s.now(), Stored: true}} })
		}
		s.expect("b, dead: a")
	})
}

func TestBrokenMailboxDoesNotDelayAFailover(t *testing.T) {
	for _, broken := range [][]string{{"broken"}, {"broken", "broken-shop"}} {
		synctest.Test(t, func(t *testing.T) {
			s := startSite(t, "b")
			for range 40 {
				s.deferMail(1, broken...)
				sleep(30 * time.Second)
			}
			s.setResult(TestRejected, "a")
			for range 8 {
				s.deferMail(2, "anna", "bob")
				sleep(15 * time.Second)
			}
			s.expect("b, dead: a")
		})
	}
}

// On a quiet site, the test messages are the only sign that a slow server works.
func TestSlowTestMessageCausesNoFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b")
		s.setResult(testIsSlow, "a")
		s.deferMail(1, "anna")
		sleep(10 * time.Minute)
		s.expect("a, dead:")
	})
}

func TestUnusableTestMailboxIsReportedUntilItWorks(t *testing.T) {
	for name, broken := range map[string]map[string]TestResult{
		"a": {"a": TestInconclusive},
		"b": {"a": TestRejected, "b": TestInconclusive},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := startSite(t, "b")
			s.change(func() { maps.Copy(s.results, broken) })
			s.deferMail(1, "anna")
			sleep(time.Minute)
			s.change(func() { // the other problems go away
				maps.DeleteFunc(s.results, func(_ string, r TestResult) bool { return r == TestRejected })
				s.signs[1] = []mail.StorageSign{{At: s.now(), Stored: true}}
			})
			sleep(5 * time.Minute)
			s.setResult("", name) // some retries fail to connect
			sleep(2 * time.Minute)
			s.setResult(TestRejected, name) // the user database restarts
			sleep(3 * time.Minute)
			s.setResult(TestInconclusive, name)
			sleep(5 * time.Minute)
			s.expect("a, dead:")
			if got := s.manager.TestMailboxErrors()["DB1"]; !strings.HasPrefix(got, "copy "+name+" replied") {
				t.Errorf("got %q, want an error from copy %s", got, name)
			}

			s.change(func() { clear(s.results) })
			sleep(2 * time.Minute)
			if got := s.manager.TestMailboxErrors(); len(got) > 0 {
				t.Errorf("got %q after the repair", got)
			}
		})
	}
}

func TestUnusableTestMailboxDoesNotKeepTheActiveCopyDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b")
		s.setResult(TestRejected, "a", "b") // their shared user database is down
		s.deferMail(1, "anna", "bob")
		sleep(2 * time.Minute)
		s.expect("a, dead: a")

		s.setResult(TestInconclusive, "a", "b")
		s.change(func() { s.signs[1] = []mail.StorageSign{{At: s.now(), Stored: true}} }) // the other members have no mail
		sleep(3 * time.Minute)
		s.expect("a, dead:")
	})
}

// Copy a can't look up any user, and the servers' own checks show that b can.
func TestUnusableTestMailboxDoesNotBlockAFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b")
		s.setResult(TestRejected, "a")
		s.setResult(TestInconclusive, "b")
		s.deferMail(1, "anna", "bob")
		sleep(2 * time.Minute)
		s.expect("a, dead: a")

		s.set(func(d *Database) { d.ServingCopy = "b" })
		sleep(time.Second)
		s.set(func(d *Database) { d.ServingCopy = "" })
		s.expect("b, dead: a")

		// Once it's repaired, a must be available for the next failover.
		s.setResult(TestInconclusive, "a")
		sleep(3 * time.Minute)
		s.change(func() { s.stopped["b"] = true })
		sleep(2 * time.Minute)
		s.expect("a, dead: b")
	})
}

func TestStorageErrorCausesFailoverDespiteAnEarlierUnusableTestMailbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b")
		s.setResult(TestInconclusive, "a")
		s.deferMail(1, "anna")
		sleep(time.Hour)

		s.setResult(TestRejected, "a")
		s.deferMail(1, "anna", "bob")
		sleep(5 * time.Minute)
		s.expect("b, dead: a")
	})
}

// Both copies reject all mail while their shared user database is down. No
// matter when it recovers, the members must not conclude that only the passive
// copy works.
func TestSharedFailureDoesNotCauseFailover(t *testing.T) {
	for seconds := 100; seconds < 120; seconds++ {
		synctest.Test(t, func(t *testing.T) {
			s := startSite(t, "b")
			s.setResult(TestRejected, "a", "b")
			s.deferMail(1, "anna", "bob")
			sleep(time.Duration(seconds) * time.Second)
			s.expect("a, dead: a")
			if got := s.stuck(); !strings.Contains(got, "b: has not stored the test message either") {
				t.Errorf("stuck reason = %q, want it to mention b's failed test message", got)
			}
			s.change(func() { clear(s.results) })
			sleep(2 * time.Minute)
			s.expect("a, dead:")
		})
	}
}

func TestFailoverChoosesWritableCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b", "c")
		s.setResult(TestRejected, "a", "b")
		s.deferMail(3, "anna")
		sleep(time.Minute)
		s.expect("c, dead: a")
	})
}

func TestSuspicionWithoutTestMailbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, "b")
		s.change(func() { s.mailbox = "" })
		s.setResult(TestRejected, "a")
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
				t.Errorf("after %+v: SeveralMailboxes = %s, want %s", step.sign, got, step.want)
			}
		}
		s.expect("a, dead:")
		if n := s.countSent("a"); n != 0 {
			t.Errorf("sent %d test messages without a test mailbox, want 0", n)
		}
	})
}

// A dead copy stores one member's test message and then fails again. With two
// observers, that one success must not block the failover forever.
func TestOneStoredTestDoesNotBlockFailover(t *testing.T) {
	for name, storesOne := range map[string]bool{"control": false, "one success": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startSite(t, "b")
				s.change(func() {
					s.voters = s.voters[:2]
					s.state.Observers = s.voters
					s.stopped["b"] = true
				})
				s.restartMembers()
				s.setResult(TestRejected, "a")
				s.deferMail(1, "anna", "bob")
				sleep(5 * time.Minute)
				s.expect("a, dead: a b")

				if storesOne {
					before := s.countSent("a")
					s.setResult(TestStored, "a")
					for i := 0; i < 1000 && s.countSent("a") == before; i++ {
						sleep(100 * time.Millisecond)
					}
					s.setResult(TestRejected, "a")
				}

				s.change(func() { clear(s.stopped) })
				for range 60 {
					s.deferMail(1, "anna", "bob")
					s.deferMail(2, "anna", "bob")
					sleep(time.Minute)
				}
				s.expect("b, dead: a")
			})
		})
	}
}
