package scheduler

import (
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// A job archives the passive mailbox of a removed user, which may be the last copy of that mail. This file has the two safeguards
// that depend on the other mailboxes.

// massLossTime is how long the mailboxes of one mass loss make the service distrust further missing ones.
const massLossTime = 24 * time.Hour

// lacksMostMailboxes reports whether the active server seems to have lost most mailboxes. Disabled accounts count too, because the
// user database may have vanished with the same disk. The caller holds p.mu.
func lacksMostMailboxes(all []*account, active side) bool {
	var intact, missing int
	for _, a := range all {
		// A fingerprint is zero where the files of a mailbox are missing.
		hadMail := a.last.Copies[active].Messages > 0 && !a.last.Through.IsZero()
		isOldLoss := !a.last.LostAt.IsZero() && time.Since(a.last.LostAt) > massLossTime
		switch {
		case !hadMail || isOldLoss: // it is no evidence about the present disk
		case a.seen[active] == 0 || a.last.IsSuspended:
			missing++
		default:
			intact++
		}
	}
	return missing > max(intact, 1)
}

// isInUse reports whether a name that is not denied leads into the files of a mailbox on one side. Equal fingerprints
// reveal a symbolic link.
func (p *Pair) isInUse(own *account, s side) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, a := range p.accounts {
		if a == own || a.state == replication.Denied {
			continue
		}
		theirs, ours := a.last.Locations[s], own.last.Locations[s]
		hasSameFiles := own.seen[s] != 0 && a.seen[s] == own.seen[s]
		isNested := doveadm.IsInside(theirs.Home, ours.Home) || doveadm.IsInside(theirs.Mail, ours.Mail)
		if hasSameFiles || isNested {
			return true
		}
	}
	return false
}
