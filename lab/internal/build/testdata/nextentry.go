package member

import (
	"time"

	"mailraft/fsm"
	"mailraft/internal/await"
)

// proposeNext proposes an entry that only the next release knows until the leader
// accepts it. If the leader accepts it too early, members that run the current
// release stop.
func (m *Member) proposeNext() {
	for await.Sleep(m.ctx, 20*time.Millisecond) {
		a, err := m.Propose(m.ctx, fsm.KindNext, struct{}{})
		if err == nil && a.Rejected == nil {
			m.log.Info("an entry of the next format was applied", "index", a.Index)
			return
		}
	}
}
