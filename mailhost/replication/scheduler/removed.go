package scheduler

import (
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// When a user is removed, a job archives their mailbox on the passive server
// and later deletes it. That may be the last copy of the mail, so the job first
// makes sure that the active server hasn't simply lost a disk
// (mostMailboxesMissing), and that no other user shares the files (isInUse).
// Both checks need to know about other mailboxes, so they're implemented here
// rather than in package replication.

// massLossTTL is how long a lost mailbox continues to count as evidence of a mass loss.
const massLossTTL = 24 * time.Hour

// mostMailboxesMissing reports whether the active server appears to have lost
// most of its mailboxes, and at least two. It only makes jobs more cautious, so
// it needs less evidence than detectMassLoss, which can cause a failover.
// Disabled accounts count too, because the user database may have been on the
// same disk. Pair.mu must be held.
func mostMailboxesMissing(all []*account, active side) bool {
	var intact, missing int
	for _, a := range all {
		// LostAt is when a job for this mailbox first failed during such a
		// loss. A mailbox counts as missing if its files are gone (a zero
		// fingerprint), or if a job has suspended it as too damaged to sync.
		hadMail := a.checkpoint.Copies[active].Messages > 0 && !a.checkpoint.Through.IsZero()
		isOldLoss := !a.checkpoint.LostAt.IsZero() && time.Since(a.checkpoint.LostAt) > massLossTTL
		switch {
		case !hadMail || isOldLoss: // tells us nothing about the current disk
		case a.fingerprints[active] == 0 || a.checkpoint.IsSuspended:
			missing++
		default:
			intact++
		}
	}
	return missing > max(intact, 1)
}

// isInUse reports whether another user has files within own's directories on
// side s, ignoring users that both servers reject. Paths don't reveal that two
// names share a mailbox through a symbolic link, so it also checks for
// identical fingerprints.
func (p *Pair) isInUse(own *account, s side) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, a := range p.accounts {
		if a == own || a.state == replication.Denied {
			continue
		}
		theirs, ours := a.checkpoint.Locations[s], own.checkpoint.Locations[s]
		hasSameFiles := own.fingerprints[s] != 0 && a.fingerprints[s] == own.fingerprints[s]
		isNested := doveadm.IsInside(theirs.Home, ours.Home) || doveadm.IsInside(theirs.Mail, ours.Mail)
		if hasSameFiles || isNested {
			return true
		}
	}
	return false
}
