package resubmit

import (
	"fmt"
	"time"
)

// replaceReverted returns an activation that moves users off a server that was
// reverted to a snapshot, or nil if none is needed or possible. m.mu must be
// held.
//
// Unlike a normal failover, this doesn't wait for a majority to find the
// passive copy steady. The member on the reverted host has only just started
// probing, and users would see outdated mailboxes while we waited for its vote.
// Short of a majority, we require that no member reports a failure. We also
// require one steady vote, so that a passive server that was reverted at the
// same time has a chance to report it.
func (m *Manager) replaceReverted(s *State, d *Database, now time.Time) *Activation {
	for _, c := range d.Copies {
		if !c.CanReplaceReverted || d.Suspended || c.Suspended || c.IsHostSilent {
			continue
		}

		if tally := m.countVotes(s, d.Name, &c, now); tally.steady || tally.hasSteadyVote && tally.failing == 0 {
			reason := fmt.Sprintf("the server hosting copy %s was reverted to a snapshot", d.Active)
			return &Activation{Database: d.Name, From: d.Active, Activation: d.Activation, Copy: c.Name, Reason: reason}
		}
	}
	return nil
}
