package resubmit

import (
	"fmt"
	"time"
)

// replaceReverted returns the activation that moves users off a server that was
// reverted to a snapshot, or nil. The caller holds mu.
//
// It doesn't wait for a majority to find the standby steady. The reverted host's
// member has only just started probing, and users would see old mailboxes in
// the meantime. It does require one steady vote, so that a standby that was
// reverted at the same time gets the chance to report it.
func (m *Manager) replaceReverted(s *State, d *Database, now time.Time) *Activation {
	for _, c := range d.Copies {
		if !c.CanReplaceReverted || d.Suspended || c.Suspended || c.IsHostSilent {
			continue
		}

		if found := m.countVotes(s, d.Name, &c, now); found.steady || found.hasSteadyVote && found.failing == 0 {
			reason := fmt.Sprintf("the server hosting copy %s was reverted to a snapshot", d.Active)
			return &Activation{Database: d.Name, From: d.Active, Activation: d.Activation, Copy: c.Name, Reason: reason}
		}
	}
	return nil
}
