package fsm

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// machine is a state machine on an in-memory disk. The test takes Raft's place
// by writing and retaining the log.
type machine struct {
	t     testing.TB
	fs    *vfs.MemFS
	db    *state.DB
	f     *FSM
	log   []*raft.Log
	now   mail.Time // timestamp for the next entry
	heard mail.Time // time of the last entry, or the end of a quorum loss
	fatal error     // error that would have stopped the process
	term  uint64    // current Raft term, starting at 1

	statuses map[mail.ID]tables.Status // as last seen by checkTransitions
	decoded  map[mail.ID]decodedMessage
}

const m1, m2, m3 = mail.MemberID(1), mail.MemberID(2), mail.MemberID(3)

var begin = mail.At(time.Date(2026, 1, 1, 10, 0, 0, 0, time.UTC))

func newMachine(t testing.TB) *machine {
	t.Helper()
	m := &machine{t: t, now: begin, term: 1, statuses: map[mail.ID]tables.Status{}}
	m.open(vfs.NewCrashableMem())
	t.Cleanup(m.close)
	return m
}

func (m *machine) open(fs *vfs.MemFS) {
	m.t.Helper()
	m.fs = fs
	m.openDir(fs, "state")
}

func (m *machine) openDir(fs vfs.FS, dir string) {
	m.t.Helper()
	fatal := func(err error) { m.fatal = err }
	db, err := state.Open(state.Options{FS: fs, Dir: dir, Fatal: fatal, Logger: hclog.NewNullLogger()})
	if err != nil {
		m.t.Fatal(err)
	}
	m.db, m.f = db, New(db, fatal, hclog.NewNullLogger())
}

func (m *machine) close() {
	m.f.Close()
	if err := m.db.Close(); err != nil {
		m.t.Error(err)
	}
}

// add appends an entry to the log and applies it.
func (m *machine) add(l *raft.Log) command.Result {
	m.t.Helper()
	l.Index, l.Term = uint64(len(m.log))+1, m.term
	m.log = append(m.log, l)
	a, err := command.DecodeResult(m.f.ApplyBatch([]*raft.Log{l})[0].([]byte))
	if err != nil {
		m.t.Fatal(err)
	}
	return a
}

// do proposes a command as a leader would. It first adds enough ticks to keep
// the elapsed time from looking like a quorum loss. TermStart begins a new
// term, and MemberDown defaults to the current one.
func (m *machine) do(k command.Kind, body any) command.Result {
	m.t.Helper()
	for m.heard != 0 && m.now > m.heard.Add(maxSilence) {
		m.heard = m.heard.Add(maxSilence)
		m.stamped(command.KindTick, command.Tick{}, m.heard)
	}
	m.heard = m.now
	switch b := body.(type) {
	case command.TermStart:
		m.term = max(m.term, b.Term)
	case command.MemberChange:
		if k == command.KindMemberDown && b.Term == 0 {
			b.Term = m.term
			body = b
		}
	}
	return m.stamped(k, body, m.now)
}

func (m *machine) stamped(k command.Kind, body any, at mail.Time) command.Result {
	m.t.Helper()
	e, err := command.Encode(k, body)
	if err != nil {
		m.t.Fatal(err)
	}
	command.SetTimestamp(e, at)
	return m.add(&raft.Log{Type: raft.LogCommand, Data: e})
}

// silent advances the clock as if the cluster had no quorum.
func (m *machine) silent(d time.Duration) {
	m.now = m.now.Add(d)
	m.heard = m.now
}

func (m *machine) must(k command.Kind, body any) command.Result {
	m.t.Helper()
	a := m.do(k, body)
	if a.Rejected != nil {
		m.t.Fatalf("kind %d: rejected: %v", k, a.Rejected)
	}
	return a
}

func (m *machine) voters(voters, learners []mail.MemberID) command.Result {
	m.t.Helper()
	var c raft.Configuration
	for _, id := range voters {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(id.String()), Address: "x"})
	}
	for _, id := range learners {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(id.String()), Address: "x", Suffrage: raft.Nonvoter})
	}
	return m.add(&raft.Log{Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(c)})
}

// replay applies log in randomly sized batches of up to maxSize entries.
func (m *machine) replay(log []*raft.Log, maxSize int, rng *rand.Rand) {
	for len(log) > 0 {
		n := min(1+rng.IntN(maxSize), len(log))
		m.f.ApplyBatch(log[:n])
		log = log[n:]
	}
}

// crash drops none, some or all of the unsynced data and reopens the disk. It
// returns the state's applied index afterwards.
func (m *machine) crash(rng *rand.Rand) uint64 {
	m.t.Helper()
	fs := m.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: []int{0, 50, 100}[rng.IntN(3)], RNG: rng})
	m.close()
	m.open(fs)
	index, _ := m.f.Applied()
	return index
}

// install sends the state to another machine as a snapshot.
func (m *machine) install(to *machine) {
	m.t.Helper()
	s, err := NewSnapshots(m.f, m.t.TempDir())
	if err != nil {
		m.t.Fatal(err)
	}
	meta, r, err := s.Open(liveID)
	if err != nil {
		m.t.Fatal(err)
	}
	defer r.Close()
	b, err := io.ReadAll(r)
	if err != nil || int64(len(b)) != meta.Size {
		m.t.Fatalf("stream has %d bytes, but its metadata says %d; error: %v", len(b), meta.Size, err)
	}
	if err := to.f.Restore(io.NopCloser(bytes.NewReader(b))); err != nil {
		m.t.Fatal(err)
	}
	if at, _ := to.f.Applied(); at != meta.Index {
		m.t.Fatalf("installed at index %d, but the metadata says %d", at, meta.Index)
	}
}

func (m *machine) hash() [sha256.Size]byte {
	v := m.f.View()
	defer v.Close()
	return v.Hash()
}

func (m *machine) row(id mail.ID) *tables.Message {
	v := m.f.View()
	defer v.Close()
	r, ok := v.Message(id)
	if !ok {
		return nil
	}
	return r
}

// boundary creates a cluster with three running members, a domain and the database DB1.
func (m *machine) boundary() {
	m.t.Helper()
	m.boundaryInFormat(Format)
}

// boundaryInFormat is like boundary, but starts in the given format.
func (m *machine) boundaryInFormat(format uint64) {
	m.t.Helper()
	m.must(command.KindCreate, command.Found{Boundary: "b", Name: "test", First: tables.Member{ID: m1, Name: "m1", Addr: "a1"}, Format: format})
	m.voters([]mail.MemberID{m1, m2, m3}, nil)
	m.must(command.KindToken, command.TokenAdd{Role: "member", Until: m.now.Add(time.Hour), Uses: 9})
	m.must(command.KindMemberAdd, command.MemberAdd{Member: tables.Member{ID: m2, Name: "m2"}})
	m.must(command.KindMemberAdd, command.MemberAdd{Member: tables.Member{ID: m3, Name: "m3"}})
	for _, id := range []mail.MemberID{m1, m2, m3} {
		m.must(command.KindMemberUp, command.MemberChange{Member: id, Addr: "a" + id.String()})
	}
	m.must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "a", Addr: "maildir:/x"}}})
	m.must(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "example.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"}}})
}

func (m *machine) submission(n byte, primary mail.MemberID, holders ...mail.MemberID) mail.Submission {
	return mail.Submission{
		Content:  mail.Content{ID: mail.ContentID{15: n}, Size: 10, NotAfter: m.now.Add(10 * time.Minute)},
		Envelope: mail.Envelope{ReversePath: "s@example.org", Recipients: []string{"alice@example.test"}},
		Primary:  primary, Holders: holders,
	}
}

func largeGroup() command.Directory {
	g := directory.Group{Address: "big@example.test"}
	for n := range 1010 {
		g.Members = append(g.Members, fmt.Sprintf("u%d@example.test", n))
	}
	return command.Directory{Groups: []directory.Group{g}}
}

func reportOf(by mail.MemberID, id mail.ID) command.Report {
	return command.Report{Member: by, Reports: []mail.AttemptResult{{ID: id, Outcomes: []mail.Outcome{{Result: mail.Delivered, Activation: 1}}}}}
}
