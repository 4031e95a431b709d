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

// dumpBoundaryEvents last=2: the events of the boundary, the newest first, and of the last two entries that have
// caused any.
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
					out += " " + f[0] + s.clocks(f[1])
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

// checkEvents checks that the rows are in the order of time, and that there are not too many frequent events.
func checkEvents(t tables.Tables, bad func(string, ...any)) {
	const tabFrequent = 'Q' // only package tables reads and writes it
	at := t.Applied()
	last := at.Time
	for row := range t.BoundaryEvents(0) {
		if row.At > last || row.Index > at.Index || len(row.Events) == 0 {
			bad("%d events of entry %d at %s, before others of %s", len(row.Events), row.Index, row.At, last)
		}
		last = row.At
	}
	frequent := 0
	for range t.Scan(tables.Tab(tabFrequent), tables.Tab(tabFrequent).End()) {
		frequent++
	}
	if frequent > tables.FrequentEventsMax {
		bad("%d frequent events", frequent)
	}
}

// A flapping member must not displace what administrators have done.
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
	x.At.Index += tables.FrequentEventsMax
	for i := range uint64(tables.FrequentEventsMax - 1) {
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
	if rows != tables.FrequentEventsMax+1 || !ordered {
		t.Errorf("%d rows, want %d; the order of ann is there: %t", rows, tables.FrequentEventsMax+1, ordered)
	}
}

func TestEventsExpireAfterAYear(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	for _, leader := range []command.TermStart{{Term: 2, Leader: m2}, {Term: 3, Leader: m3}, {Term: 4, Leader: m1}} {
		m.must(command.KindTermStart, leader)
	}
	m.silent(tables.BoundaryEventLife)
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
			t.Errorf("the event is %+v", e)
		}
	}
	if rows != 1 {
		t.Errorf("%d rows are left, want 1", rows)
	}
}

// A large change keeps its entry below the limit.
func TestRecordIsShortenedInLargeEntry(t *testing.T) {
	c := command.ContentLost{Reason: strings.Repeat("x", command.EntrySizeMax-8000)}
	r := command.Record{Nonce: 1, By: "ann"}
	for i := range 200 {
		r.Changes = append(r.Changes, tables.BoundaryEvent{Object: "message", Name: fmt.Sprint(i), To: strings.Repeat("y", 100)})
	}
	e, err := command.Encode(command.KindContentLost, command.Recorded{Command: c, Record: r})
	if err != nil || len(e) > command.EntrySizeMax-1024 {
		t.Fatalf("%d bytes, %v", len(e), err)
	}
	got, err := command.DecodeRecord(e)
	if err != nil || len(got.Changes) != 1 || got.Changes[0].Name != "0" || got.Omitted != 199 || got.By != "ann" {
		t.Errorf("%+v, %v", got, err)
	}
}

// A command of any size is recorded, or refused because it is too large itself.
func TestLargestEntryHasARecord(t *testing.T) {
	const forwardedMax = command.EntrySizeMax - 1024 // of package cluster
	long := strings.Repeat("y", 2000)
	r := command.Record{Nonce: math.MaxUint64, By: long, Reason: long, Omitted: 1 << 20, Changes: []tables.BoundaryEvent{{Object: "group", Name: long, Action: "set", From: long, To: long}}}
	largest := 0
	for size := forwardedMax - 10_000; size < forwardedMax; size += 100 {
		c := command.ContentLost{Reason: strings.Repeat("x", size)}
		e, err := command.Encode(command.KindContentLost, command.Recorded{Command: c, Record: r})
		if errors.Is(err, command.ErrEntry) {
			break
		}
		if err != nil || len(e) > forwardedMax {
			t.Fatalf("the entry has %d bytes, more than %d (%v)", len(e), forwardedMax, err)
		}
		got, err := command.DecodeRecord(e)
		if err != nil || len(got.Changes) != 1 || got.Changes[0].To == "" || got.By == "" {
			t.Fatalf("the record of a command with %d bytes is %+v (%v)", size, got, err)
		}
		largest = size
	}
	if largest < forwardedMax-3000 {
		t.Errorf("the largest command has %d bytes", largest)
	}
}
