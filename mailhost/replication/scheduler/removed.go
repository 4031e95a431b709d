package scheduler

import (
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// When a user is removed, a job archives their mailbox on the passive server,
// which may be the last copy of that mail. Two of the safeguards against doing
// this by mistake need to know about other mailboxes, so they're implemented
// here rather than in package replication.

// massLossTTL is how long a lost mailbox continues to count as evidence of a mass loss.
const massLossTTL = 24 * time.Hour

// mostMailboxesMissing reports whether the active server appears to have lost
// most of its mailboxes. Disabled accounts count too, because the user database
// may have been on the same disk. Pair.mu must be held.
func mostMailboxesMissing(all []*account, active side) bool {
	var intact, missing int
	for _, a := range all {
		// A zero fingerprint means that the mailbox's files are missing.
		hadMail := a.last.Copies[active].Messages > 0 && !a.last.Through.IsZero()
		isOldLoss := !a.last.LostAt.IsZero() && time.Since(a.last.LostAt) > massLossTTL
		switch {
		case !hadMail || isOldLoss: // tells us nothing about the current disk
		case a.seen[active] == 0 || a.last.IsSuspended:
			missing++
		default:
			intact++
		}
	}
	return missing > max(intact, 1)
}

// isInUse reports whether another user has files within own's directories on
// side s, ignoring users that Dovecot is known to reject. It detects symbolic
// links by comparing fingerprints.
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
