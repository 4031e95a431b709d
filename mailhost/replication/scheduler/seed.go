package scheduler

import (
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"
)

// The boundary must not fail over to a server that lacks the old mail, because the Safety Net cannot make up for that. A round
// that fails as a whole, for example without a list of users, knows nothing about the passive server. So a server counts as
// empty until a round has shown the opposite, and a file keeps this knowledge over a restart of the service.

const seededFile = "seeded"

// seededServers says of each server whether it has the old mail of the users.
type seededServers [2]bool

// ForgetSeeding makes the service of a host take the passive server for a new one. The service must be stopped.
func ForgetSeeding(l dovecot.Layout) error { return findStateDir(l).Remove(seededFile) }

// recordSeeding updates the knowledge about both servers from the result of a round. It returns the result for the boundary,
// which calls the passive server Emptied until a round has seeded it.
func (p *Pair) recordSeeding(roles Roles, r Result) Result {
	active, passive := roles.Source, roles.Source.Other()

	seeded := p.seeded
	seeded[active] = true // users work there, so it has all that a passive server can get
	switch {
	case r.IsSeeded:
		seeded[passive] = true
	case r.Damage == replication.Emptied:
		seeded[passive] = false
	}

	if seeded != p.seeded {
		p.seeded = seeded
		if err := statedir.Store(p.files, seededFile, seeded); err != nil {
			p.Logger.Warn("cannot record which server is seeded", "error", err)
		}
	}

	if !seeded[passive] {
		r.Damage = replication.Emptied
	}
	return r
}
