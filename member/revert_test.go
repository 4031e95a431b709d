//go:build e2e

package member

import (
	"testing"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
	"mailraft/member/datadir"
	"mailraft/store/state"
)

func TestRevertedDiskIsReportedButHealedLogIsNot(t *testing.T) {
	h := newTestBoundary(t, 3)
	copies := []tables.Copy{{Name: "a", Addr: "lmtp://127.0.0.1:1"}, {Name: "b", Addr: "lmtp://127.0.0.2:1"}}
	h.propose(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "Site", Copies: copies})
	for i, c := range copies {
		h.propose(command.KindServer, command.ServerReport{Database: "Site", Copy: c.Name, Member: h.members[i].id.ID})
	}
	revertOf := func(copy string) tables.Revert {
		v := h.members[2].fsm.View()
		defer v.Close()
		return v.ServerOf("Site", copy).Revert
	}
	awaitProgress := func(i int) {
		end, _ := h.members[2].fsm.Applied()
		h.send(5)
		h.until("the others know how far the member has got", func() bool {
			v := h.members[2].fsm.View()
			defer v.Close()
			m, _ := v.Member(h.members[i].id.ID)
			return m.Commit > end
		})
	}

	awaitProgress(1)
	h.members[1].id.RecordDamage(state.ErrDamaged)
	h.stop(1)
	h.start(1)
	h.until("the member has healed", func() bool {
		healing, _ := h.members[1].id.LastHealing()
		_, isRolledBack := h.members[1].id.Mark(datadir.MarkRolledBack)
		return healing.At != 0 && !isRolledBack
	})
	h.ready()

	h.stop(0)
	image := cloneDataDir(t, h.configs[0])
	h.start(0)
	h.ready()
	awaitProgress(0)
	if a := revertOf("a"); a.IsPending {
		t.Errorf("a restart was reported as a revert: %+v", a)
	}

	h.stop(0)
	h.replaceDisk(0, image)
	h.start(0)
	h.until("the revert is reported", func() bool { return revertOf("a").IsPending })
	if a, b := revertOf("a"), revertOf("b"); a.SnapshotAt == 0 || b.IsPending {
		t.Errorf("reverted server: %+v; healed server: %+v", a, b)
	}
	h.until("the revert no longer counts as unreported", func() bool {
		return !h.members[0].greeter.HasUnreportedRevert(h.members[0].id.ID)
	})
}
