package fsm

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/coverage"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// checkCoverage compares the Safety Net's running totals with a full count. If
// the totals are incomplete, as they are after a restart or a snapshot install,
// it rebuilds them first.
func checkCoverage(f *FSM, v *tables.View) error {
	sums := f.Coverage()
	if !sums.Complete() {
		if err := sums.Rebuild(f.View, func() error { return nil }); err != nil || !sums.Complete() {
			return fmt.Errorf("sums are incomplete after a rebuild: %w", err)
		}
	}
	type place struct {
		database string
		hour     mail.Time
	}
	times := map[string][]mail.Time{}
	counted, summed := map[place]coverage.Sum{}, map[place]coverage.Sum{}
	for m := range v.Messages(mail.ID{}) {
		for i := range m.Recipients {
			if r := &m.Recipients[i]; r.InSafetyNet() {
				name := strings.ToLower(r.Database)
				times[name] = append(times[name], r.Done)
				at := place{name, r.Done - r.Done%mail.Time(time.Hour.Milliseconds())}
				counted[at] = coverage.Sum{Deliveries: counted[at].Deliveries + 1, Bytes: counted[at].Bytes + m.Content.Size}
			}
		}
	}
	for d := range v.Databases() {
		times[strings.ToLower(d.Name)] = append(times[strings.ToLower(d.Name)], v.Tables.Applied().Time)
	}
	var wrong []error
	for name, list := range times {
		var all coverage.Sum
		for _, h := range sums.Hours(name) {
			summed[place{name, h.Begin}] = h.Sum
			all.Deliveries, all.Bytes = all.Deliveries+h.Deliveries, all.Bytes+h.Bytes
		}
		if total := sums.Total(name); total != all {
			wrong = append(wrong, fmt.Errorf("total for %s: got %v, want %v", name, total, all))
		}
		start, n := slices.Max(list[:(len(list)+1)/2]), 0
		for range v.SafetyNet(name, start, 0) {
			n++
		}
		if got := sums.Since(v.Tables, name, start); got.Deliveries != n {
			wrong = append(wrong, fmt.Errorf("got %d deliveries to %s since %s, want %d", got.Deliveries, name, start, n))
		}
		for d := range v.SafetyNet(name, 0, 0) {
			if got := sums.Oldest(v.Tables, name); got != d.At {
				wrong = append(wrong, fmt.Errorf("oldest delivery to %s: got %s, want %s", name, got, d.At))
			}
			break
		}
	}
	if !maps.Equal(summed, counted) {
		wrong = append(wrong, fmt.Errorf("hourly sums: got %v, want %v", summed, counted))
	}
	return errors.Join(wrong...)
}

// TestRandomCommands delivers so few messages that they all fall in the same
// span. This test covers larger Safety Nets.
func TestSafetyNetSumsFollowTheLog(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	m := newMachine(t)
	m.boundary()
	m.must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: "maildir:/y"}}})
	m.must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "b", Addr: "maildir:/z"}}})
	m.must(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "second.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB2"}}})
	rng := rand.New(rand.NewPCG(1, 1))
	var late []mail.ID
	check := func() {
		t.Helper()
		v := m.f.View()
		defer v.Close()
		if err := checkCoverage(m.f, v); err != nil {
			t.Fatalf("at entry %d:\n%v", len(m.log), err)
		}
	}
	deliver := func(n int, longest time.Duration) {
		for i := range n {
			m.now = m.now.Add(time.Duration(rng.Int64N(int64(longest))))
			s := m.submission(0, m1, m1, m2, m3)
			s.Content.ID, s.Content.Size = mail.ContentID{1: byte(len(m.log) >> 8), 2: byte(len(m.log))}, rng.Int64N(1000)
			s.Envelope.Recipients = []string{"a@example.test", "b@second.test"}[i%2 : i%2+1]
			id := m.must(command.KindAccept, command.Accept{Submission: s}).ID
			if late = append(late, id); rng.IntN(10) > 0 {
				late = late[:len(late)-1]
				m.must(command.KindReport, reportOf(m1, id))
			}
		}
	}
	deliverLate := func() { // long after the messages around them
		for _, id := range late {
			m.must(command.KindReport, reportOf(m1, id))
		}
		late = nil
		check()
	}
	deliver(500, 30*time.Second)
	check()
	deliverLate()

	m.f.Coverage().Reset()
	err := m.f.Coverage().Rebuild(func() *tables.View {
		deliver(60, time.Minute) // before the view, so it is counted
		v := m.f.View()
		deliver(60, time.Minute) // while the deliveries are being counted
		return v
	}, func() error { return nil })
	if err != nil || !m.f.Coverage().Complete() {
		t.Fatalf("rebuild didn't finish: %v", err)
	}
	deliverLate()

	m.must(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: 1})
	for range 20 {
		m.must(command.KindAdvance, command.Advance{Request: 1, Rows: 100})
		check()
	}
	m.must(command.KindDirectory, command.Directory{Remove: []command.ObjectName{{Kind: "domain", Name: "second.test"}}, Force: true})
	m.must(command.KindDatabase, command.DatabaseChange{Op: "remove", Name: "DB2"})
	check()
	for range 20 {
		m.now = m.now.Add(9 * time.Minute)
		m.must(command.KindExpire, command.Limit{Rows: 100})
		check()
	}
}

// The state machine calls Update after each commit. A quick rebuild can see
// that commit and finish before the call, so Update must not count it again.
func TestSumsCountACommitOnce(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	s := m.submission(0, m1, m1, m2, m3)
	s.Envelope.Recipients = []string{"a@example.test"}
	id := m.must(command.KindAccept, command.Accept{Submission: s}).ID
	m.must(command.KindReport, reportOf(m1, id))
	sums := m.f.Coverage()
	if err := sums.Rebuild(m.f.View, func() error { return nil }); err != nil {
		t.Fatal(err)
	}
	v := m.f.View()
	defer v.Close()
	delivered, _ := v.Message(id)
	sums.Update(v.Tables.Applied().Index, []tables.SafetyNetChange{{Key: delivered.DeliveryKey(0)}})
	if n := sums.Total("DB1").Deliveries; n != 1 {
		t.Errorf("got %d deliveries, want 1", n)
	}
}
