package fsm

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

func numbered(format string, n int) (addresses []string) {
	for i := range n {
		addresses = append(addresses, fmt.Sprintf(format, i))
	}
	return addresses
}

// acceptRelayed accepts a message with the given default route, and expands it.
func acceptRelayed(m *machine, hop directory.NextHop, s mail.Submission) mail.ID {
	m.must(command.KindNextHop, command.NextHops{Put: []directory.NextHop{hop}})
	m.must(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: hop.Address}}})
	s.Envelope.Relay = true
	id := m.must(command.KindAccept, command.Accept{Submission: s}).ID
	for m.must(command.KindExpand, command.Expand{ID: id}).More {
	}
	return id
}

// queuedSizes returns the number of recipients in each message that can be delivered.
func queuedSizes(m *machine) (sizes []int) {
	v := m.f.View()
	defer v.Close()
	for row := range v.AllActive() {
		if row.Status == tables.StatusQueued && row.Suspension == nil {
			sizes = append(sizes, len(row.Recipients))
		}
	}
	return sizes
}

var oneAtATime = directory.NextHop{Address: "smtp://out:25", Rate: "14/1s", MaxRecipients: 1}

func TestMessageWithManyTransactionsIsSplit(t *testing.T) {
	readers, mx := numbered("r%d@far.example", 100), directory.NextHop{Address: directory.AnyMX}
	for name, tt := range map[string]struct {
		format uint64
		hop    directory.NextHop
		to     []string
		want   []int
	}{
		"one at a time":  {2, oneAtATime, readers, []int{32, 32, 32, 4}},
		"few":            {2, oneAtATime, readers[:64], []int{64}},
		"with mailboxes": {2, oneAtATime, slices.Concat(readers[:70], numbered("u%d@example.test", 50)), []int{82, 32, 6}},
		"group":          {2, oneAtATime, []string{"list@example.test"}, []int{32, 32, 32, 4}},
		"no rate":        {2, directory.NextHop{Address: "smtp://out:25", MaxRecipients: 1}, readers, []int{100}},
		"only a rate":    {2, directory.NextHop{Address: "smtp://out:25", Rate: "14/1s"}, readers, []int{100}},
		"one domain":     {2, mx, readers, []int{100}},
		"many domains":   {2, mx, slices.Concat(numbered("a@d%d.example", 70), numbered("b@d%d.example", 70)), []int{64, 64, 12}},
		"format 1":       {1, oneAtATime, readers, []int{100}},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.boundaryInFormat(tt.format)
			m.must(command.KindDirectory, command.Directory{Groups: []directory.Group{{Address: "list@example.test", Members: readers}}})
			s := m.submission(1, m1, m1, m2)
			s.Envelope.Recipients = tt.to
			acceptRelayed(m, tt.hop, s)
			if got := queuedSizes(m); !slices.Equal(got, tt.want) {
				t.Errorf("queued messages with %v recipients, want %v", got, tt.want)
			}
			m.check()
		})
	}
}

func TestQuarantineHoldsEveryPiece(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	s := m.submission(1, m1, m1, m2)
	s.Envelope.Recipients, s.Quarantine = numbered("r%d@far.example", 100), "spam"
	acceptRelayed(m, oneAtATime, s)
	if got := queuedSizes(m); got != nil {
		t.Errorf("queued messages with %v recipients", got)
	}
}

func TestSplitMessageOutlastsItsQueuedPieces(t *testing.T) {
	n := newSafetyNetFixture(t)
	s := n.submission(1, m1, m1, m2)
	s.Envelope.Recipients = numbered("r%d@far.example", 65)
	id := acceptRelayed(n.machine, oneAtATime, s)
	last := n.row(id).Pieces[1]
	isStoredAfter := func(d time.Duration) bool {
		n.drive(0)
		n.now = n.now.Add(d)
		n.run("until expire")
		v := n.f.View()
		defer v.Close()
		_, ok := v.Message(id)
		return ok
	}

	n.must(command.KindReport, command.Report{Member: m1, Reports: []mail.AttemptResult{
		{ID: last, Outcomes: []mail.Outcome{{Result: mail.Deferred, Next: n.now.Add(time.Hour)}}}}})
	if !isStoredAfter(72 * time.Hour) {
		t.Error("the message expired while a piece was queued")
	}
	if isStoredAfter(72 * time.Hour) {
		t.Error("the message didn't expire once its pieces were relayed")
	}
}

func TestPiecesOfOneMessageAreNoStall(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	s := m.submission(1, m1, m1, m2)
	s.Envelope.Recipients = numbered("r%d@far.example", 100)
	id := acceptRelayed(m, oneAtATime, s)
	deferred := []mail.Outcome{{Result: mail.Deferred, Queue: oneAtATime.Address.Queue(), Next: m.now.Add(time.Hour)}}
	for _, id := range append(m.row(id).Pieces, id) {
		m.must(command.KindReport, command.Report{Member: m1, Reports: []mail.AttemptResult{{ID: id, Outcomes: deferred}}})
	}

	v := m.f.View()
	defer v.Close()
	if failures := v.HopRecord(oneAtATime.Address).Failures; len(failures) != 1 {
		t.Errorf("recorded %d failures, want 1", len(failures))
	}
}
