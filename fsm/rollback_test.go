package fsm

import (
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func TestRollbackIsReportedOnceAndConfirmed(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	rollback := func() tables.Rollback {
		v := m.f.View()
		defer v.Close()
		b, _ := v.Boundary()
		if b.Rollback == nil {
			return tables.Rollback{}
		}
		return *b.Rollback
	}
	_, began := m.f.Applied()
	first := began.Add(-time.Minute)
	for _, c := range []struct {
		name      string
		entry     command.Rollback
		from      mail.Time
		confirmed bool
	}{
		{"nothing to confirm", command.Rollback{By: "op"}, 0, false},
		{"a report", command.Rollback{From: first}, first, false},
		{"another member reports it", command.Rollback{From: first.Add(-time.Minute)}, first, false},
		{"an operator confirms it", command.Rollback{By: "op"}, first, true},
		{"a late report", command.Rollback{From: first}, first, true},
		{"a later event", command.Rollback{From: began.Add(time.Hour)}, began.Add(time.Hour), false},
	} {
		m.do(command.KindRollback, c.entry)
		if r := rollback(); r.From != c.from || (r.Confirmed != 0) != c.confirmed {
			t.Errorf("%s: %+v", c.name, r)
		}
	}
}
