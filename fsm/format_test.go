package fsm

import (
	"testing"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// Entries of the next format are admitted only after all members have reported that
// they know it. Entries that this release does not know are never admitted.
func TestAdmit(t *testing.T) {
	const next, unknown = command.Kind(126), command.Kind(125)
	later[next] = Format + 1
	handlers[next] = handler(func(*tables.Tx, command.Mark) command.Answer { return command.Answer{Count: 1} })
	defer func() { delete(later, next); delete(handlers, next) }()
	m := newMachine(t)
	admits := func(kind command.Kind, want bool) {
		t.Helper()
		e, err := command.Encode(kind, command.Mark{})
		if err != nil {
			t.Fatal(err)
		}
		b := m.f.Admit(e)
		if (b == nil) != want {
			t.Errorf("kind %d: %q", kind, b)
		}
		if b == nil {
			return
		}
		if a, err := command.DecodeAnswer(b); err != nil || a.Refused == nil || a.Refused.Permanent() {
			t.Errorf("kind %d: %+v, %v", kind, a, err)
		}
	}
	m.boundary()
	admits(command.KindAccept, true)
	admits(next, false)
	admits(unknown, false)
	admits(unknown|command.KindSkippable, true)
	for _, format := range []uint64{Format + 1, Format} { // it does not go back
		e, err := command.Encode(command.KindUseFormat, command.UseFormat{Format: format})
		if err != nil {
			t.Fatal(err)
		}
		m.apply(e)
		admits(next, true)
		admits(unknown, false)
	}
}
