package scheduler

import (
	"fmt"
	"path/filepath"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// A server whose mail disk isn't mounted appears to have lost every mailbox.
// The usual repairs would make things worse, by filling the disk that holds the
// mail queues or by discarding the good copy. Jobs therefore never touch a
// mailbox under a mount point whose disk is missing (see doveadm.Disks).
//
// Mailboxes can also disappear while all mounts look fine, for example if an
// empty disk was mounted. This file detects such a mass loss, and the next
// survey records it on the active server. In both cases, that server's watchdog
// reports the problem and the cluster fails over.

// minConfirmedLosses is the number of lost mailboxes that jobs must confirm
// before we declare a mass loss, or all of them if fewer are lost. Missing
// fingerprints aren't proof, because they also result from deleting the indexes
// or moving the mail.
const minConfirmedLosses = 3

// detectMassLoss checks whether the active server has lost most of the listed
// mailboxes whose mail is still on the passive server. If not, it returns the
// zero value. p.mu must be held.
func (p *Pair) detectMassLoss(active side) (loss doveadm.MassLoss) {
	var intact, lost, confirmed int
	for _, a := range p.accounts {
		hadMail := a.last.Copies[active].Visible > 0 && !a.last.Through.IsZero()
		if !hadMail || a.isUnlisted || a.isDisabled() {
			continue
		}

		isEmptied := a.last.IsSuspended && a.last.Copies[active].IsEmptied
		isMissing := a.seen[active] == 0 || isEmptied
		if isOnPassive := a.seen[active.Other()] != 0; !isMissing || !isOnPassive {
			intact++
			continue
		}

		// A failed job also confirms the loss. If Dovecot isn't allowed to
		// recreate the mailbox, the job fails before it gets as far as
		// suspending it.
		hasFailed := !a.last.LostAt.IsZero() && !a.last.IsSuspended
		if isEmptied || hasFailed {
			confirmed++
		}

		dir := a.last.Locations[active].Mail
		if lost++; lost == 1 {
			loss = doveadm.MassLoss{Dir: dir, Since: a.last.Through}
		}
		loss.Dir, loss.Since = commonDir(loss.Dir, dir), earlierOf(loss.Since, a.last.Through)
	}

	if lost <= max(intact, 1) || confirmed < min(lost, minConfirmedLosses) {
		return doveadm.MassLoss{}
	}
	return loss
}

// commonDir returns the deepest directory that contains both a and b.
func commonDir(a, b string) string {
	for !doveadm.IsInside(b, a) && a != filepath.Dir(a) {
		a = filepath.Dir(a)
	}
	return a
}

// blameMassLoss replaces a suspended mailbox's error during a mass loss, when
// following the usual advice would do harm.
func blameMassLoss(loss doveadm.MassLoss, f Failure) Failure {
	if loss.Dir != "" && f.State == replication.Suspended {
		f.Err = fmt.Errorf("the active server has lost most mailboxes in %s; %s", loss.Dir, replication.MissingDiskHint)
	}
	return f
}
