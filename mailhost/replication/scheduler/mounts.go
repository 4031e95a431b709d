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
// survey records it in a file on the active server. That server's watchdog
// reports either a missing disk or a mass loss to the cluster, which then fails
// over.

// minConfirmedLosses is the number of lost mailboxes that jobs must confirm
// before we declare a mass loss. If fewer than that are lost, jobs must confirm
// them all. Missing fingerprints aren't proof, because they also result from
// deleting the indexes or moving the mail.
const minConfirmedLosses = 3

// detectMassLoss checks whether the active server has lost more than half of
// its mailboxes, and at least two. If so, it returns their common directory and
// the last time they were all known to be in sync. Otherwise it returns the
// zero value. The result can cause a failover, which wouldn't help with a
// mailbox that's missing from both servers, so that counts as not lost. p.mu
// must be held.
func (p *Pair) detectMassLoss(active side) (loss doveadm.MassLoss) {
	var notLost, lost, confirmed int
	for _, a := range p.accounts {
		// Consider only enabled accounts that are in Dovecot's user list and
		// had undeleted mail at their last sync.
		hadMail := a.checkpoint.Copies[active].LiveMessages > 0 && !a.checkpoint.Through.IsZero()
		if !hadMail || a.isUnlisted || a.isDisabled() {
			continue
		}

		// The mailbox is missing if the survey found no files (a zero
		// fingerprint), or if a job found it empty on the active server and
		// suspended its replication to protect the passive copy.
		isEmptied := a.checkpoint.IsSuspended && a.checkpoint.Copies[active].IsEmptied
		isMissing := a.fingerprints[active] == 0 || isEmptied
		if isOnPassive := a.fingerprints[active.Other()] != 0; !isMissing || !isOnPassive {
			notLost++
			continue
		}

		// A job confirms the loss either by finding the mailbox empty or by failing,
		// as it does if Dovecot isn't allowed to recreate the mailbox. A suspended
		// mailbox's job may fail just because of the suspension, so that confirms
		// nothing.
		hasFailed := !a.checkpoint.MassLossAt.IsZero() && !a.checkpoint.IsSuspended
		if isEmptied || hasFailed {
			confirmed++
		}

		dir := a.checkpoint.Locations[active].Mail
		if lost++; lost == 1 {
			loss = doveadm.MassLoss{Dir: dir, Since: a.checkpoint.Through}
		}
		loss.Dir, loss.Since = commonDir(loss.Dir, dir), earlierOf(loss.Since, a.checkpoint.Through)
	}

	if lost <= max(notLost, 1) || confirmed < min(lost, minConfirmedLosses) {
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

// blameMassLoss returns f, with its error replaced if the mailbox is suspended
// during a mass loss. The usual error advises the administrator to repair that
// one mailbox, which would do harm when the real problem is a missing disk.
func blameMassLoss(loss doveadm.MassLoss, f Failure) Failure {
	if loss.Dir != "" && f.State == replication.Suspended {
		f.Err = fmt.Errorf("the active server has lost most mailboxes in %s; %s", loss.Dir, replication.MissingDiskHint)
	}
	return f
}
