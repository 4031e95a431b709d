package activemanager

import (
	"fmt"
	"time"
)

// planRevertFailover handles an active server whose disk was reverted to an older
// snapshot, such as a VM snapshot. That server passes every probe, but its
// mailboxes are out of date. The result is an activation that moves users to a
// passive copy or, once they've waited long enough for that, resumes service on
// the same one. It's nil if neither is needed or possible. m.mu must be held.
//
// Waiting for a majority to find the passive copy steady would take too long
// here: the member on the reverted host has only just started probing, and
// users would see outdated mailboxes while we waited for its vote. So it's also
// enough if one member finds the copy steady and none reports a failure. We
// still wait for that one vote, because the passive server may have been
// reverted at the same time and needs a chance to say so.
func (m *Manager) planRevertFailover(s *State, d *Database, now time.Time) *Activation {
	for _, c := range d.Copies {
		if !c.CanReplaceReverted || d.Suspended || c.Suspended || c.IsHostSilent {
			continue
		}

		if tally := m.countVotes(s, d.Name, &c, now); tally.steady || tally.hasSteadyVote && tally.failing == 0 {
			reason := fmt.Sprintf("the server hosting copy %s was reverted to a snapshot", d.Active)
			return &Activation{Database: d.Name, From: d.Active, Activation: d.Activation, Copy: c.Name, Reason: reason}
		}
	}

	if d.PausedUntil != 0 && s.Now >= d.PausedUntil {
		reason := fmt.Sprintf("the server hosting copy %s was reverted to a snapshot, and no other copy has taken over", d.Active)
		return &Activation{Database: d.Name, From: d.Active, Activation: d.Activation, Copy: d.Active, Reason: reason}
	}
	return nil
}
