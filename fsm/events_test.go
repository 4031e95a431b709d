package fsm

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// dumpBoundaryEvents lists the cluster's events, newest first. With last=N, it
// stops after N log entries that produced events.
func (s *script) dumpBoundaryEvents(v *tables.View, a args) (out string) {
	rows := 0
	for row := range v.BoundaryEvents(0) {
		if rows++; rows > s.int(a.get("last", "1000")) {
			break
		}
		for _, e := range row.Events {
			out += clock(row.At)
			for _, f := range [][2]string{{"", string(e.Kind)}, {"", string(e.Object)}, {"", e.Name}, {"", string(e.Action)}, {"from=", e.From}, {"to=", e.To},
				{"by=", row.By + e.By}, {"reason=", row.Reason + e.Reason}, {"detail=", e.Detail}, {"count=", strings.TrimPrefix(fmt.Sprint(e.Count), "0")}} {
				if f[1] != "" {
					out += " " + f[0] + s.shortenTimes(f[1])
				}
			}
			out += "\n"
		}
		if row.Omitted > 0 {
			out += fmt.Sprintf("%s and %d more\n", clock(row.At), row.Omitted)
		}
	}
	return out
}

// checkEvents checks that events are in chronological order and that frequent
// events are within their limit.
func checkEvents(t tables.Tables, bad func(string, ...any)) {
	const tabFrequent = 'Q' // only package tables reads and writes it
	at := t.Applied()
	last := at.Time
	for row := range t.BoundaryEvents(0) {
		if row.At > last || row.Index > at.Index || len(row.Events) == 0 {
			bad("%d events of entry %d at %s are empty or out of order with those at %s", len(row.Events), row.Index, row.At, last)
		}
		last = row.At
	}
	frequent := 0
	for range t.Scan(tables.Tab(tabFrequent), tables.Tab(tabFrequent).End()) {
		frequent++
	}
	if frequent > tables.MaxFrequentEvents {
		bad("%d frequent events", frequent)
	}
}

// A flapping member must not push administrators' changes out of the event history.
func TestFrequentEventsAreLimited(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	founded := uint64(len(m.log))
	order := command.Record{Nonce: 1, By: "ann", Changes: []tables.BoundaryEvent{{Object: "parameter", Name: "min-voters"}}}
	m.must(command.KindConfigure, command.Recorded{Command: command.Configure{Set: map[string]string{"min-voters": "3"}}, Record: order})
	flap := func() {
		m.must(command.KindMemberDown, command.MemberChange{Member: m3})
		m.must(command.KindTakeover, command.MemberChange{Member: m3, Rows: 9})
		m.must(command.KindTakeover, command.MemberChange{Member: m3, Rows: 9})
		m.must(command.KindMemberUp, command.MemberChange{Member: m3})
	}
	flap()
	first := uint64(len(m.log))
	// Most of the rows are written directly, because tens of thousands of entries would take too long.
	x := m.f.begin()
	x.At.Index += tables.MaxFrequentEvents
	for i := range uint64(tables.MaxFrequentEvents - 1) {
		x.PutBoundaryEvents(tables.BoundaryEvents{Index: first + 1 + i, At: m.now, Events: []tables.BoundaryEvent{{Kind: tables.BoundaryLeader}}})
	}
	m.f.commit(x)
	v := m.f.View()
	defer v.Close()
	rows, ordered := 0, false
	for row := range v.BoundaryEvents(0) {
		if row.Index > founded {
			rows++
		}
		ordered = ordered || row.By == "ann"
	}
	if rows != tables.MaxFrequentEvents+1 || !ordered {
		t.Errorf("got %d rows, want %d; ann's change is present: %t", rows, tables.MaxFrequentEvents+1, ordered)
	}
}

func TestEventsExpireAfterAYear(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	for _, leader := range []command.TermStart{{Term: 2, Leader: m2}, {Term: 3, Leader: m3}, {Term: 4, Leader: m1}} {
		m.must(command.KindTermStart, leader)
	}
	m.silent(tables.BoundaryEventRetention)
	m.must(command.KindTermStart, command.TermStart{Term: 5, Leader: m2})
	if a := m.must(command.KindExpire, command.Limit{Rows: 2}); a.More {
		t.Error("events expired before the end of the year")
	}
	m.silent(time.Second)
	for range 10 {
		if a := m.must(command.KindExpire, command.Limit{Rows: 2}); !a.More {
			break
		}
	}
	m.check()
	v := m.f.View()
	defer v.Close()
	rows := 0
	for row := range v.BoundaryEvents(0) {
		rows++
		if e := row.Events[0]; e.Name != "m2" || e.From != "m1" {
			t.Errorf("unexpected event %+v", e)
		}
	}
	if rows != 1 {
		t.Errorf("%d rows are left, want 1", rows)
	}
}

// The audit record is truncated to keep a large entry within the size limit.
func TestRecordIsShortenedInLargeEntry(t *testing.T) {
	c := command.ContentLost{Reason: strings.Repeat("x", command.MaxEntrySize-8000)}
	r := command.Record{Nonce: 1, By: "ann"}
	for i := range 200 {
		r.Changes = append(r.Changes, tables.BoundaryEvent{Object: "message", Name: fmt.Sprint(i), To: strings.Repeat("y", 100)})
	}
	e, err := command.Encode(command.KindContentLost, command.Recorded{Command: c, Record: r})
	if err != nil || len(e) > command.MaxEntrySize-1024 {
		t.Fatalf("%d bytes, %v", len(e), err)
	}
	got, err := command.DecodeRecord(e)
	if err != nil || len(got.Changes) != 1 || got.Changes[0].Name != "0" || got.Omitted != 199 || got.By != "ann" {
		t.Errorf("%+v, %v", got, err)
	}
}

// An administrator's command keeps its audit record whatever its size, unless
// the command itself is too large and is rejected.
func TestLargestEntryHasARecord(t *testing.T) {
	const maxForwarded = command.MaxEntrySize - 1024 // package cluster's limit
	long := strings.Repeat("y", 2000)
	r := command.Record{Nonce: math.MaxUint64, By: long, Reason: long, Omitted: 1 << 20, Changes: []tables.BoundaryEvent{{Object: "group", Name: long, Action: "set", From: long, To: long}}}
	largest := 0
	for size := maxForwarded - 10_000; size < maxForwarded; size += 100 {
		c := command.ContentLost{Reason: strings.Repeat("x", size)}
		e, err := command.Encode(command.KindContentLost, command.Recorded{Command: c, Record: r})
		if errors.Is(err, command.ErrInvalidEntry) {
			break
		}
		if err != nil || len(e) > maxForwarded {
			t.Fatalf("the entry has %d bytes, more than %d (%v)", len(e), maxForwarded, err)
		}
		got, err := command.DecodeRecord(e)
		if err != nil || len(got.Changes) != 1 || got.Changes[0].To == "" || got.By == "" {
			t.Fatalf("command of %d bytes has the wrong audit record: %+v (%v)", size, got, err)
		}
		largest = size
	}
	if largest < maxForwarded-3000 {
		t.Errorf("largest accepted command has only %d bytes", largest)
	}
}
