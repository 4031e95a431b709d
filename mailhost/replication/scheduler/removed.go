package scheduler

import (
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// When a user is removed, a job archives their mailbox on the passive server
// and later deletes it. That may be the last copy of the mail, so the job first
// makes sure that the active server hasn't simply lost a disk
// (mostMailboxesMissing), and that no other user shares the files (isUsedByOtherAccount).
// Both checks need to know about other mailboxes, so they're implemented here
// rather than in package replication.

// massLossTTL is how long a lost mailbox continues to count as evidence of a
// mass loss. Without a limit, mailboxes that never come back could keep us from
// archiving the mail of users who are removed later.
const massLossTTL = 24 * time.Hour

// mostMailboxesMissing reports whether the active server appears to have lost
// most of its mailboxes, and at least two. It only makes jobs more cautious, so
// it needs less evidence than detectMassLoss, which can cause a failover.
// Disabled accounts count too, because the user database may have been on the
// same disk.
//
// It's only called after a survey, so a zero fingerprint means that the files
// are missing. Pair.mu must be held.
func mostMailboxesMissing(all []*account, active side) bool {
	var intact, missing int
	for _, a := range all {
		// A mailbox only counts if it has been synced (Through is set) and had
		// mail on the active server at its last sync.
		hadMail := a.checkpoint.Copies[active].Messages > 0 && !a.checkpoint.Through.IsZero()
		isOldLoss := !a.checkpoint.MassLossAt.IsZero() && time.Since(a.checkpoint.MassLossAt) > massLossTTL
		switch {
		case !hadMail || isOldLoss: // the mailbox counts as neither intact nor missing
		// Dovecot may have recreated a lost mailbox as an empty one. It then
		// has a fingerprint, but a job suspends its replication to protect the
		// passive copy. To be safe, count every suspended mailbox.
		case a.fingerprints[active] == 0 || a.checkpoint.IsSuspended:
			missing++
		default:
			intact++
		}
	}
	return missing > max(intact, 1)
}

// isUsedByOtherAccount reports whether archiving own's directories on side s
// would take another user's mail with them, because that user's directories are
// the same or lie inside them. It ignores users that both servers reject (state
// Denied), since they can't be using the files. Paths don't reveal that two
// names share a mailbox through a symbolic link, so it also checks for
// identical fingerprints.
func (p *Pair) isUsedByOtherAccount(own *account, s side) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.usesFingerprints { // they were discarded while own's job was running, so we can't tell
		return true
	}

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
