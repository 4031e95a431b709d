package cluster

import (
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"mailraft/internal/mail"
)

// respondingTransport is a transport whose peers always respond with the given term.
type respondingTransport struct {
	*raft.InmemTransport
	term uint64
}

func (a *respondingTransport) AppendEntries(_ raft.ServerID, _ raft.ServerAddress, _ *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	resp.Term = a.term
	return nil
}

func TestConfirmationNeedsFreshResponsesFromAMajority(t *testing.T) {
	type beat struct {
		peer           mail.MemberID
		term, answered uint64
		at             time.Duration
	}
	three := []mail.MemberID{1, 2, 3}
	for _, test := range []struct {
		name   string
		beats  []beat
		voters []mail.MemberID
		want   bool
	}{
		{"a single voter", nil, three[:1], true},
		{"no answers", nil, three, false},
		{"one of two followers", []beat{{2, 5, 5, 10}}, three, true},
		{"sent before the call", []beat{{2, 5, 5, 9}}, three, false},
		{"one sent before the call, one after it", []beat{{2, 5, 5, 9}, {3, 5, 5, 10}}, three, true},
		{"an older request is answered last", []beat{{2, 5, 5, 11}, {2, 5, 5, 9}}, three, true},
		{"only a non-voter has answered", []beat{{4, 5, 5, 10}}, three, false},
		{"answered in a later term", []beat{{2, 5, 6, 10}}, three, false},
		{"sent in an earlier term", []beat{{2, 4, 4, 10}}, three, false},
		{"sent in a later term", []beat{{2, 6, 6, 10}}, three, false},
		{"one of four followers", []beat{{2, 5, 5, 10}}, []mail.MemberID{1, 2, 3, 4, 5}, false},
		{"two of four voters are no majority", []beat{{2, 5, 5, 10}}, []mail.MemberID{1, 2, 3, 4}, false},
		{"two of four followers", []beat{{2, 5, 5, 10}, {5, 5, 5, 12}}, []mail.MemberID{1, 2, 3, 4, 5}, true},
		{"the leader is no longer a voter", []beat{{2, 5, 5, 10}}, []mail.MemberID{2, 3}, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			_, inmem := raft.NewInmemTransport("")
			clock, peers := &manualClock{}, &respondingTransport{InmemTransport: inmem}
			w := newGuardedTransport(peers, clock, serving, allWritten)
			for _, b := range test.beats {
				clock.boot, peers.term = b.at, b.answered
				var resp raft.AppendEntriesResponse
				if err := w.AppendEntries(raft.ServerID(b.peer.String()), "", &raft.AppendEntriesRequest{Term: b.term}, &resp); err != nil {
					t.Fatal(err)
				}
			}
			if got, _ := w.isConfirmed(5, 10, 1, test.voters); got != test.want {
				t.Errorf("confirmed is %t, want %t", got, test.want)
			}
		})
	}
}

// heartbeatOnlyTransport fails every request except heartbeats.
type heartbeatOnlyTransport struct{ respondingTransport }

func (b *heartbeatOnlyTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if len(req.Entries) > 0 {
		return io.ErrClosedPipe
	}
	return b.respondingTransport.AppendEntries(id, to, req, resp)
}

func TestFailureIsReportedWhenThePeerRespondsAgain(t *testing.T) {
	for _, c := range []struct {
		name string
		end  func(w *guardedTransport, clock *manualClock, removed *atomic.Bool)
	}{
		{"the peer answers a heartbeat", func(w *guardedTransport, clock *manualClock, _ *atomic.Bool) {
			clock.boot++
			if err := w.AppendEntries("b", "b", &raft.AppendEntriesRequest{Term: 4}, &raft.AppendEntriesResponse{}); err != nil {
				t.Error(err)
			}
		}},
		{"the peer answers in a later term", func(w *guardedTransport, clock *manualClock, _ *atomic.Bool) {
			clock.boot++
			peers := w.Transport.(*heartbeatOnlyTransport)
			peers.term = 9
			_ = w.AppendEntries("b", "b", &raft.AppendEntriesRequest{Term: 4}, &raft.AppendEntriesResponse{})

			// The others can still elect us in a term before the peer's.
			peers.term = 5
			_ = w.AppendEntries(raft.ServerID(mail.MemberID(3).String()), "c", &raft.AppendEntriesRequest{Term: 5}, &raft.AppendEntriesResponse{})
			if ok, _ := w.isConfirmed(5, 0, 1, []mail.MemberID{1, 2, 3}); !ok {
				t.Error("the peer's later term prevented confirming an earlier one")
			}
		}},
		{"the peer is removed, or this member no longer leads", func(_ *guardedTransport, _ *manualClock, removed *atomic.Bool) { removed.Store(true) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, inmem := raft.NewInmemTransport("a")
				var removed atomic.Bool
				clock := &manualClock{}
				w := newGuardedTransport(&heartbeatOnlyTransport{respondingTransport{inmem, 4}}, clock, func(raft.ServerID) bool { return !removed.Load() }, allWritten)
				result := make(chan error, 1)
				go func() {
					req := &raft.AppendEntriesRequest{Term: 4, PrevLogEntry: 6, PrevLogTerm: 4, Entries: []*raft.Log{{Index: 7, Term: 4}}}
					result <- w.AppendEntries("b", "b", req, &raft.AppendEntriesResponse{})
				}()
				synctest.Sleep(time.Hour)
				if len(result) > 0 {
					t.Fatal("the failure was reported too early:", <-result)
				}
				c.end(w, clock, &removed)
				if err := <-result; !errors.Is(err, io.ErrClosedPipe) {
					t.Errorf("got error %v, want %v", err, io.ErrClosedPipe)
				}
			})
		})
	}
}

// snapshotTransport counts the snapshots sent.
type snapshotTransport struct {
	*raft.InmemTransport
	snapshots int
}

func (s *snapshotTransport) InstallSnapshot(raft.ServerID, raft.ServerAddress, *raft.InstallSnapshotRequest, *raft.InstallSnapshotResponse, io.Reader) error {
	s.snapshots++
	return nil
}

// The state can be from a later term if another leader has been elected.
func TestSnapshotOfALaterTermIsNotSent(t *testing.T) {
	_, mem := raft.NewInmemTransport("a")
	s := &snapshotTransport{InmemTransport: mem}
	w := newGuardedTransport(s, nil, serving, allWritten)
	for _, c := range []struct{ term, state uint64 }{{4, 3}, {4, 4}, {4, 5}} {
		err := w.InstallSnapshot("b", "b", &raft.InstallSnapshotRequest{Term: c.term, LastLogTerm: c.state}, nil, nil)
		if (err == nil) != (c.state <= c.term) {
			t.Errorf("leader of term %d, state of term %d: %v", c.term, c.state, err)
		}
	}
	if s.snapshots != 2 {
		t.Errorf("%d snapshots were sent, want 2", s.snapshots)
	}
}

func TestEntriesOfALaterTermAreNotSent(t *testing.T) {
	_, inmem := raft.NewInmemTransport("a")
	for _, c := range []struct {
		name                  string
		term, before, entries uint64
		goes                  bool
	}{
		{"of its own term", 4, 3, 4, true},
		{"another leader has changed the log before", 4, 5, 5, false},
		{"another leader changes the log meanwhile", 4, 4, 5, false},
	} {
		w := newGuardedTransport(&respondingTransport{InmemTransport: inmem, term: c.term}, &manualClock{}, serving, allWritten)
		req := &raft.AppendEntriesRequest{
			Term:         c.term,
			PrevLogEntry: 6,
			PrevLogTerm:  c.before,
			Entries:      []*raft.Log{{Index: 7, Term: c.before}, {Index: 8, Term: c.entries}},
		}
		if err := w.AppendEntries("b", "b", req, &raft.AppendEntriesResponse{}); (err == nil) != c.goes {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func serving(raft.ServerID) bool { return true }

func allWritten(index uint64) uint64 { return index }

// recordingTransport records the last request.
type recordingTransport struct {
	respondingTransport
	last raft.AppendEntriesRequest
}

func (s *recordingTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	s.last = *req
	return s.respondingTransport.AppendEntries(id, to, req, resp)
}

// Beyond the entries in the request, a follower may have stale ones from an
// earlier leader. It must not treat those as committed.
func TestCommitIndexIsLimitedToSentEntries(t *testing.T) {
	_, inmem := raft.NewInmemTransport("")
	s := &recordingTransport{InmemTransport: inmem, term: 5}
	w := newGuardedTransport(s, &manualClock{}, serving, allWritten)
	for _, c := range []struct {
		prev, commit, want uint64
		entries            int
	}{
		{prev: 164, commit: 170, want: 164},
		{prev: 164, entries: 2, commit: 170, want: 166},
		{prev: 164, entries: 2, commit: 160, want: 160},
		{entries: 3, commit: 9, want: 3},
		{}, // a heartbeat
	} {
		req := &raft.AppendEntriesRequest{Term: 5, PrevLogEntry: c.prev, LeaderCommitIndex: c.commit}
		for i := range c.entries {
			req.Entries = append(req.Entries, &raft.Log{Index: c.prev + uint64(i) + 1, Term: 5})
		}
		if err := w.AppendEntries("2", "", req, new(raft.AppendEntriesResponse)); err != nil {
			t.Fatal(err)
		}
		if s.last.LeaderCommitIndex != c.want {
			t.Errorf("%[2]d entries after %[1]d with commit index %[3]d: commit index %[4]d was sent, want %[5]d",
				c.prev, c.entries, c.commit, s.last.LeaderCommitIndex, c.want)
		}
	}
}
