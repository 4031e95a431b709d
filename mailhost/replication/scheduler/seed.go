package scheduler

import (
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"
)

// The cluster must not fail over to a server that hasn't been seeded with the
// users' existing mail, because it retains only recent messages for
// resubmission. A round that fails entirely, for example because it can't list
// the users, tells us nothing about the passive server. We therefore treat a
// server as empty until a round proves otherwise, and save that state across
// restarts.

const seededFile = "seeded"

// seededServers records whether each server has the users' existing mail. It's
// indexed by replication.Side, and stored in seededFile.
type seededServers [2]bool

// ForgetSeeding makes this host's replication service treat the passive server
// as new and unseeded. It deletes the record for both servers, but
// recordSeeding marks the active one as seeded again. The service must not be
// running.
func ForgetSeeding(l dovecot.Layout) error { return stateDirFor(l).Remove(seededFile) }

// recordSeeding updates p.seeded from a round's result, and returns the result
// to report. The passive server counts as seeded from when a round finds that
// it has nearly all of the enabled accounts' mailboxes (r.IsSeeded) until one
// finds it empty. A round that shows neither, such as a failed one, changes
// nothing. While the server is unseeded, the result's Damage is set to Emptied,
// which stops the cluster from failing over to it.
func (p *Pair) recordSeeding(roles Roles, r Result) Result {
	active, passive := roles.Source, roles.Source.Other()

	seeded := p.seeded
	seeded[active] = true // the active server is the source, so it's seeded by definition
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
