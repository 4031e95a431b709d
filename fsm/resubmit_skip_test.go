package fsm

import (
	"fmt"
	"testing"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
)

// lookAhead returns the Advance command that a leader would propose.
func (m *machine) lookAhead(request uint64, rows int) command.Advance {
	v := m.f.View()
	defer v.Close()
	c := command.Advance{Request: request, Rows: rows}
	if r, ok := v.Request(request); ok {
		c.Skip = safetynet.FindSkip(v.Tables, r, m.now)
	}
	return c
}

// newHaystack has 60 messages, each for two databases and a next hop. Only numbers
// 20 and 40 are from rare@, for rare@ and of the application rare.
func newHaystack(t *testing.T) resendFixture {
	n := newResendFixture(t)
	for i := range 60 {
		name := "common"
		if i == 20 || i == 40 {
			name = "rare"
		}
		const upload = "message-id=<same@x> from=%[1]s@example.org to=%[1]s@example.test,x@two.example,%[1]s@far.example"
		n.submit(fmt.Sprint("M", i), name, fmt.Sprintf(upload, name))
	}
	n.drive(0)
	n.run("advance 1s")
	return n
}

func TestEntriesAreProportionalToMatches(t *testing.T) {
	n := newHaystack(t)
	relayed := tables.RelayFilter{Relayed: true}
	for name, tt := range map[string]struct {
		filter command.RequestAdd
		want   int
	}{
		"recipient":         {command.RequestAdd{Recipients: []string{"rare@example.test"}}, 2},
		"nobody":            {command.RequestAdd{Recipients: []string{"nobody@example.test"}}, 0},
		"sender":            {command.RequestAdd{Sender: "rare@example.org"}, 4},
		"database":          {command.RequestAdd{Sender: "rare@example.org", Database: "DB2"}, 2},
		"Message-ID":        {command.RequestAdd{Recipients: []string{"rare@example.test"}, MessageID: "<same@x>"}, 2},
		"relayed recipient": {command.RequestAdd{Recipients: []string{"rare@far.example"}, Relay: relayed}, 2},
		"application":       {command.RequestAdd{Relay: tables.RelayFilter{Relayed: true, Application: "rare"}}, 2},
	} {
		// The end leaves out the other requests' resubmissions.
		tt.filter.Start, tt.filter.End, tt.filter.AllowDuplicates = begin, begin+1, true
		id := uint64(n.int(n.must(command.KindRequestAdd, tt.filter).Text))
		entries, sent := 0, 0
		for more := true; more && entries < 200; entries++ {
			result := n.must(command.KindAdvance, n.lookAhead(id, 1))
			sent, more = sent+result.Count, result.More
		}
		if sent != tt.want || entries > sent+1 {
			t.Errorf("%s: sent %d messages in %d entries, want %d in at most one more", name, sent, entries, tt.want)
		}
		n.drive(0)
	}
	n.checkReplay()
}

// If the leader misses the result of an entry, it may propose one from an old view.
func TestOutdatedSkipDoesNotRewindTheScan(t *testing.T) {
	n := newHaystack(t)
	id := uint64(n.int(n.must(command.KindRequestAdd, command.RequestAdd{Recipients: []string{"rare@example.test"}}).Text))
	outdated := n.lookAhead(id, 1)
	n.must(command.KindAdvance, outdated)
	n.must(command.KindAdvance, outdated)
	n.drive(0)

	v := n.f.View()
	defer v.Close()
	if r, _ := v.Request(id); r.Counts.Matched != 2 || r.Counts.Sent != 2 {
		t.Errorf("matched %d deliveries and sent %d, want 2", r.Counts.Matched, r.Counts.Sent)
	}
}

func TestFormat1IgnoresSkip(t *testing.T) {
	m := newMachine(t)
	m.boundaryInFormat(1)
	m.must(command.KindReport, reportOf(m1, m.must(command.KindAccept, command.Accept{Submission: m.submission(1, m1, m1, m2)}).ID))
	m.now++
	m.must(command.KindRequestAdd, command.RequestAdd{Database: "DB1"})

	if skip := m.lookAhead(1, 1).Skip; skip != nil {
		t.Errorf("the leader would propose %+v", skip)
	}
	if sent := m.must(command.KindAdvance, command.Advance{Request: 1, Rows: 1, Skip: &command.Skip{IsEnd: true}}).Count; sent != 1 {
		t.Errorf("sent %d messages, want 1", sent)
	}
}
