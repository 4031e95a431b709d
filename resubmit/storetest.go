package resubmit

import (
	"context"
	"slices"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// A mailbox server can answer every probe and still store no mail, for example when its disk is
// full. If the leader suspects that of the active copy of a database, each member sends test
// messages to it. While the active copy refuses them, the other copies are tested too, because a
// failover helps only if one of them does better. The results become part of the member's findings.
//
// A copy that was declared dead for this reason has Target.NeedsTest in the replicated state. It is tested
// even if it is no longer active, and stays unhealthy until it stores a test message.

const (
	testTimeout = 15 * time.Second
	testWaitMax = time.Minute // between two test messages to a copy that does not store them
)

// TestResult is what a copy has done with a test message. It is empty if there is no result.
type TestResult string

// The results of a test message.
const (
	TestStored  TestResult = "stored"
	TestRefused TestResult = "refused" // for a reason that may concern all mailboxes
	TestUnclear TestResult = "unclear" // for example, the test mailbox is missing or full
)

// storeTest sends test messages to one copy until the copy stores one. Watch.mu guards it.
type storeTest struct {
	stop     context.CancelFunc
	result   TestResult
	text     string    // the last reply
	since    time.Time // start of this result
	lastSent time.Time // of the last message that has a result
}

type testKey struct{ database, addr, mailbox string }

func (t Target) testKey() testKey {
	return testKey{database: t.Database, addr: t.Addr, mailbox: t.TestMailbox}
}

// setSuspects sets the databases whose active copy the leader wants to have tested.
func (w *Watch) setSuspects(databases []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !slices.Equal(w.suspects, databases) {
		w.suspects = databases
		await.Signal(w.sendNow)
	}
}

// refusingTests returns by database the tests that an active copy refuses. The caller holds mu.
func (w *Watch) refusingTests() map[string]*storeTest {
	refusing := map[string]*storeTest{}
	for _, t := range w.targets {
		test := w.tests[t.testKey()]
		if t.Active && test != nil && test.result == TestRefused {
			refusing[t.Database] = test
		}
	}
	return refusing
}

// updateTests starts the tests that are needed, and forgets all others. The caller holds mu.
func (w *Watch) updateTests(ctx context.Context) {
	wanted := map[testKey]bool{}
	refusing := w.refusingTests()
	for _, t := range w.targets {
		isSuspect := t.Active && slices.Contains(w.suspects, t.Database)
		isCandidate := !t.Active && refusing[t.Database] != nil
		isNeeded := isSuspect || isCandidate || t.NeedsTest
		if t.TestMailbox == "" || !isNeeded {
			continue
		}

		wanted[t.testKey()] = true
		if w.tests[t.testKey()] == nil {
			testCtx, stop := context.WithCancel(ctx)
			test := &storeTest{stop: stop, since: time.Now(), text: "no reply yet"}
			w.tests[t.testKey()] = test
			w.work.Go(func() { w.testUntilStored(testCtx, t, test) })
		}
	}

	for key, test := range w.tests {
		if !wanted[key] {
			test.stop()
			delete(w.tests, key)
		}
	}
}

// testUntilStored sends test messages, less and less often, until the copy stores one or ctx ends.
func (w *Watch) testUntilStored(ctx context.Context, t Target, test *storeTest) {
	for begun := time.Now(); ctx.Err() == nil; {
		w.mu.Lock()
		p := w.probers[t.Addr]
		wait := Interval(w.failoverAfter)
		answers := p != nil && p.healthy
		w.mu.Unlock()
		if answers { // a test is useless while even the probe, a mere connection, fails
			if w.testOnce(ctx, t, test) == TestStored {
				return
			}
			wait = max(wait, min(time.Since(begun)/8, testWaitMax))
		}
		await.Sleep(ctx, wait)
	}
}

func (w *Watch) testOnce(ctx context.Context, t Target, test *storeTest) TestResult {
	sent := time.Now()
	limited, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()
	result, text := w.Test(limited, t)
	if ctx.Err() != nil || time.Since(sent) > 2*testTimeout { // the test has ended, or this process was stopped meanwhile
		return ""
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if result != test.result {
		w.Logger.Info("sent a test message", "database", t.Database, "copy", t.Copy, "to", t.TestMailbox, "result", result, "reply", text)
		test.since = time.Now()
		await.Signal(w.sendNow)
	}
	test.result = result
	test.text = text
	test.lastSent = sent
	return result
}

// addTestResult adds the result of the test message to the finding f about a copy whose probe succeeds. refusal
// is the test that the active copy of the same database refuses, or nil. The caller holds mu.
func (w *Watch) addTestResult(f *Finding, t Target, refusal *storeTest) {
	test := w.tests[t.testKey()]
	if test == nil {
		return
	}
	// If both copies share the cause of the refusals, they recover together. So another copy has
	// passed the test only if the active one has refused a message after that.
	isConfirmed := refusal != nil && refusal.lastSent.After(test.since)
	if t.Active || isConfirmed {
		f.Test = test.result
	}
	hasFailed := t.Active && test.result == TestRefused
	hasNotRecovered := t.NeedsTest && test.result != TestStored
	if hasFailed || hasNotRecovered {
		f.Healthy = false
		f.StoresNothing = true
		f.For = mail.DurationOf(time.Since(test.since))
		f.Text = mail.CleanText("test message not stored: "+test.text, textMax)
	}
}
