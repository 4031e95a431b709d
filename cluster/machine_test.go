package cluster

import (
	"encoding/binary"
	"errors"
	"io"
	"sync"

	"github.com/hashicorp/raft"

	"mailraft/internal/mail"
)

// Entry kinds for testMachine. Each body consists of one or two numbers.
const (
	kindTerm byte = 1 // the new term
	kindAdd  byte = 2 // a key; the result is the index of the first entry with that key
	kindDown byte = 3 // member, and the term in which it was declared down
	kindUp   byte = 4 // member
)

func testEntry(kind byte, numbers ...uint64) []byte {
	b := make([]byte, entryHeaderSize)
	b[0], b[1] = kind, 1
	for _, x := range numbers {
		b = binary.BigEndian.AppendUint64(b, x)
	}
	return b
}

// testMachine is a minimal state machine. Like state on disk, it survives when
// its node is stopped.
type testMachine struct {
	mu      sync.Mutex
	index   uint64
	now     mail.Time
	term    uint64
	added   map[uint64]uint64
	applied map[uint64]int // number of times each key was applied
	down    map[mail.MemberID]bool
	owner   [6]mail.MemberID // owners of six messages, reassigned when a member goes down
	backs   int              // entries timestamped earlier than their predecessor
	hold    chan struct{}
	changed chan struct{}

	onChange func(id mail.MemberID, down bool, index uint64) // called with mu held when a member goes down or comes up
}

func newTestMachine() *testMachine {
	m := &testMachine{
		added: map[uint64]uint64{}, applied: map[uint64]int{}, down: map[mail.MemberID]bool{},
		changed:  make(chan struct{}),
		onChange: func(mail.MemberID, bool, uint64) {},
	}
	for i := range m.owner {
		m.owner[i] = mail.MemberID(i%3 + 1)
	}
	return m
}

func (m *testMachine) Applied() (uint64, mail.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.index, m.now
}

func (m *testMachine) Changed() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.changed
}

func (m *testMachine) isDown(id mail.MemberID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.down[id]
}

func (m *testMachine) opened() (term uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.term
}

// pause blocks Apply until release is called.
func (m *testMachine) pause() (release func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	hold := make(chan struct{})
	m.hold = hold
	return func() { close(hold) }
}

func (m *testMachine) ApplyBatch(logs []*raft.Log) []any {
	answers := make([]any, len(logs))
	for i, l := range logs {
		answers[i] = m.Apply(l)
	}
	return answers
}

func (m *testMachine) Apply(l *raft.Log) any {
	m.mu.Lock()
	hold := m.hold
	m.mu.Unlock()
	if hold != nil {
		<-hold
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.Index <= m.index {
		return []byte(nil) // applied before a restart
	}
	m.index = l.Index
	var answer []byte
	if l.Type == raft.LogCommand {
		answer = m.command(l)
	}
	close(m.changed)
	m.changed = make(chan struct{})
	return answer
}

func (m *testMachine) command(l *raft.Log) []byte {
	at := mail.Time(binary.BigEndian.Uint64(l.Data[2:]))
	if at < m.now && l.Data[0] != kindTerm {
		m.backs++
	}
	m.now = max(m.now, at)
	number := func(i int) uint64 { return binary.BigEndian.Uint64(l.Data[entryHeaderSize+8*i:]) }
	switch x := number(0); l.Data[0] {
	case kindTerm:
		m.term = x
	case kindAdd:
		m.applied[x]++
		if m.added[x] == 0 {
			m.added[x] = l.Index
		}
		return binary.BigEndian.AppendUint64(nil, m.added[x])
	case kindDown:
		if number(1) != m.term {
			return []byte{0}
		}
		m.down[mail.MemberID(x)] = true
		m.takeOver(mail.MemberID(x))
		m.onChange(mail.MemberID(x), true, l.Index)
	case kindUp:
		delete(m.down, mail.MemberID(x))
		m.onChange(mail.MemberID(x), false, l.Index)
	}
	return []byte{1}
}

// takeOver reassigns a member's messages to members that are up.
func (m *testMachine) takeOver(from mail.MemberID) {
	for i, owner := range m.owner {
		for k := range 3 {
			if to := mail.MemberID((i+k)%3 + 1); owner == from && !m.down[to] {
				m.owner[i] = to
				break
			}
		}
	}
}

func (m *testMachine) owners() [6]mail.MemberID {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.owner
}

func (m *testMachine) Snapshot() (raft.FSMSnapshot, error) {
	return nil, errors.New("no snapshots here")
}
func (m *testMachine) Restore(io.ReadCloser) error { return errors.New("no snapshots here") }
