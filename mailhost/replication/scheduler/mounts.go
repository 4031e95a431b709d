package scheduler

import (
	"fmt"
	"path/filepath"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// A server without its mail disk looks as if it had lost all mailboxes. But the usual repairs would fill the disk of the queues, or
// give up the good copy. So no job touches a mailbox below a mount point whose disk is missing (doveadm.Disks).
//
// Mailboxes can also vanish without such a sign, for example if an empty disk was mounted. The service then tells the active server
// of a mass loss. In both cases, the watchdog of that server reports the disk, and the boundary fails over.

// triedMin is the number of lost mailboxes that jobs must have confirmed. Fingerprints alone prove nothing, because they also
// vanish if the indexes are deleted, or if the site moves its mail.
const triedMin = 3

// findMassLoss returns the zero value unless the active server lacks most of the listed mailboxes whose mail the passive one has.
// The caller holds p.mu.
func (p *Pair) findMassLoss(active side) (loss doveadm.MassLoss) {
	var intact, lost, tried int
	for _, a := range p.accounts {
		hadMail := a.last.Copies[active].Shown > 0 && !a.last.Through.IsZero()
		if !hadMail || a.isUnlisted || a.isDisabled() {
			continue
		}

		isEmptied := a.last.IsSuspended && a.last.Copies[active].IsEmptied
		isMissing := a.seen[active] == 0 || isEmptied
		if isOnPassive := a.seen[active.Other()] != 0; !isMissing || !isOnPassive {
			intact++
			continue
		}

		// If Dovecot may not create a new mailbox, the job fails before it can suspend the mailbox.
		hasFailed := !a.last.LostAt.IsZero() && !a.last.IsSuspended
		if isEmptied || hasFailed {
			tried++
		}

		dir := a.last.Locations[active].Mail
		if lost++; lost == 1 {
			loss = doveadm.MassLoss{Dir: dir, Since: a.last.Through}
		}
		loss.Dir, loss.Since = findCommonDir(loss.Dir, dir), findEarlier(loss.Since, a.last.Through)
	}

	if lost <= max(intact, 1) || tried < min(lost, triedMin) {
		return doveadm.MassLoss{}
	}
	return loss
}

// findCommonDir returns the deepest directory that contains two others.
func findCommonDir(a, b string) string {
	for !doveadm.IsInside(b, a) && a != filepath.Dir(a) {
		a = filepath.Dir(a)
	}
	return a
}

// blameMassLoss replaces the error of a suspended mailbox during a mass loss, because its advice would do harm.
func blameMassLoss(loss doveadm.MassLoss, f Failure) Failure {
	if loss.Dir != "" && f.State == replication.Suspended {
		f.Err = fmt.Errorf("the active server has lost most mailboxes in %s; %s", loss.Dir, replication.DiskRemedy)
	}
	return f
}
