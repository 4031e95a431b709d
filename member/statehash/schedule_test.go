package statehash

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// testMember is a state machine that applies proposals immediately.
type testMember struct {
	t     *testing.T
	state *fsm.FSM
	marks int // proposed by the scheduler
}

func newTestMember(t *testing.T) *testMember {
	fatal := func(err error) { panic(err) }
	db, err := state.Open(state.Options{FS: vfs.NewMem(), Dir: "state", Fatal: fatal, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}

	m := &testMember{t: t, state: fsm.New(db, fatal, hclog.NewNullLogger())}
	t.Cleanup(func() {
		m.state.Close()
		_ = db.Close()
	})
	return m
}

func (m *testMember) apply(k command.Kind, body any) {
	entry, err := command.Encode(k, body)
	if err != nil {
		m.t.Error(err)
		return
	}
	command.SetTimestamp(entry, mail.At(time.Now()))
	index, _ := m.state.Applied()
	m.state.Apply(&raft.Log{Index: index + 1, Term: 1, Type: raft.LogCommand, Data: entry})
}

// countMarks runs the scheduler as the given version for five minutes and
// returns the number of marks it proposed.
func (m *testMember) countMarks(version string) int {
	m.marks = 0
	m.apply(command.KindTick, command.Tick{})
	s := Scheduler{
		State:   m.state,
		Version: version,
		CatchUp: func(context.Context) error { return nil },
		Propose: func(_ context.Context, k command.Kind, body any) (command.Result, error) {
			m.marks++
			m.apply(k, body)
			return command.Result{}, nil
		},
		Logger: hclog.NewNullLogger(),
	}

	ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Minute)
	defer cancel()
	s.Run(ctx)
	return m.marks
}

func TestMarkIsProposedOnlyWhenItIsDue(t *testing.T) {
	for _, c := range []struct {
		name    string
		happens func(m *testMember)
		version string
		marks   int
	}{
		{name: "after a restart", happens: func(*testMember) { time.Sleep(23 * time.Hour) }, version: "1", marks: 0},
		{name: "after a day", happens: func(*testMember) { time.Sleep(24 * time.Hour) }, version: "1", marks: 1},
		{name: "after an upgrade", happens: func(*testMember) {}, version: "2", marks: 1},
		{name: "after the mark of another member", version: "1", marks: 0, happens: func(m *testMember) {
			time.Sleep(24 * time.Hour)
			m.apply(command.KindMark, command.Mark{})
		}},
		{name: "with a damaged state", happens: func(m *testMember) { m.state.StopHashing() }, version: "2", marks: 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newTestMember(t)
				if n := m.countMarks("1"); n != 1 {
					t.Fatalf("new member proposed %d marks, want 1", n)
				}

				c.happens(m)
				if n := m.countMarks(c.version); n != c.marks {
					t.Errorf("%d marks were proposed, want %d", n, c.marks)
				}
			})
		})
	}
}
