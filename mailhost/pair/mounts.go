package pair

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"mailraft/mailhost/doveadm"
)

// A server without its mail disk looks as if it had lost all mailboxes. But the usual repairs would fill the disk of the queues, or
// give up the good copy. So no job touches a mailbox below a mount point whose disk is missing (doveadm.Disks).
//
// Mailboxes can also vanish without such a sign, for example if an empty disk was mounted. The service then tells the active server
// of a mass loss. In both cases, the watchdog of that server reports the disk, and the boundary fails over.

// diskRemedy also serves a pair without watchdogs, whose boundary does not resubmit by itself.
const diskRemedy = `see "The mail disk is missing" in docs/failover.md`

// checkMounts returns an error if either server lacks a disk of the mailbox. The error also says whether Dovecot denies the user.
func (a *account) checkMounts(ctx context.Context) error {
	for _, s := range bothSides {
		if len(a.unmounted[s]) == 0 {
			continue
		}

		// The user may be new, or may have moved to another disk.
		l := a.Locations[s]
		home, err := a.on(s).FindHome(ctx)
		if err == nil && home != l.Home {
			l = doveadm.Location{Home: home}
		}

		if dir := l.FindMount(a.unmounted[s]); dir != "" {
			return errors.Join(fmt.Errorf("the disk %s of the %s server is not mounted; %s", dir, s.nameRole(a.active), diskRemedy), err)
		}
	}
	return nil
}

// triedMin is the number of lost mailboxes that jobs must have confirmed. Fingerprints alone prove nothing, because they also
// vanish if the indexes are deleted, or if the site moves its mail.
const triedMin = 3

// findMassLoss returns the zero value unless the active server lacks most of the listed mailboxes whose mail the passive one has.
// The caller holds p.mu.
func (p *Pair) findMassLoss(active side) (loss doveadm.MassLoss) {
	var intact, lost, tried int
	for _, j := range p.jobs {
		hadMail := j.last.Folders[active].countShown() > 0 && !j.last.Through.IsZero()
		if !hadMail || j.isUnlisted || j.isDisabled() {
			continue
		}

		isEmptied := j.last.isSuspended() && j.last.IsEmptied[active]
		isMissing := j.seen[active] == 0 || isEmptied
		if isOnPassive := j.seen[active.other()] != 0; !isMissing || !isOnPassive {
			intact++
			continue
		}

		// If Dovecot may not create a new mailbox, the job fails before it can suspend the mailbox.
		hasFailed := !j.last.LostAt.IsZero() && !j.last.isSuspended()
		if isEmptied || hasFailed {
			tried++
		}

		dir := j.last.Locations[active].Mail
		if lost++; lost == 1 {
			loss = doveadm.MassLoss{Dir: dir, Since: j.last.Through}
		}
		loss.Dir, loss.Since = findCommonDir(loss.Dir, dir), findEarlier(loss.Since, j.last.Through)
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
func blameMassLoss(loss doveadm.MassLoss, err error) error {
	if loss.Dir == "" || !errors.As(err, new(suspendedError)) {
		return err
	}
	return fmt.Errorf("the active server has lost most mailboxes in %s; %s", loss.Dir, diskRemedy)
}
