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
