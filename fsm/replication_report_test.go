package fsm

import (
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

func TestRejectedReportLeavesRevertPending(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	m.must(command.KindDatabase, command.DatabaseChange{
		Op:     ops.Put,
		Name:   "DB1",
		Copies: []tables.Copy{{Name: "b", Addr: "lmtp://127.0.0.2:24"}},
	})
	m.must(command.KindServer, command.ServerReport{Database: "DB1", Copy: "b", Member: 2})
	m.must(command.KindRollback, command.Rollback{Member: 2, RevertID: 1, From: m.now})
	m.now = m.now.Add(time.Second) // only a later run clears the revert

	isRevertedAfter := func(copies ...string) bool {
		report := command.DatabaseChange{Op: ops.Report, Name: "DB1"}
		for _, name := range copies {
			report.Copies = append(report.Copies, tables.Copy{Name: name, DataThrough: m.now})
		}
		m.do(command.KindDatabase, report)

		v := m.f.View()
		defer v.Close()
		d, _ := v.Database("DB1")
		return failover.IsReverted(v.Tables, d, "b")
	}
	if !isRevertedAfter("b", "unknown") {
		t.Error("a rejected report cleared the revert")
	}
	if isRevertedAfter("b") {
		t.Error("a valid report didn't clear the revert")
	}
}

func TestRevertLimitsLiveCopy(t *testing.T) {
	for _, tt := range []struct {
		name, reverted string
		probeAgain     bool
	}{
		{name: "passive copy", reverted: "b"},
		{name: "passive copy that passes another health check", reverted: "b", probeAgain: true},
		{name: "active copy", reverted: "a"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m := newMachine(t)
			m.boundary()
			copies := []tables.Copy{{Name: "a", Addr: "lmtp://127.0.0.1:24"}, {Name: "b", Addr: "lmtp://127.0.0.2:24", Live: true}}
			m.must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "DB2", Copies: copies})
			m.must(command.KindServer, command.ServerReport{Database: "DB2", Copy: tt.reverted, Member: 2})
			health := command.Health{Term: m.term}
			for _, c := range copies {
				health.Copies = append(health.Copies, command.CopyHealth{Database: "DB2", Copy: c.Name, Addr: c.Addr, Healthy: true})
			}

			snapshotAt := m.now
			m.now = m.now.Add(time.Hour)
			m.must(command.KindHealth, health)
			m.must(command.KindRollback, command.Rollback{Member: 2, RevertID: 1, From: snapshotAt})
			if tt.probeAgain {
				m.must(command.KindHealth, health)
			}

			v := m.f.View()
			defer v.Close()
			d, _ := v.Database("DB2")
			if got := failover.ResubmitStartFor(v.Tables, d, "b", 0, m.now).Through; got != snapshotAt {
				t.Errorf("b is considered in sync as of %s, want %s", got, snapshotAt)
			}
		})
	}
}
