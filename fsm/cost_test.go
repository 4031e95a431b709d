package fsm

import (
	"errors"
	"fmt"
	"io"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/batchrepr"
	"github.com/cockroachdb/pebble/v2/wal"
	"github.com/hashicorp/raft"
)

// Every member applies every command, so the cost of one message limits the
// cluster's throughput. These tests count operations instead of measuring time,
// which keeps the results independent of the hardware. Only raise a limit if
// the change is worth the cost.

// cost is the work done to apply a series of commands.
type cost struct {
	reads       int // single-row lookups
	writes      int // rows and index keys set or deleted
	bytes       int // total size of the writes
	allocations int
}

// meter applies commands to a machine and adds up their cost.
type meter struct {
	*machine
	cost
}

// lookupCounter counts a transaction's lookups.
type lookupCounter struct {
	state.Reader
	reads *int
}

func (r lookupCounter) Get(key []byte) ([]byte, bool) {
	*r.reads++
	return r.Reader.Get(key)
}

// apply applies and commits one command, as ApplyBatch does.
func (m *meter) apply(k command.Kind, body any) command.Result {
	m.t.Helper()
	entry, err := command.Encode(k, body)
	if err != nil {
		m.t.Fatal(err)
	}
	command.SetTimestamp(entry, m.now)
	l := &raft.Log{Type: raft.LogCommand, Index: uint64(len(m.log)) + 1, Term: m.term, Data: entry}
	m.log = append(m.log, l)

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	tx := m.f.begin()
	tx.Reader = lookupCounter{Reader: tx.Reader, reads: &m.reads}
	tx.At.Index, tx.At.Term = l.Index, l.Term
	a := applyLog(tx, l)
	m.f.commit(tx)
	runtime.ReadMemStats(&after)
	m.allocations += int(after.Mallocs - before.Mallocs)
	if a.Rejected != nil || m.fatal != nil {
		m.t.Fatalf("kind %d: rejected: %v, fatal: %v", k, a.Rejected, m.fatal)
	}
	return a
}

// readWritten returns the number and total size of all writes so far. It reads
// them from Pebble's write-ahead logs, which works because these tests don't
// write enough to trigger a flush.
func (m *meter) readWritten() (writes, bytes int) {
	m.t.Helper()
	m.f.Sync()
	logs, err := wal.Scan(wal.Dir{FS: m.fs, Dirname: "state"})
	if err != nil {
		m.t.Fatal(err)
	}
	for _, log := range logs {
		for _, batch := range m.readBatches(log) {
			header, _ := batchrepr.ReadHeader(batch)
			writes += int(header.Count)
			bytes += len(batch)
		}
	}
	return writes, bytes
}

func (m *meter) readBatches(log wal.LogicalLog) (batches [][]byte) {
	m.t.Helper()
	records := log.OpenForRead()
	defer records.Close()
	for {
		record, _, err := records.NextRecord()
		if errors.Is(err, io.EOF) {
			return batches
		}
		if err != nil {
			m.t.Fatal(err)
		}
		batch, err := io.ReadAll(record)
		if err != nil {
			m.t.Fatal(err)
		}
		batches = append(batches, batch)
	}
}

// measure returns the cost of the commands that f applies.
func (m *meter) measure(f func()) cost {
	writes, bytes := m.readWritten()
	m.cost = cost{}
	f()
	m.writes, m.bytes = m.readWritten()
	m.writes -= writes
	m.bytes -= bytes
	if m.writes <= 0 {
		m.t.Fatal("the writes are missing from the write-ahead logs")
	}
	return m.cost
}

// runLifecycle takes a message from Accept to the end of its hold time. Each
// Report covers up to 100 recipients.
func (m *meter) runLifecycle(n byte, to ...string) {
	s := m.submission(n, m1, m1, m2)
	s.Envelope.Recipients = to
	s.Fields.MessageID = "<1@example.org>"
	s.Trace.Client = mail.Client{Kind: mail.UntrustedClient, Name: "192.0.2.0/24"}
	id := m.apply(command.KindAccept, command.Accept{Submission: s}).ID
	var outcomes []mail.Outcome
	for i := range m.row(id).Recipients {
		saved := mail.Reply{Code: 250, Enhanced: "2.0.0", Text: "Saved"}
		outcomes = append(outcomes,
			mail.Outcome{Recipient: i, Result: mail.Delivered, Reply: saved, Remote: "mbx1.example.test:24", Copy: "a", Activation: 1})
	}
	for attempt := range slices.Chunk(outcomes, 100) {
		m.now = m.now.Add(time.Millisecond)
		m.apply(command.KindReport, command.Report{Member: m1, Reports: []mail.AttemptResult{{ID: id, Outcomes: attempt}}})
	}
	m.apply(command.KindDiscard, command.Discard{Member: m2, IDs: []mail.ID{id}})

	// Set the time directly, so that ticks aren't counted and the jump isn't
	// treated as an outage.
	m.now = m.now.Add(params.Defaults.SafetyNetHoldTime + time.Minute)
	m.f.applied.Time = m.now
	m.apply(command.KindExpire, command.Limit{Rows: 100})
	if m.row(id) != nil {
		m.t.Fatal("the message has not expired")
	}
}

// groupSize is the number of members in big@example.test. They all fit in one row.
const groupSize = 900

// measureLifecycle returns the cost of one message, after warming the caches
// with another.
func measureLifecycle(t *testing.T, to ...string) cost {
	m := &meter{machine: newMachine(t)}
	m.boundary()
	group := largeGroup()
	group.Groups[0].Members = group.Groups[0].Members[:groupSize]
	m.must(command.KindDirectory, group)
	m.runLifecycle(1, "alice@example.test")
	c := m.measure(func() { m.runLifecycle(2, to...) })
	t.Logf("%+v", c)
	return c
}

func TestMessageNeedsFewReadsAndWrites(t *testing.T) {
	c := measureLifecycle(t, "alice@example.test")
	if limit := 30; c.writes > limit { // includes the applied position and the tally, once for each of the four commits
		t.Errorf("%d writes, want at most %d", c.writes, limit)
	}
	if limit := 8; c.reads > limit {
		t.Errorf("%d reads, want at most %d", c.reads, limit)
	}
}

func TestMessageNeedsFewAllocations(t *testing.T) {
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		t.Skip("the race detector changes the number of allocations")
	}
	// Use the minimum of several runs, because other goroutines allocate too
	// and the garbage collector empties pools.
	least := measureLifecycle(t, "alice@example.test").allocations
	for range 4 {
		least = min(least, measureLifecycle(t, "alice@example.test").allocations)
	}
	if limit := 350; least > limit {
		t.Errorf("%d allocations, want at most %d", least, limit)
	}
}

func TestGroupMemberNeedsFewBytes(t *testing.T) {
	c := measureLifecycle(t, "big@example.test")
	if got, limit := c.bytes/groupSize, 700; got > limit {
		t.Errorf("wrote %d bytes per recipient, want at most %d", got, limit)
	}
}

func TestEnvelopeRecipientNeedsFewBytes(t *testing.T) {
	to := largeGroup().Groups[0].Members[:groupSize]
	if got, limit := measureLifecycle(t, to...).bytes/groupSize, 880; got > limit {
		t.Errorf("wrote %d bytes per recipient, want at most %d", got, limit)
	}
}

func TestRestoringAGroupNeedsFewAllocations(t *testing.T) {
	m := &meter{machine: newMachine(t)}
	m.boundary()
	group := largeGroup()
	group.Groups[0].Members = group.Groups[0].Members[:groupSize]
	m.must(command.KindDirectory, group)
	deliver := func(id mail.ID, activation uint64) {
		result := mail.AttemptResult{ID: id}
		for i := range groupSize {
			result.Outcomes = append(result.Outcomes, mail.Outcome{Recipient: i, Result: mail.Delivered, Copy: "a", Activation: activation})
		}
		m.apply(command.KindReport, command.Report{Member: m1, Reports: []mail.AttemptResult{result}})
	}

	s := m.submission(1, m1, m1, m2)
	s.Envelope.Recipients = []string{"big@example.test"}
	id := m.apply(command.KindAccept, command.Accept{Submission: s}).ID
	deliver(id, 1)
	m.apply(command.KindActivate, command.Activate{Database: "DB1", Copy: "a", From: "a", Activation: 1, DataThrough: m.now})
	m.apply(command.KindRequestChange, command.RequestChange{Op: ops.Cancel, Request: 1})
	m.apply(command.KindRequestAdd, command.RequestAdd{Unrestored: 1})
	m.apply(command.KindAdvance, command.Advance{Request: 2, Rows: groupSize})
	v := m.f.View()
	again := slices.Collect(v.Resubmissions(id))
	v.Close()

	m.cost = cost{}
	m.now = m.now.Add(params.Defaults.SafetyNetHoldTime + time.Minute)
	m.f.applied.Time = m.now
	m.apply(command.KindExpire, command.Limit{Rows: 100})
	if !m.row(id).IsRetained() {
		t.Fatal("the message isn't retained")
	}
	deliver(again[0].ID, 2)
	if m.row(id).IsRetained() {
		t.Error("the message is still retained")
	}
	if got, limit := m.allocations/groupSize, 400; got > limit {
		t.Errorf("%d allocations per recipient, want at most %d", got, limit)
	}
}

// The two rows of a 2,000-member group are delivered side by side, two
// recipients per report, as with recipients-max=1 and a busy server. One
// Advance must still read about mail.RecipientsPerEntry recipients.
func TestAdvanceKeepsToTheWorkLimit(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	m := &meter{machine: newMachine(t)}
	m.boundary()
	group := largeGroup()
	for i := 1010; i < 2000; i++ {
		group.Groups[0].Members = append(group.Groups[0].Members, fmt.Sprintf("u%d@example.test", i))
	}
	m.must(command.KindDirectory, group)
	s := m.submission(1, m1, m1, m2)
	s.Envelope.Recipients = []string{"big@example.test"}
	id := m.must(command.KindAccept, command.Accept{Submission: s}).ID
	for m.must(command.KindExpand, command.Expand{ID: id}).More {
	}
	v := m.f.View()
	rows := slices.Collect(v.AllActive())
	v.Close()

	start := m.now
	var reportCost int
	for i := 0; i < 1000; i += 2 {
		m.now = m.now.Add(time.Second)
		report := command.Report{Member: m1}
		for _, row := range rows {
			report.Reports = append(report.Reports, mail.AttemptResult{ID: row.ID, Outcomes: []mail.Outcome{
				{Recipient: i, Result: mail.Delivered, Copy: "a", Activation: 1},
				{Recipient: i + 1, Result: mail.Delivered, Copy: "a", Activation: 1}}})
		}
		m.cost = cost{}
		m.apply(command.KindReport, report)
		reportCost = m.allocations // an entry that reads and rewrites 2,000 recipients
	}

	m.must(command.KindActivate, command.Activate{Database: "DB1", Copy: "a", From: "a", Activation: 1, DataThrough: start})
	var worst cost
	for more := true; more; {
		m.cost = cost{}
		more = m.apply(command.KindAdvance, command.Advance{Request: 1, Rows: 32}).More
		if m.allocations > worst.allocations {
			worst = m.cost
		}
	}
	if worst.allocations > 2*reportCost {
		t.Errorf("one Advance made %d lookups and %d allocations (a full Report: %d)", worst.reads, worst.allocations, reportCost)
	}

	v = m.f.View()
	defer v.Close()
	if r, _ := v.Request(1); r.Counts.Sent != 2000 {
		t.Errorf("resubmitted to %d recipients, want 2000", r.Counts.Sent)
	}
}

// Retrying queued mail after an activation has the same limit as the scan.
func TestRetryKeepsToTheWorkLimit(t *testing.T) {
	n := newDefaultPair(t)
	n.run("group-of big@example.test from=1 to=1000")
	for i := range 4 {
		n.run(fmt.Sprintf("accept Q%d primary=m2 to=big@example.test", i))
	}
	deferrals := n.deliveries(m2)
	for _, r := range deferrals {
		for i := range r.Outcomes {
			r.Outcomes[i].Result, r.Outcomes[i].Next = mail.Deferred, n.now.Add(time.Hour)
		}
	}
	n.must(command.KindReport, command.Report{Member: m2, Reports: deferrals})
	n.run("activate DB1 b")

	advance := func() command.Result { return n.must(command.KindAdvance, command.Advance{Request: 1, Rows: 1000}) }
	for _, want := range []int{2, 4} {
		if advance(); len(n.deliveries(m2)) != want {
			t.Errorf("%d messages are due, want %d", len(n.deliveries(m2)), want)
		}
	}
}
