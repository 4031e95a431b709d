package member

import (
	"testing"

	"mailraft/store/state"
)

// Hashing reads every row, so it would stop a member that has to keep running
// despite corruption.
func TestMemberWithKnownCorruptionSkipsHash(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.members[0].id.RecordDamage(state.ErrDamaged)
	h.stop(0)
	h.start(0)
	h.until("it leads", func() bool { return h.members[0].node.Lease().Valid() })

	hashes, err := h.members[0].StateHash(h.ctx)
	if err != nil {
		t.Fatal(err)
	}
	if hashes[0].Hash != "" {
		t.Errorf("member computed hash %s despite the corruption", hashes[0].Hash)
	}
}
