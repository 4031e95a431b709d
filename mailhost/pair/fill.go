package pair

import "mailraft/mailhost/dovecot"

// The boundary must not fail over to a server that lacks the old mail, because the Safety Net cannot make up for that. A round
// that fails as a whole, for example without a list of users, knows nothing about the passive server. So a server counts as
// empty until a round has shown the opposite, and a file keeps this knowledge over a restart of the service.

const filledFile = "filled"

// filledServers says of each server whether it has the old mail of the users.
type filledServers [2]bool

// ForgetFilling makes the service of a host take the passive server for a new one. The service must be stopped.
func ForgetFilling(l dovecot.Layout) error { return findStateDir(l).remove(filledFile) }

// recordFilling updates the knowledge about both servers from the result of a round. It returns the result for the boundary,
// which calls the passive server Emptied until a round has filled it.
func (p *Pair) recordFilling(roles Roles, r Result) Result {
	active, passive := roles.Source, roles.Source.other()

	filled := p.filled
	filled[active] = true // users work there, so it has all that a passive server can get
	switch {
	case r.IsFilled:
		filled[passive] = true
	case r.Damage == Emptied:
		filled[passive] = false
	}

	if filled != p.filled {
		p.filled = filled
		if err := store(p.files, filledFile, filled); err != nil {
			p.Logger.Warn("cannot record which server is filled", "error", err)
		}
	}

	if !filled[passive] {
		r.Damage = Emptied
	}
	return r
}
