package activemanager

import (
	"context"
	"slices"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A mailbox server can pass every probe and still be unable to store mail, for
// example because its disk is full. When the leader suspects this of a
// database's active copy (see suspicion.go), each member sends test messages to
// that copy and includes the result in its findings. While the active copy is
// rejecting test messages, the other copies are tested too, since failing over
// only helps if one of them works.
//
// Once the leader declares a copy dead for this reason, the copy's
// Target.NeedsTest is set. We then keep testing it, even after it has been
// replaced, and report it as unhealthy until it stores a test message. That's
// waived if the test mailbox is unusable on the active copy too.

const (
	testTimeout          = time.Minute // an overloaded server must have time to store the message
	maxTestRetryInterval = time.Minute // between retries to a copy that isn't storing test messages
)

// TestResult is the outcome of sending a test message to a copy. The zero value
// means that there's no result.
type TestResult string

// Possible outcomes of a test message.
const (
	TestStored       TestResult = "stored"
	TestRejected     TestResult = "refused" // for a reason that may affect all mailboxes
	TestInconclusive TestResult = "unclear" // the test mailbox is unusable, for example because it's missing or full
)

// storeTest tracks the test messages sent to one copy. Its fields are guarded
// by Watch.mu.
type storeTest struct {
	stop     context.CancelFunc
	result   TestResult
	text     string    // the server's most recent reply
	since    time.Time // when result last changed
	lastSent time.Time // when the most recent completed attempt started
	timedOut bool      // that attempt got no reply within testTimeout

	mailboxError string // the latest inconclusive reply, until a test message is stored
}

type testKey struct {
	database, mailbox string
	addr              directory.Addr
}

func (t Target) testKey() testKey {
	return testKey{database: t.Database, addr: t.Addr, mailbox: t.TestMailbox}
}

// setSuspects records the databases whose active copy the leader wants tested.
// If the list has changed, it wakes Run to report to the leader early.
func (w *Watch) setSuspects(databases []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !slices.Equal(w.suspects, databases) {
		w.suspects = databases
		await.Signal(w.sendNow)
	}
}

// activeTests returns the tests of the active copies, keyed by database name.
// w.mu must be held.
func (w *Watch) activeTests() map[string]storeTest {
	active := map[string]storeTest{}
	for _, t := range w.targets {
		test := w.tests[t.testKey()]
		if t.Active && test != nil {
			active[t.Database] = *test
		}
	}
	return active
}

// updateTests starts any tests that are now needed, and cancels and discards
// the rest. w.mu must be held.
func (w *Watch) updateTests(ctx context.Context) {
	wanted := map[testKey]bool{}
	active := w.activeTests()
	for _, t := range w.targets {
		isSuspect := t.Active && slices.Contains(w.suspects, t.Database)
		isPossibleReplacement := !t.Active && active[t.Database].result == TestRejected
		isNeeded := isSuspect || isPossibleReplacement || t.NeedsTest
		// Keep trying an unusable test mailbox, so that its warning lasts until
		// it has been fixed.
		last := w.tests[t.testKey()]
		isUnusable := last != nil && last.mailboxError != ""
		if t.TestMailbox == "" || !isNeeded && !isUnusable {
			continue
		}
		if !isNeeded && last.result == TestRejected {
			last.result = "" // while nobody suspects the copy, those retries must not cause a failover
		}

		wanted[t.testKey()] = true
		if last == nil {
			testCtx, stop := context.WithCancel(ctx)
			test := &storeTest{stop: stop, since: time.Now(), text: "no reply yet"}
			w.tests[t.testKey()] = test
			w.goroutines.Go(func() { w.runTest(testCtx, t, test) })
		}
	}

	for key, test := range w.tests {
		if !wanted[key] {
			test.stop()
			delete(w.tests, key)
		}
	}
}

// runTest sends test messages until ctx is canceled. While they fail, the wait
// between them starts at the probe interval, and grows to an eighth of the time
// spent testing so far, up to maxTestRetryInterval.
//
// A success stands unless the copy is still declared dead once every member has
// had time to agree. It may have failed again before the others tested it, and
// our outdated vote would then keep a pair from failing over.
func (w *Watch) runTest(ctx context.Context, t Target, test *storeTest) {
	isDeclaredDead := func(current Target) bool { return current.testKey() == t.testKey() && current.NeedsTest }
	for start := time.Now(); ctx.Err() == nil; {
		w.mu.Lock()
		p := w.probers[t.Addr]
		wait := ProbeInterval(w.failoverAfter)
		reachable := p != nil && p.healthy
		isOutdated := time.Since(test.lastSent) > 2*maxTestRetryInterval+w.failoverAfter && slices.ContainsFunc(w.targets, isDeclaredDead)
		isDue := test.result != TestStored || isOutdated
		w.mu.Unlock()

		if reachable && isDue { // no point testing a copy that's failing its probes
			w.testOnce(ctx, t, test)
			wait = max(wait, min(time.Since(start)/8, maxTestRetryInterval))
		}
		await.Sleep(ctx, wait)
	}
}

// testOnce sends one test message and records the result in test.
func (w *Watch) testOnce(ctx context.Context, t Target, test *storeTest) {
	sent := time.Now()
	testCtx, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()
	result, text := w.Test(testCtx, t)
	if ctx.Err() != nil || time.Since(sent) > 2*testTimeout { // canceled, or this process was paused during the test
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch result {
	case TestInconclusive:
		test.mailboxError = text
	case TestStored:
		test.mailboxError = ""
	}
	if result != test.result {
		w.Logger.Info("sent a test message", "database", t.Database, "copy", t.Copy, "to", t.TestMailbox, "result", result, "reply", text)
		test.since = time.Now()
		await.Signal(w.sendNow)
	}
	test.result = result
	test.text = text
	test.lastSent = sent
	test.timedOut = result == TestRejected && time.Since(sent) >= testTimeout
}

// addTestResult updates f with the result of t's test message, if any, which
// may make f unhealthy. It's only called for copies that pass their probe.
// activeTest is the test of the database's active copy, or zero if it has none.
// w.mu must be held.
func (w *Watch) addTestResult(f *Finding, t Target, activeTest storeTest) {
	test := w.tests[t.testKey()]
	if test == nil {
		return
	}
	// Only report a passive copy's result if the active copy has rejected a
	// test message sent after we got that result. Suppose both copies depend on
	// a user database that has just recovered. The passive copy's success would
	// be newer than the active copy's rejection, and comparing the two would
	// make us fail over for nothing.
	activeRejectedSince := activeTest.result == TestRejected && activeTest.lastSent.After(test.since)
	if t.Active || activeRejectedSince {
		f.Test, f.TestTimedOut = test.result, test.timedOut
	}
	f.TestMailboxError = mail.CleanText(test.mailboxError, maxTextLen)

	// If even the active copy can't use the test mailbox, no test can succeed,
	// so judge the copy as if there were no test mailbox.
	if test.result == TestInconclusive && activeTest.result == TestInconclusive {
		return
	}

	hasFailed := t.Active && test.result == TestRejected
	hasNotRecovered := t.NeedsTest && test.result != TestStored
	if hasFailed || hasNotRecovered {
		f.Healthy = false
		f.Unwritable = true
		f.For = mail.DurationOf(time.Since(test.since))
		f.Text = mail.CleanText("test message not stored: "+test.text, maxTextLen)
	}
}
